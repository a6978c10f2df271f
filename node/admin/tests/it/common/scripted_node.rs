//! A fake `AdminService` that returns scripted responses and records every call. Shared by the
//! admin API tests and the CLI tests.
//!
//! `AdminService` is the interface through which the admin API's HTTP server calls a node, and
//! `ClientService` is its part for MQTT clients. Their methods return a `Reply`: a boxed future
//! that yields the response or a `Problem`.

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
use quorate_admin::{AdminService, ClientService, HealthCheck, Metric, PageRequest, Reply};

/// The responses that a `ScriptedNode` returns.
pub(crate) struct Script {
    pub(crate) status: ClusterStatus,
    /// The progress reports of a join or leave. Each call of `operation` takes the next one; the
    /// last one is repeated.
    pub(crate) operations: VecDeque<Operation>,
    pub(crate) tokens: Vec<TokenInfo>,
    pub(crate) history: Vec<HistoryEvent>,
    pub(crate) checks: Vec<HealthCheck>,
    pub(crate) metrics: Vec<Metric>,
    /// If set, every fallible call fails with this error response.
    pub(crate) problem: Option<Problem>,
}

#[derive(Default)]
pub(crate) struct ScriptedNode {
    pub(crate) script: Mutex<Script>,
    /// One string per call, oldest first: the method name followed by its arguments.
    calls: Mutex<Vec<String>>,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            status: status(),
            operations: VecDeque::new(),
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

    /// Returns the recorded calls that would have changed state.
    pub(crate) fn changes(&self) -> Vec<String> {
        let is_mutating = |call: &String| {
            let read_prefixes = ["status", "history", "operation", "list_", "show_", "match_"];
            !read_prefixes.iter().any(|prefix| call.starts_with(prefix))
        };
        self.calls().into_iter().filter(is_mutating).collect()
    }

    /// Like `respond`, for a response that does not depend on the script.
    fn respond_with<T: Send + 'static>(
        &self,
        call: impl Into<String>,
        response: T,
    ) -> Reply<'_, T> {
        self.respond(call, |_| response)
    }

    /// Records `call` and returns the scripted problem, or else the result of `make_response`.
    fn respond<T: Send + 'static>(
        &self,
        call: impl Into<String>,
        make_response: impl FnOnce(&mut Script) -> T,
    ) -> Reply<'_, T> {
        self.calls.lock().unwrap().push(call.into());
        let mut script = self.script.lock().unwrap();
        let result = match script.problem.clone() {
            Some(problem) => Err(problem),
            None => Ok(make_response(&mut script)),
        };
        ready(result).boxed()
    }
}

impl AdminService for ScriptedNode {
    fn status(&self) -> Reply<'_, ClusterStatus> {
        self.respond("status", |script| script.status.clone())
    }

    fn history(&self, limit: u32) -> Reply<'_, Vec<HistoryEvent>> {
        self.respond(format!("history {limit}"), |script| {
            let events = script.history.iter().take(limit as usize);
            events.cloned().collect()
        })
    }

    fn force_leave(&self, name: String) -> Reply<'_, ()> {
        self.respond_with(format!("force_leave {name}"), ())
    }

    fn init(&self) -> Reply<'_, ()> {
        self.respond_with("init", ())
    }

    fn join(&self, request: JoinRequest) -> Reply<'_, ()> {
        let token = request.token.map(|token| token.expose().to_owned());
        let (core, wipe) = (request.core, request.wipe);
        self.respond_with(format!("join {core} {token:?} {wipe}"), ())
    }

    fn leave(&self) -> Reply<'_, ()> {
        self.respond_with("leave", ())
    }

    fn operation(&self) -> Reply<'_, Option<Operation>> {
        self.respond("operation", |script| match script.operations.len() {
            0 | 1 => script.operations.front().cloned(),
            _ => script.operations.pop_front(),
        })
    }

    fn discovery(&self) -> Reply<'_, Option<DiscoveryStatus>> {
        self.respond("discovery", |_| {
            Some(DiscoveryStatus {
                strategy: "dns".to_owned(),
                enabled: true,
                last_success_s: Some(2),
                found: vec![DiscoveredAddress {
                    address: "10.0.0.1:4370".to_owned(),
                    status: None,
                }],
                problem: None,
                hint: None,
                waiting_for: None,
            })
        })
    }

    fn set_discovery(&self, enabled: bool) -> Reply<'_, ()> {
        self.respond_with(format!("set_discovery {enabled}"), ())
    }

    fn create_token(&self, request: CreateTokenRequest) -> Reply<'_, NewToken> {
        let token = NewToken {
            id: "t1".to_owned(),
            token: Secret::new("hush"),
            role: request.role,
            expires: "2030-01-01T00:00:00Z".to_owned(),
        };
        self.respond_with(format!("create_token {}", request.ttl_s), token)
    }

    fn list_tokens(&self) -> Reply<'_, Vec<TokenInfo>> {
        self.respond("list_tokens", |script| script.tokens.clone())
    }

    fn revoke_token(&self, id: String) -> Reply<'_, ()> {
        self.respond_with(format!("revoke_token {id}"), ())
    }

    fn rotate_ca(&self) -> Reply<'_, ()> {
        self.respond_with("rotate_ca", ())
    }

    fn finish_ca_rotation(&self) -> Reply<'_, ()> {
        self.respond_with("finish_ca_rotation", ())
    }

    fn clients(&self) -> &dyn ClientService {
        self
    }

    fn health(&self) -> Vec<HealthCheck> {
        self.script.lock().unwrap().checks.clone()
    }

    fn metrics(&self) -> Vec<Metric> {
        self.script.lock().unwrap().metrics.clone()
    }
}

/// Returns the default scripted status: a healthy cluster of two cores (Raft members).
pub(crate) fn status() -> ClusterStatus {
    let node = |name: &str, state| NodeStatus {
        name: name.to_owned(),
        id: "1".to_owned(),
        roles: vec!["core".to_owned()],
        state,
        // The last Raft index that the node has applied, and how far it trails the most advanced
        // node.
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
        // A leader and a quorum are reachable, so the status is up to date.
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

/// Returns fixed pages with one item each. The client and session pages set `next`, as if more
/// pages followed.
impl ClientService for ScriptedNode {
    fn list_clients(&self, page: PageRequest) -> Reply<'_, ClientPage> {
        self.respond(format!("list_clients {}", format_page(&page)), |_| {
            ClientPage {
                clients: vec![sample_client(&["a/b"])],
                total: 7,
                next: Some("it's next".to_owned()),
            }
        })
    }

    fn show_client(&self, id: String) -> Reply<'_, ClientInfo> {
        self.respond(format!("show_client {id}"), |_| {
            sample_client(&["a/b", "c/#"])
        })
    }

    fn kick_client(&self, id: String) -> Reply<'_, ()> {
        self.respond_with(format!("kick_client {id}"), ())
    }

    fn list_sessions(&self, page: PageRequest) -> Reply<'_, PersistentSessionPage> {
        self.respond(format!("list_sessions {}", format_page(&page)), |_| {
            session_page()
        })
    }

    fn list_sessions_by_backlog(&self, limit: u32) -> Reply<'_, PersistentSessionPage> {
        self.respond(format!("list_sessions_by_backlog {limit}"), |_| {
            session_page()
        })
    }

    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo> {
        self.respond(format!("show_session {client}"), |_| {
            sample_session(&["a/b"])
        })
    }

    fn list_routes(&self, page: PageRequest) -> Reply<'_, RoutePage> {
        self.respond(format!("list_routes {}", format_page(&page)), |_| {
            route_page()
        })
    }

    fn match_routes(&self, topic: String, page: PageRequest) -> Reply<'_, RoutePage> {
        let call = format!("match_routes {topic} {}", format_page(&page));
        self.respond(call, |_| route_page())
    }

    fn list_bans(&self, page: PageRequest) -> Reply<'_, BanPage> {
        self.respond(format!("list_bans {}", format_page(&page)), |_| BanPage {
            bans: vec![BanInfo {
                subject: "user:mallory".to_owned(),
                reason: "too loud".to_owned(),
                until: None,
            }],
            total: 1,
            next: None,
        })
    }

    fn ban(&self, request: BanRequest) -> Reply<'_, ()> {
        let (subject, ttl_s, reason) = (request.subject, request.ttl_s, request.reason);
        self.respond_with(format!("ban {subject} {ttl_s:?} {reason}"), ())
    }

    fn unban(&self, subject: String) -> Reply<'_, ()> {
        self.respond_with(format!("unban {subject}"), ())
    }
}

fn format_page(page: &PageRequest) -> String {
    format!("{:?} {}", page.from, page.limit)
}

fn sample_session(filters: &[&str]) -> PersistentSessionInfo {
    PersistentSessionInfo {
        client: "meter-7".to_owned(),
        node: None,
        expires: Some("2026-12-24T18:00:00Z".to_owned()),
        // `lag` counts all stored messages after the session's read position, and `backlog` those
        // that match its subscriptions. `complete` means that counting did not stop early.
        lag: 12_345,
        backlog: Some(BacklogInfo {
            messages: 12,
            bytes: 3_400,
            complete: true,
        }),
        subscriptions: 1,
        filters: filters.iter().map(ToString::to_string).collect(),
    }
}

fn session_page() -> PersistentSessionPage {
    PersistentSessionPage {
        sessions: vec![sample_session(&[])],
        total: 3,
        next: Some("next".to_owned()),
    }
}

fn sample_client(filters: &[&str]) -> ClientInfo {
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
