//! What the admin API can ask about clients, of any node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use quorate_admin::api::{
    BacklogInfo, BanInfo, BanPage, BanRequest, ClientInfo, ClientPage, Code, PersistentSessionInfo,
    PersistentSessionPage, Problem, RouteInfo, RoutePage, SessionInfo,
};
use quorate_admin::{ClientService, PageRequest, Reply};
use quorate_core::{SystemClock, WallClock};
use quorate_model::RouteList;
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{
    ClientReport, ClientReports, ControlRequest, ControlResponse, SessionReport,
};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply as Decision};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_wiring::ClusterHandle;

/// How long an operator waits for the cluster.
const PATIENCE: Duration = Duration::from_secs(10);
const WHO: &str = "see who is there: quorate client list; who is away: quorate session list";

pub(crate) struct Clients(ClusterHandle);

impl Clients {
    pub(crate) const fn new(member: ClusterHandle) -> Self {
        Self(member)
    }

    fn names(&self) -> BTreeMap<NodeId, String> {
        let mut names = BTreeMap::new();
        self.0.view(|view| {
            names = view
                .members()
                .map(|it| (it.id, it.name.to_string()))
                .collect();
        });
        names
    }

    async fn served_from(&self, from: &str, limit: u32) -> Result<ClientReports, Problem> {
        let from = from.to_owned();
        match self
            .ask_a_core(ControlRequest::Clients { from, limit })
            .await?
        {
            ControlResponse::Clients(served) => Ok(served),
            other => Err(unexpected(&other)),
        }
    }

    async fn sessions(&self, request: ControlRequest) -> Result<PersistentSessionPage, Problem> {
        let reports = match self.ask_a_core(request).await? {
            ControlResponse::Sessions(reports) => reports,
            other => return Err(unexpected(&other)),
        };
        let names = self.names();
        let info = |report: SessionReport| kept_session_info(report, &names);
        Ok(PersistentSessionPage {
            sessions: reports.sessions.into_iter().map(info).collect(),
            total: reports.total,
            next: None,
        })
    }

    async fn ask_a_core(&self, request: ControlRequest) -> Result<ControlResponse, Problem> {
        let mut why = no_cluster();
        for core in self.0.cores() {
            match self.0.ask(core, request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    why = Problem::new(Code::Unavailable, format!("no core answers: {error}"))
                        .with_hint("see who is there: quorate cluster status");
                }
            }
        }
        Err(why)
    }

    /// All of them, or those that a message of that topic would take.
    async fn routes(
        &self,
        topic: Option<TopicName>,
        span: PageRequest,
    ) -> Result<RoutePage, Problem> {
        let from = span.from.map(TopicFilter::new).transpose();
        let from = from.map_err(|error| Problem::new(Code::Usage, error.to_string()))?;
        let list = self.route_list()?;
        let limit = span.limit as usize + 1;
        let found = off_the_reactor(move || {
            let total = match &topic {
                Some(topic) => list.count_matching(topic),
                None => list.len(),
            };
            (total, list.page(topic.as_ref(), from.as_ref(), limit))
        });
        let (total, page) = found.await?;
        let mut routes = self.route_infos(page);
        let next = cut(&mut routes, span.limit, |route| route.filter.clone());
        Ok(RoutePage {
            routes,
            total: total as u64,
            next,
        })
    }

    /// What the nodes say of these clients that answer.
    async fn describe(&self, clients: &[(ClientId, NodeId)]) -> Vec<ClientInfo> {
        let mut by_node = BTreeMap::<NodeId, Vec<ClientId>>::new();
        for (client, node) in clients {
            by_node.entry(*node).or_default().push(client.clone());
        }
        let asked = by_node.into_iter().map(|(node, clients)| async move {
            match self.0.ask(node, ControlRequest::Describe { clients }).await {
                Ok(ControlResponse::Described(reports)) => reports,
                _ => Vec::new(),
            }
        });
        let reports = join_all(asked).await.into_iter().flatten();
        let mut reports: BTreeMap<ClientId, ClientReport> = reports
            .map(|report| (report.client.clone(), report))
            .collect();
        let names = self.names();
        let info = |(client, node): &(ClientId, NodeId)| ClientInfo {
            id: client.to_string(),
            node: name_of(&names, *node),
            session: reports.remove(client).map(session_info),
        };
        clients.iter().map(info).collect()
    }

    fn route_list(&self) -> Result<RouteList, Problem> {
        let mut list = None;
        self.0.view(|view| list = Some(view.route_list()));
        list.ok_or_else(no_cluster)
    }

    fn route_infos(&self, found: BTreeMap<TopicFilter, Vec<NodeId>>) -> Vec<RouteInfo> {
        let names = self.names();
        let info = |(filter, nodes): (TopicFilter, Vec<NodeId>)| RouteInfo {
            filter: filter.to_string(),
            nodes: nodes
                .into_iter()
                .map(|node| name_of(&names, node))
                .collect(),
        };
        found.into_iter().map(info).collect()
    }

    async fn decide(&self, command: Command) -> Result<(), Problem> {
        let unavailable = |error: &dyn Display| {
            Problem::new(Code::TryAgain, error.to_string())
                .with_hint("see whether there is a leader: quorate cluster status")
        };
        let decided = tokio::time::timeout(PATIENCE, self.0.propose(vec![command])).await;
        let decided = decided
            .map_err(|_| unavailable(&"no answer in time; it may be done later"))?
            .map_err(|error| unavailable(&error))?;
        match decided.replies.into_iter().next() {
            Some(Decision::Rejected(rejection)) => {
                let told = |code| Problem::new(code, rejection.to_string());
                Err(match rejection {
                    Rejection::NoSuchClient => told(Code::Usage).with_hint(WHO),
                    _ => told(Code::NotAllowed),
                })
            }
            _ => Ok(()),
        }
    }
}

impl ClientService for Clients {
    fn list_clients(&self, span: PageRequest) -> Reply<'_, ClientPage> {
        async move {
            let from = span.from.unwrap_or_default();
            let mut served = self.served_from(&from, span.limit + 1).await?;
            let next = cut(&mut served.clients, span.limit, |(client, _)| {
                client.to_string()
            });
            Ok(ClientPage {
                clients: self.describe(&served.clients).await,
                total: served.total,
                next,
            })
        }
        .boxed()
    }

    fn show_client(&self, id: String) -> Reply<'_, ClientInfo> {
        async move {
            let mut served = self.served_from(&id, 1).await?;
            served.clients.retain(|(client, _)| client.as_str() == id);
            let mut described = self.describe(&served.clients).await;
            described.pop().ok_or_else(|| unknown(&id))
        }
        .boxed()
    }

    fn kick_client(&self, id: String) -> Reply<'_, ()> {
        async move {
            let client = client_id(&id)?;
            tracing::info!(client = %client, "an operator ends a client's session");
            self.decide(Command::Kick { client }).await
        }
        .boxed()
    }

    fn list_sessions(&self, span: PageRequest) -> Reply<'_, PersistentSessionPage> {
        async move {
            let from = span.from.unwrap_or_default();
            // With one more, its filters are not asked for.
            let limit = span.limit + 1;
            let mut page = self
                .sessions(ControlRequest::Sessions { from, limit })
                .await?;
            page.next = cut(&mut page.sessions, span.limit, |it| it.client.clone());
            Ok(page)
        }
        .boxed()
    }

    fn neediest_sessions(&self, limit: u32) -> Reply<'_, PersistentSessionPage> {
        self.sessions(ControlRequest::NeediestSessions { limit })
            .boxed()
    }

    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo> {
        async move {
            let (from, limit) = (client.clone(), 1);
            let page = self
                .sessions(ControlRequest::Sessions { from, limit })
                .await?;
            let found = page.sessions.into_iter().find(|it| it.client == client);
            found.ok_or_else(|| {
                let error = format!("the cluster keeps no session of {client:?}");
                Problem::new(Code::Usage, error)
                    .with_hint("see those that there are: quorate session list")
            })
        }
        .boxed()
    }

    fn list_routes(&self, span: PageRequest) -> Reply<'_, RoutePage> {
        self.routes(None, span).boxed()
    }

    fn match_routes(&self, topic: String, span: PageRequest) -> Reply<'_, RoutePage> {
        async move {
            let topic = TopicName::new(topic).map_err(|error| {
                let problem = Problem::new(Code::Usage, error.to_string());
                problem.with_hint("give a topic that a message may have, like plant/7/heat")
            })?;
            self.routes(Some(topic), span).await
        }
        .boxed()
    }

    fn list_bans(&self, span: PageRequest) -> Reply<'_, BanPage> {
        async move {
            let from = span.from.as_deref().map(subject).transpose()?;
            let (mut bans, mut total) = (Vec::new(), 0);
            self.0.view(|view| {
                let now = SystemClock.now();
                let in_force = |from| view.bans_from(from).filter(|(_, ban)| !ban.is_over(now));
                let found = in_force(from.as_ref()).take(span.limit as usize + 1);
                bans = found.map(|(subject, ban)| ban_info(subject, ban)).collect();
                total = in_force(None).count() as u64;
            });
            let next = cut(&mut bans, span.limit, |ban: &BanInfo| ban.who.clone());
            Ok(BanPage { bans, total, next })
        }
        .boxed()
    }

    fn ban(&self, request: BanRequest) -> Reply<'_, ()> {
        async move {
            let subject = subject(&request.who)?;
            let now = SystemClock.now();
            let until = request
                .ttl_s
                .map(|seconds| now.plus_millis(seconds.saturating_mul(1_000)));
            let reason = request.reason;
            tracing::info!(%subject, reason, "an operator bans");
            let ban = Ban { reason, until };
            self.decide(Command::Ban { subject, ban }).await
        }
        .boxed()
    }

    fn unban(&self, who: String) -> Reply<'_, ()> {
        async move {
            let subject = subject(&who)?;
            let mut is_banned = false;
            self.0.view(|view| is_banned = view.ban(&subject).is_some());
            if !is_banned {
                let problem = Problem::new(Code::Usage, format!("{who} is not banned"));
                return Err(problem.with_hint("see who is: quorate ban list"));
            }
            tracing::info!(%subject, "an operator lifts a ban");
            self.decide(Command::Unban { subject }).await
        }
        .boxed()
    }
}

/// Leaves the first `limit`, and says what the next page begins with: one more was looked for.
fn cut<T>(found: &mut Vec<T>, limit: u32, name: impl Fn(&T) -> String) -> Option<String> {
    let next = found.get(limit as usize).map(name);
    found.truncate(limit as usize);
    next
}

/// It may look at millions of rows.
async fn off_the_reactor<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Problem::new(Code::Internal, error.to_string()))
}

fn session_info(report: ClientReport) -> SessionInfo {
    SessionInfo {
        connected: report.address.is_some(),
        address: report.address,
        user: report.user,
        protocol: report.protocol,
        keepalive_timeout_s: report.keepalive_timeout_s,
        expiry_s: report.expiry_s,
        subscriptions: report.subscriptions,
        queued: report.queued,
        inflight: report.inflight,
        filters: report.filters.iter().map(ToString::to_string).collect(),
    }
}

fn kept_session_info(
    report: SessionReport,
    names: &BTreeMap<NodeId, String>,
) -> PersistentSessionInfo {
    let ends = report.ends.filter(|ends| ends.get() < u64::MAX);
    PersistentSessionInfo {
        client: report.client.to_string(),
        node: report.node.map(|node| name_of(names, node)),
        ends: ends.map(|ends| ends.rfc3339()),
        behind: report.behind,
        waiting: report.waiting.map(|waiting| BacklogInfo {
            messages: waiting.messages,
            bytes: waiting.bytes,
            is_all: waiting.is_all,
        }),
        subscriptions: report.subscriptions,
        filters: report.filters.iter().map(ToString::to_string).collect(),
    }
}

fn unexpected(answer: &ControlResponse) -> Problem {
    Problem::new(Code::Internal, format!("{answer:?}"))
}

fn ban_info(subject: &BanSubject, ban: &Ban) -> BanInfo {
    BanInfo {
        who: subject.to_string(),
        reason: ban.reason.clone(),
        until: ban.until.map(|until| until.rfc3339()),
    }
}

fn name_of(names: &BTreeMap<NodeId, String>, node: NodeId) -> String {
    let name = names.get(&node).cloned();
    name.unwrap_or_else(|| node.to_string())
}

fn client_id(id: &str) -> Result<ClientId, Problem> {
    ClientId::new(id).map_err(|error| Problem::new(Code::Usage, error.to_string()))
}

fn subject(who: &str) -> Result<BanSubject, Problem> {
    let subject = who.parse::<BanSubject>();
    subject.map_err(|error| Problem::new(Code::Usage, format!("{who:?}: {error}")))
}

fn unknown(id: &str) -> Problem {
    Problem::new(Code::Usage, format!("no client has the id {id:?}")).with_hint(WHO)
}

fn no_cluster() -> Problem {
    Problem::new(Code::Unavailable, "this node is in no cluster yet")
        .with_hint("see how it goes on: quorate cluster status")
}
