//! A node that answers from a script, and remembers what it was asked. The tests
//! of the command line have it too.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Mutex;

use futures::FutureExt;
use quorate_admin::api::{
    BacklogInfo, BanInfo, BanPage, BanRequest, ClientInfo, ClientPage, ClusterStatus,
    CreateTokenRequest, DiscoveredAddress, DiscoveryStatus, HistoryEvent, JoinRequest, NewToken,
    NodeState, NodeStatus, Operation, PersistentSessionInfo, PersistentSessionPage, Phase, Problem,
    Quorum, RouteInfo, RoutePage, Secret, SessionInfo, ThisNode, TokenInfo,
};
use quorate_admin::{AdminService, Check, ClientService, Metric, PageRequest, Reply};

pub(crate) struct Script {
    pub(crate) status: ClusterStatus,
    /// One for each question; the last stays.
    pub(crate) work: VecDeque<Operation>,
    pub(crate) tokens: Vec<TokenInfo>,
    pub(crate) history: Vec<HistoryEvent>,
    pub(crate) checks: Vec<Check>,
    pub(crate) metrics: Vec<Metric>,
    /// What every call fails with.
    pub(crate) problem: Option<Problem>,
}

#[derive(Default)]
pub(crate) struct ScriptedNode {
    pub(crate) script: Mutex<Script>,
    calls: Mutex<Vec<String>>,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            status: status(),
            work: VecDeque::new(),
            tokens: Vec::new(),
            history: Vec::new(),
            checks: Vec::new(),
            metrics: Vec::new(),
            problem: None,
        }
    }
}

impl ScriptedNode {
    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    /// The calls that would have changed something.
    pub(crate) fn changes(&self) -> Vec<String> {
        let is_change = |call: &String| {
            let reads = ["status", "history", "work", "list_", "show_", "match_"];
            !reads.iter().any(|read| call.starts_with(read))
        };
        self.calls().into_iter().filter(is_change).collect()
    }

    fn change<T: Send + 'static>(&self, call: impl Into<String>, answer: T) -> Reply<'_, T> {
        self.answer(call, |_| answer)
    }

    fn answer<T: Send + 'static>(
        &self,
        call: impl Into<String>,
        answer: impl FnOnce(&mut Script) -> T,
    ) -> Reply<'_, T> {
        self.calls.lock().unwrap().push(call.into());
        let mut script = self.script.lock().unwrap();
        let answer = match script.problem.clone() {
            Some(problem) => Err(problem),
            None => Ok(answer(&mut script)),
        };
        ready(answer).boxed()
    }
}

impl AdminService for ScriptedNode {
    fn status(&self) -> Reply<'_, ClusterStatus> {
        self.answer("status", |script| script.status.clone())
    }

    fn history(&self, limit: u32) -> Reply<'_, Vec<HistoryEvent>> {
        self.answer(format!("history {limit}"), |script| {
            let events = script.history.iter().take(limit as usize);
            events.cloned().collect()
        })
    }

    fn force_leave(&self, name: String) -> Reply<'_, ()> {
        self.change(format!("force_leave {name}"), ())
    }

    fn init(&self) -> Reply<'_, ()> {
        self.change("init", ())
    }

    fn join(&self, request: JoinRequest) -> Reply<'_, ()> {
        let token = request.token.map(|token| token.expose().to_owned());
        let (core, wipe) = (request.core, request.wipe);
        self.change(format!("join {core} {token:?} {wipe}"), ())
    }

    fn leave(&self) -> Reply<'_, ()> {
        self.change("leave", ())
    }

    fn work(&self) -> Reply<'_, Option<Operation>> {
        self.answer("work", |script| match script.work.len() {
            0 | 1 => script.work.front().cloned(),
            _ => script.work.pop_front(),
        })
    }

    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>> {
        self.answer("discovery", |_| {
            Some(DiscoveryStatus {
                strategy: "dns".to_owned(),
                enabled: true,
                answered_s: Some(2),
                found: vec![DiscoveredAddress {
                    address: "10.0.0.1:4370".to_owned(),
                    answer: None,
                }],
                problem: None,
                hint: None,
                waits_for: None,
            })
        })
    }

    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()> {
        self.change(format!("set_discovery {enabled}"), ())
    }

    fn create_token(&self, request: CreateTokenRequest) -> Reply<'_, NewToken> {
        let token = NewToken {
            id: "t1".to_owned(),
            token: Secret::new("hush"),
            role: request.role,
            expires: "2030-01-01T00:00:00Z".to_owned(),
        };
        self.change(format!("create_token {}", request.ttl_s), token)
    }

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>> {
        self.answer("list_tokens", |script| script.tokens.clone())
    }

    fn revoke_token(&self, id: String) -> Reply<'_, ()> {
        self.change(format!("revoke_token {id}"), ())
    }

    fn rotate_authority(&self) -> Reply<'_, ()> {
        self.change("rotate_authority", ())
    }

    fn finish_rotation(&self) -> Reply<'_, ()> {
        self.change("finish_rotation", ())
    }

    fn clients(&self) -> &dyn ClientService {
        self
    }

    fn health(&self) -> Vec<Check> {
        self.script.lock().unwrap().checks.clone()
    }

    fn metrics(&self) -> Vec<Metric> {
        self.script.lock().unwrap().metrics.clone()
    }
}

pub(crate) fn status() -> ClusterStatus {
    let node = |name: &str, state| NodeStatus {
        name: name.to_owned(),
        id: "1".to_owned(),
        roles: vec!["core".to_owned()],
        state,
        revision: Some(42),
        lag: Some(0),
        clients: None,
        version: "0.1.0".to_owned(),
        address: "127.0.0.1:4370".to_owned(),
    };
    ClusterStatus {
        cluster_name: "quorate".to_owned(),
        cluster_id: Some("6f1c0a2b".to_owned()),
        leader: Some("core1@127.0.0.1".to_owned()),
        term: 3,
        quorum: Quorum {
            alive: 2,
            voters: 2,
            needed: 2,
        },
        stale: false,
        nodes: vec![
            node("core1@127.0.0.1", NodeState::Leader),
            node("core2@127.0.0.1", NodeState::Follower),
        ],
        this_node: ThisNode {
            name: "core1@127.0.0.1".to_owned(),
            id: "1".to_owned(),
            phase: Phase::Member,
            detail: None,
        },
    }
}

/// One client, one route and one ban, and more of each.
impl ClientService for ScriptedNode {
    fn list_clients(&self, span: PageRequest) -> Reply<'_, ClientPage> {
        self.answer(format!("list_clients {}", shown(&span)), |_| ClientPage {
            clients: vec![client(&["a/b"])],
            total: 7,
            next: Some("it's next".to_owned()),
        })
    }

    fn show_client(&self, id: String) -> Reply<'_, ClientInfo> {
        self.answer(format!("show_client {id}"), |_| client(&["a/b", "c/#"]))
    }

    fn kick_client(&self, id: String) -> Reply<'_, ()> {
        self.change(format!("kick_client {id}"), ())
    }

    fn list_sessions(&self, span: PageRequest) -> Reply<'_, PersistentSessionPage> {
        self.answer(format!("list_sessions {}", shown(&span)), |_| {
            session_page()
        })
    }

    fn neediest_sessions(&self, limit: u32) -> Reply<'_, PersistentSessionPage> {
        self.answer(format!("neediest_sessions {limit}"), |_| session_page())
    }

    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo> {
        self.answer(format!("show_session {client}"), |_| session(&["a/b"]))
    }

    fn list_routes(&self, span: PageRequest) -> Reply<'_, RoutePage> {
        self.answer(format!("list_routes {}", shown(&span)), |_| route_page())
    }

    fn match_routes(&self, topic: String, span: PageRequest) -> Reply<'_, RoutePage> {
        let asked = format!("match_routes {topic} {}", shown(&span));
        self.answer(asked, |_| route_page())
    }

    fn list_bans(&self, span: PageRequest) -> Reply<'_, BanPage> {
        self.answer(format!("list_bans {}", shown(&span)), |_| BanPage {
            bans: vec![BanInfo {
                who: "user:mallory".to_owned(),
                reason: "too loud".to_owned(),
                until: None,
            }],
            total: 1,
            next: None,
        })
    }

    fn ban(&self, request: BanRequest) -> Reply<'_, ()> {
        let (who, ttl_s, reason) = (request.who, request.ttl_s, request.reason);
        self.change(format!("ban {who} {ttl_s:?} {reason}"), ())
    }

    fn unban(&self, who: String) -> Reply<'_, ()> {
        self.change(format!("unban {who}"), ())
    }
}

fn shown(span: &PageRequest) -> String {
    format!("{:?} {}", span.from, span.limit)
}

fn session(filters: &[&str]) -> PersistentSessionInfo {
    PersistentSessionInfo {
        client: "meter-7".to_owned(),
        node: None,
        ends: Some("2026-12-24T18:00:00Z".to_owned()),
        behind: 12_345,
        waiting: Some(BacklogInfo {
            messages: 12,
            bytes: 3_400,
            is_all: true,
        }),
        subscriptions: 1,
        filters: filters.iter().map(ToString::to_string).collect(),
    }
}

fn session_page() -> PersistentSessionPage {
    PersistentSessionPage {
        sessions: vec![session(&[])],
        total: 3,
        next: Some("next".to_owned()),
    }
}

fn client(filters: &[&str]) -> ClientInfo {
    ClientInfo {
        id: "meter-7".to_owned(),
        node: "rep1@127.0.0.1".to_owned(),
        session: Some(SessionInfo {
            connected: true,
            address: Some("10.0.0.7:5000".to_owned()),
            user: None,
            protocol: "5.0".to_owned(),
            keepalive_timeout_s: 90,
            expiry_s: 0,
            subscriptions: 2,
            queued: 0,
            inflight: 1,
            filters: filters.iter().map(ToString::to_string).collect(),
        }),
    }
}

fn route_page() -> RoutePage {
    let route = RouteInfo {
        filter: "a/#".to_owned(),
        nodes: vec!["rep1@127.0.0.1".to_owned(), "rep2@127.0.0.1".to_owned()],
    };
    RoutePage {
        routes: vec![route],
        total: 1,
        next: None,
    }
}
