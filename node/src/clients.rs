//! Implements the admin API for MQTT clients, persistent sessions, routes and bans, on both cores
//! (Raft members) and replicants (nodes that copy the cluster state from a core).
//!
//! Routes (topic filters and the nodes subscribed to them) and bans are read from this node's
//! replica of the cluster state, its view. Sessions, and which node owns each client, are fetched
//! from a core. Changes are proposed through Raft.
//!
//! Failures are returned as a `Problem`: a message, an optional hint and an error category. `Reply`
//! is a boxed future that yields a response or a `Problem`.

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
use quorate_model::state::reply::{Rejection, Reply as CommandReply};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_wiring::ClusterHandle;

/// How long a request waits for its command to be committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
const UNKNOWN_CLIENT_HINT: &str =
    "run `quorate client list`, or `quorate session list` for offline clients";

/// The node's implementation of `ClientService`, on top of a handle to the running core or
/// replicant.
pub(crate) struct ClientAdmin(ClusterHandle);

impl ClientAdmin {
    pub(crate) const fn new(cluster: ClusterHandle) -> Self {
        Self(cluster)
    }

    /// Returns the name of each cluster member. The map is empty until this node has a view,
    /// because `view` does not call its closure before then.
    fn node_names(&self) -> BTreeMap<NodeId, String> {
        let mut names = BTreeMap::new();
        self.0.view(|view| {
            names = view
                .members()
                .map(|member| (member.id, member.name.to_string()))
                .collect();
        });
        names
    }

    /// Fetches up to `limit` client IDs, starting at `from`, and the node that owns each.
    async fn fetch_owners(&self, from: &str, limit: u32) -> Result<ClientReports, Problem> {
        let from = from.to_owned();
        match self
            .call_any_core(ControlRequest::Clients { from, limit })
            .await?
        {
            ControlResponse::Clients(owners) => Ok(owners),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Sends a request for persistent sessions to a core. The returned page has no `next`; a caller
    /// that paginates sets it.
    async fn fetch_sessions(
        &self,
        request: ControlRequest,
    ) -> Result<PersistentSessionPage, Problem> {
        let reports = match self.call_any_core(request).await? {
            ControlResponse::Sessions(reports) => reports,
            other => return Err(unexpected_response(&other)),
        };
        let names = self.node_names();
        let to_info = |report: SessionReport| persistent_session_info(report, &names);
        Ok(PersistentSessionPage {
            sessions: reports.sessions.into_iter().map(to_info).collect(),
            total: reports.total,
            next: None,
        })
    }

    /// Tries each core in turn and returns the first response.
    async fn call_any_core(&self, request: ControlRequest) -> Result<ControlResponse, Problem> {
        let mut last_error = not_in_cluster();
        for core in self.0.cores() {
            match self.0.call(core, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    last_error =
                        Problem::new(Code::Unavailable, format!("no core responded: {error}"))
                            .with_hint("run `quorate cluster status` to see which nodes are up");
                }
            }
        }
        Err(last_error)
    }

    /// Returns one page of routes, restricted to filters that match `topic` if it is given.
    async fn route_page(
        &self,
        topic: Option<TopicName>,
        page_request: PageRequest,
    ) -> Result<RoutePage, Problem> {
        let from = page_request.from.map(TopicFilter::new).transpose();
        let from = from.map_err(|error| Problem::new(Code::Usage, error.to_string()))?;
        let list = self.route_list()?;
        // One extra route shows where the next page starts.
        let limit = page_request.limit as usize + 1;
        let scan = run_blocking(move || {
            let total = match &topic {
                Some(topic) => list.count_matching(topic),
                None => list.len(),
            };
            (total, list.page(topic.as_ref(), from.as_ref(), limit))
        });
        let (total, page) = scan.await?;
        let mut routes = self.route_infos(page);
        let next = truncate_page(&mut routes, page_request.limit, |route| {
            route.filter.clone()
        });
        Ok(RoutePage {
            routes,
            total: total as u64,
            next,
        })
    }

    /// Fetches session details from each client's node. Clients on nodes that do not respond are
    /// returned without details.
    async fn describe(&self, clients: &[(ClientId, NodeId)]) -> Vec<ClientInfo> {
        let mut by_node = BTreeMap::<NodeId, Vec<ClientId>>::new();
        for (client, node) in clients {
            by_node.entry(*node).or_default().push(client.clone());
        }
        let requests = by_node.into_iter().map(|(node, clients)| async move {
            match self
                .0
                .call(node, ControlRequest::DescribeClients { clients })
                .await
            {
                Ok(ControlResponse::ClientDetails(reports)) => reports,
                _ => Vec::new(),
            }
        });
        let reports = join_all(requests).await.into_iter().flatten();
        let mut reports: BTreeMap<ClientId, ClientReport> = reports
            .map(|report| (report.client.clone(), report))
            .collect();
        let names = self.node_names();
        let to_info = |(client, node): &(ClientId, NodeId)| ClientInfo {
            id: client.to_string(),
            node: node_name(&names, *node),
            session: reports.remove(client).map(session_info),
        };
        clients.iter().map(to_info).collect()
    }

    /// Takes a copy of the route table, so that a long scan does not keep the view locked.
    fn route_list(&self) -> Result<RouteList, Problem> {
        let mut list = None;
        self.0.view(|view| list = Some(view.route_list()));
        list.ok_or_else(not_in_cluster)
    }

    fn route_infos(&self, routes: BTreeMap<TopicFilter, Vec<NodeId>>) -> Vec<RouteInfo> {
        let names = self.node_names();
        let to_info = |(filter, nodes): (TopicFilter, Vec<NodeId>)| RouteInfo {
            filter: filter.to_string(),
            nodes: nodes
                .into_iter()
                .map(|node| node_name(&names, node))
                .collect(),
        };
        routes.into_iter().map(to_info).collect()
    }

    /// Proposes `command` and waits until it is committed or rejected.
    async fn propose(&self, command: Command) -> Result<(), Problem> {
        let try_again = |error: &dyn Display| {
            Problem::new(Code::TryAgain, error.to_string())
                .with_hint("run `quorate cluster status` to check for a leader")
        };
        let outcome = tokio::time::timeout(PROPOSE_TIMEOUT, self.0.propose(vec![command])).await;
        let outcome = outcome
            .map_err(|_| try_again(&"request timed out; it may still take effect"))?
            .map_err(|error| try_again(&error))?;
        match outcome.replies.into_iter().next() {
            Some(CommandReply::Rejected(rejection)) => {
                let problem = |code| Problem::new(code, rejection.to_string());
                Err(match rejection {
                    Rejection::NoSuchClient => problem(Code::Usage).with_hint(UNKNOWN_CLIENT_HINT),
                    _ => problem(Code::NotAllowed),
                })
            }
            _ => Ok(()),
        }
    }
}

impl ClientService for ClientAdmin {
    fn list_clients(&self, page_request: PageRequest) -> Reply<'_, ClientPage> {
        async move {
            let from = page_request.from.unwrap_or_default();
            let mut owners = self.fetch_owners(&from, page_request.limit + 1).await?;
            let next = truncate_page(&mut owners.clients, page_request.limit, |(client, _)| {
                client.to_string()
            });
            Ok(ClientPage {
                clients: self.describe(&owners.clients).await,
                total: owners.total,
                next,
            })
        }
        .boxed()
    }

    fn show_client(&self, id: String) -> Reply<'_, ClientInfo> {
        async move {
            // Fetch the first client ID at or after `id`, and keep it only if it is `id` itself.
            let mut owners = self.fetch_owners(&id, 1).await?;
            owners.clients.retain(|(client, _)| client.as_str() == id);
            let mut clients = self.describe(&owners.clients).await;
            clients.pop().ok_or_else(|| unknown_client(&id))
        }
        .boxed()
    }

    fn kick_client(&self, id: String) -> Reply<'_, ()> {
        async move {
            let client = parse_client_id(&id)?;
            tracing::info!(client = %client, "operator requested deletion of a client's session");
            self.propose(Command::Kick { client }).await
        }
        .boxed()
    }

    fn list_sessions(&self, page_request: PageRequest) -> Reply<'_, PersistentSessionPage> {
        async move {
            let from = page_request.from.unwrap_or_default();
            // Fetch one extra session to find the start of the next page. This also avoids a limit
            // of 1, which would make the core include topic filters.
            let limit = page_request.limit + 1;
            let mut page = self
                .fetch_sessions(ControlRequest::Sessions { from, limit })
                .await?;
            page.next = truncate_page(&mut page.sessions, page_request.limit, |session| {
                session.client.clone()
            });
            Ok(page)
        }
        .boxed()
    }

    fn list_sessions_by_backlog(&self, limit: u32) -> Reply<'_, PersistentSessionPage> {
        self.fetch_sessions(ControlRequest::SessionsByBacklog { limit })
            .boxed()
    }

    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo> {
        async move {
            // Fetch the first session at or after `client`. With a limit of 1, the core includes
            // its topic filters.
            let (from, limit) = (client.clone(), 1);
            let page = self
                .fetch_sessions(ControlRequest::Sessions { from, limit })
                .await?;
            let session = page
                .sessions
                .into_iter()
                .find(|session| session.client == client);
            session.ok_or_else(|| {
                let error = format!("no persistent session for client {client:?}");
                Problem::new(Code::Usage, error)
                    .with_hint("run `quorate session list` to see all sessions")
            })
        }
        .boxed()
    }

    fn list_routes(&self, page_request: PageRequest) -> Reply<'_, RoutePage> {
        self.route_page(None, page_request).boxed()
    }

    fn match_routes(&self, topic: String, page_request: PageRequest) -> Reply<'_, RoutePage> {
        async move {
            let topic = TopicName::new(topic).map_err(|error| {
                let problem = Problem::new(Code::Usage, error.to_string());
                problem.with_hint("use a topic name without wildcards, like plant/7/heat")
            })?;
            self.route_page(Some(topic), page_request).await
        }
        .boxed()
    }

    fn list_bans(&self, page_request: PageRequest) -> Reply<'_, BanPage> {
        async move {
            let from = page_request
                .from
                .as_deref()
                .map(parse_subject)
                .transpose()?;
            let (mut bans, mut total) = (Vec::new(), 0);
            self.0.view(|view| {
                let now = SystemClock.now();
                let active_bans = |from| {
                    view.bans_from(from)
                        .filter(|(_, ban)| !ban.has_expired(now))
                };
                let entries = active_bans(from.as_ref()).take(page_request.limit as usize + 1);
                bans = entries
                    .map(|(subject, ban)| ban_info(subject, ban))
                    .collect();
                total = active_bans(None).count() as u64;
            });
            let next = truncate_page(&mut bans, page_request.limit, |ban: &BanInfo| {
                ban.subject.clone()
            });
            Ok(BanPage { bans, total, next })
        }
        .boxed()
    }

    fn ban(&self, request: BanRequest) -> Reply<'_, ()> {
        async move {
            let subject = parse_subject(&request.subject)?;
            let now = SystemClock.now();
            let until = request
                .ttl_s
                .map(|seconds| now.plus_millis(seconds.saturating_mul(1_000)));
            let reason = request.reason;
            tracing::info!(%subject, reason, "operator is adding ban");
            let ban = Ban { reason, until };
            self.propose(Command::Ban { subject, ban }).await
        }
        .boxed()
    }

    fn unban(&self, subject_text: String) -> Reply<'_, ()> {
        async move {
            let subject = parse_subject(&subject_text)?;
            // The `Unban` command succeeds even if there is no such ban, so check here in order to
            // tell the operator.
            let mut is_banned = false;
            self.0.view(|view| is_banned = view.ban(&subject).is_some());
            if !is_banned {
                let problem = Problem::new(Code::Usage, format!("{subject_text} is not banned"));
                return Err(problem.with_hint("run `quorate ban list` to see the active bans"));
            }
            tracing::info!(%subject, "operator is removing ban");
            self.propose(Command::Unban { subject }).await
        }
        .boxed()
    }
}

/// Truncates `items` to `limit` and returns the key that starts the next page, if any. The caller
/// must have fetched one item more than `limit`.
fn truncate_page<T>(items: &mut Vec<T>, limit: u32, key: impl Fn(&T) -> String) -> Option<String> {
    let next = items.get(limit as usize).map(key);
    items.truncate(limit as usize);
    next
}

/// Runs `task` on the blocking pool, since a route scan may visit millions of rows.
async fn run_blocking<T: Send + 'static>(
    task: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    let result = tokio::task::spawn_blocking(task).await;
    result.map_err(|error| Problem::new(Code::Internal, error.to_string()))
}

fn session_info(report: ClientReport) -> SessionInfo {
    SessionInfo {
        // Only a connected client has a remote address.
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

fn persistent_session_info(
    report: SessionReport,
    names: &BTreeMap<NodeId, String>,
) -> PersistentSessionInfo {
    // `u64::MAX` means that the session never expires.
    let expires = report.expires.filter(|expires| expires.get() < u64::MAX);
    PersistentSessionInfo {
        client: report.client.to_string(),
        node: report.node.map(|node| node_name(names, node)),
        expires: expires.map(|expires| expires.rfc3339()),
        // `lag` counts all stored messages after the session's read position; `backlog` counts only
        // those that match its subscriptions.
        lag: report.lag,
        backlog: report.backlog.map(|backlog| BacklogInfo {
            messages: backlog.messages,
            bytes: backlog.bytes,
            complete: backlog.complete,
        }),
        subscriptions: report.subscriptions,
        filters: report.filters.iter().map(ToString::to_string).collect(),
    }
}

fn unexpected_response(response: &ControlResponse) -> Problem {
    Problem::new(Code::Internal, format!("unexpected response: {response:?}"))
}

fn ban_info(subject: &BanSubject, ban: &Ban) -> BanInfo {
    BanInfo {
        subject: subject.to_string(),
        reason: ban.reason.clone(),
        until: ban.until.map(|until| until.rfc3339()),
    }
}

fn node_name(names: &BTreeMap<NodeId, String>, node: NodeId) -> String {
    let name = names.get(&node).cloned();
    name.unwrap_or_else(|| node.to_string())
}

fn parse_client_id(id: &str) -> Result<ClientId, Problem> {
    ClientId::new(id).map_err(|error| Problem::new(Code::Usage, error.to_string()))
}

fn parse_subject(subject_text: &str) -> Result<BanSubject, Problem> {
    let subject = subject_text.parse::<BanSubject>();
    subject.map_err(|error| Problem::new(Code::Usage, format!("{subject_text:?}: {error}")))
}

fn unknown_client(id: &str) -> Problem {
    Problem::new(Code::Usage, format!("no client with ID {id:?}")).with_hint(UNKNOWN_CLIENT_HINT)
}

fn not_in_cluster() -> Problem {
    Problem::new(Code::Unavailable, "this node is not in a cluster yet")
        .with_hint("run `quorate cluster status` to see its progress")
}
