//! Queries of other members' own state, such as their sessions and traces.
//!
//! A query and its response are JSON, so responses can use the admin API's types. Any member may
//! send any query that is not *privileged*: none reveals a secret, or a message that the member
//! could not subscribe to. Only cores may send the privileged ones, which change how a node
//! behaves. `ConnectorState` does reveal secrets, and so checks its sender itself.
//! `UnsealConfig` reveals those of the authenticators, which every member's configuration has.
//! Only a core gets those that only cores use.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_admin::api::{
    ClientRankingQuery, Code, DiscardLostRequest, DrainRequest, ObjectSettings, ObjectType,
    Problem, PublishRequest, SubscriberQuery, TopicTreeRequest, TraceRequest, WorkerInfo,
};
use quorate_model::admin::KeyHash;
use quorate_model::cluster::member::Member;
use quorate_model::ids::{NodeId, TenantId};
use quorate_transport::Service;
use quorate_wiring::ClusterHandle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::problems::{no_core, not_in_cluster};
use super::tunnel::{QueryHandler, encode_query};

const QUERY_TIMEOUT: Duration = Duration::from_millis(1_500);
/// For a query that loads certificates, or waits for a QUIC listener's clients to be disconnected.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(6);
/// A member that is marked down or *silent* rarely responds, and must not slow down every page.
const DOWN_MEMBER_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a member counts as silent after a report has timed out. Members are not marked down
/// without a quorum, and cores that serve no clients never are.
const SILENCE_MEMORY: Duration = Duration::from_secs(20);
/// A replicant repeats a query through a core if the direct call takes this long.
const RELAY_DELAY: Duration = Duration::from_millis(300);
const MAX_CONCURRENT_QUERIES: usize = 32;

/// Each variant names the type of its response.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Query {
    /// `Report`
    Report,
    /// `Vec<Alarm>`, for the check before production
    Findings,
    /// To a core: `Stats`
    Stats { after_ms: u64 },
    /// To a core: `Vec<String>`, the nodes that cannot use a shard that others can
    LoneStalls,
    /// To a core: `Option<u64>`, a revision that includes its access file and declarations file.
    /// `None` while it has yet to apply or refuse one.
    FilesExamined,
    /// `NodeConfig`
    Config,
    /// `Vec<(String, SessionInfo)>`
    Clients {
        ids: Vec<String>,
        include_details: bool,
    },
    /// Privileged: `bool`, whether the client was connected
    Kick { client: String },
    /// To a core: `Matches`, the clients with this text in their ID
    FindClients(String),
    /// To a core: `Option<String>`, the client ID that this cursor of a page abbreviates
    ExpandClientId(String),
    /// `Vec<DisconnectInfo>`
    Disconnects { client: Option<String>, limit: u32 },
    /// `NodeRecords`
    ClientRecords {
        client: String,
        addresses: Vec<IpAddr>,
    },
    /// To a core: `Option<bool>`, whether a persistent session has lost a right to its stored
    /// messages. `None` if that depends on its token or address.
    HasLostRight { client: String },
    /// `SubscriberList`
    Subscribers(SubscriberQuery),
    /// To a core, for the sessions that no node holds: `SubscriberList`
    UnownedSubscribers(SubscriberQuery),
    /// `Option<UnfitConsumer>`, a consumer of `$queue/NAME` that cannot take all of `topics`
    UnfitConsumer { queue: String, topics: Vec<String> },
    /// `Vec<u64>`, the number of members of each group
    GroupMembers(Vec<String>),
    /// `Vec<NodeGroupLoad>`, for each group
    GroupLoads(Vec<String>),
    /// To a core: `Vec<BacklogInfo>`, for each group
    GroupBacklogs(Vec<String>),
    /// `Vec<(f64, ClientInfo)>`
    RankClients(ClientRankingQuery),
    /// `TopicRanking`, unsorted
    RankTopics,
    /// `TopicTree`, unsorted
    PollTopicTree {
        actor: String,
        request: TopicTreeRequest,
    },
    /// `NodeEvents`
    PollTrace {
        id: u64,
        request: TraceRequest,
        cursor: u64,
    },
    /// `()`
    StopTrace { id: u64 },
    /// `Published`. Only this query and `Kick` are not idempotent.
    Publish(PublishRequest),
    /// To a core: `Option<Identity>`
    OutageLogin { key_hash: KeyHash },
    /// To a core: `CoreReplicas`
    Replicas,
    /// To a core: `Vec<LedGroup>`
    LedGroups,
    /// To a core: `CoreScrub`
    Scrub,
    /// Privileged, to a core: `CoreScrub`
    StartScrub,
    /// Privileged, to a core: `LeaderResponse`
    CountLost(DiscardLostRequest),
    /// Privileged, to a core: `LeaderResponse`
    DiscardLost(DiscardLostRequest),
    /// Privileged, to the leader: `BulkResult`
    RetryDeadLetters(Box<RetryRequest>),
    /// `DrainStatus`
    DrainStatus,
    /// Privileged: `DrainStatus`
    Drain(DrainAction),
    /// Privileged: `()`. Moves `count` clients at `rate` per second.
    MoveClients { count: u64, rate: u32 },
    /// Privileged: `Result<ConfigCheck, Problem>`
    CheckConfig(Vec<(String, String)>),
    /// Privileged: `()`. Frees the sockets and files that `CheckConfig` has reserved.
    ReleaseConfig,
    /// `Option<Vec<String>>`, any problems, once this revision's configuration is applied
    AwaitConfig { revision: u64 },
    /// To a core: `Vec<(String, String)>`, the cluster-wide values of this revision with secrets
    UnsealConfig { revision: u64 },
    /// To a core: `()`. Audits an operation on the sender.
    Audit {
        action: NodeAction,
        actor: String,
        address: Option<IpAddr>,
    },
    /// To a core: `()`. Audits messages that were published through the sender's admin API.
    AuditPublish {
        actor: String,
        address: Option<IpAddr>,
        target: String,
    },
    /// `Vec<(u64, WorkerInfo)>`, by object ID
    Workers,
    /// `Vec<(u64, u64)>`, the messages that each of this sink's partitions has delivered there
    Deliveries { sink: u64 },
    /// `()`, once the worker of this sink or source has adopted its settings
    ReconcileWorker { id: u64 },
    /// Privileged: `()`. This partition of a sink is about to move there, from a failing `worker`.
    InheritFailure { id: u64, worker: Box<WorkerInfo> },
    /// Privileged: `()`
    TestConnection(ObjectType, Box<ObjectSettings>),
    /// To a core: `(Options, String)`, the secrets and position of one of the sender's connectors
    ConnectorState { id: u64, secrets_version: u32 },
    /// To a core: `String`, a `BirthPage` in Base64
    Births {
        sink: u64,
        since: u64,
        after: Option<(u64, String, u8)>,
    },
    /// To a core: `ClientPage`, the connected clients from this ID on
    ConnectedClients { from: String },
    /// To a core: `ClientEpochs`
    ClientEpochs(Vec<String>),
    /// `()`, once the sink has stored a `connected` event for each of these clients
    RepeatConnected { sink: u64, clients: Vec<String> },
    /// To a core: `Vec<CoreUsage>`, for each of these tenants
    TenantClients(Vec<u32>),
    /// `Vec<(usize, NodeUsage)>`, by the index among these tenants
    TenantLoad(Vec<u32>),
    /// To a core: `Vec<u32>`
    TenantsInUse,
    /// To a core: the response of `node` to `query`
    Relay { node: u64, query: Box<Self> },
    /// The response to a query about clients, topics or connectors, in a tenant other than the default one.
    /// The names in both are plain.
    InTenant { tenant: u32, query: Box<Self> },
}

impl Query {
    /// For the default tenant, returns the query as it is, which release 0.3 understands.
    pub(super) fn in_tenant(self, tenant: TenantId) -> Self {
        if tenant.is_default() {
            return self;
        }
        Self::InTenant {
            tenant: tenant.get(),
            query: Box::new(self),
        }
    }

    const fn timeout(&self) -> Duration {
        match self {
            Self::CheckConfig(_) | Self::AwaitConfig { .. } => CONFIG_TIMEOUT,
            _ => QUERY_TIMEOUT,
        }
    }

    /// A new member needs these responses also from a node that has yet to learn of it.
    pub(super) const fn is_open_to_non_members(&self) -> bool {
        matches!(self, Self::Report | Self::FilesExamined)
    }

    pub(super) const fn is_privileged(&self) -> bool {
        if let Self::InTenant { query, .. } = self {
            return query.is_privileged();
        }
        matches!(
            self,
            Self::Drain(_)
                | Self::StartScrub
                | Self::CountLost(_)
                | Self::DiscardLost(_)
                | Self::RetryDeadLetters(_)
                | Self::Kick { .. }
                | Self::MoveClients { .. }
                | Self::CheckConfig(_)
                | Self::ReleaseConfig
                | Self::InheritFailure { .. }
                | Self::TestConnection(..)
        )
    }
}

/// Selects dead letters. The names are in their stored form.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RetryRequest {
    pub(super) object: u64,
    pub(super) principal: Option<String>,
    pub(super) client_id: Option<String>,
    pub(super) reason: Option<String>,
    /// The number of the first partition, and the offsets within it.
    pub(super) partition: u8,
    pub(super) offsets: Range<u64>,
    pub(super) stays_in_partition: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum DrainAction {
    Start(DrainRequest),
    Stop,
}

/// The operations that a replicant may have audited.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum NodeAction {
    Drain,
    Undrain,
    Reload,
}

impl NodeAction {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Drain => "node.drain",
            Self::Undrain => "node.undrain",
            Self::Reload => "config.reload",
        }
    }
}

/// The responses of several members.
pub(super) struct Responses<T> {
    pub(super) received: Vec<(Member, T)>,
    /// The names of the members that failed to respond.
    pub(super) unreachable: Vec<String>,
}

pub(crate) struct Members {
    cluster: ClusterHandle,
    local: OnceLock<Arc<QueryHandler>>,
    silent_since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Members {
    pub(super) const fn new(cluster: ClusterHandle) -> Self {
        Self {
            cluster,
            local: OnceLock::new(),
            silent_since: Mutex::new(BTreeMap::new()),
        }
    }

    /// Sets the handler of the queries that this node sends to itself.
    pub(super) fn set_local_handler(&self, handler: Arc<QueryHandler>) {
        let _ = self.local.set(handler);
    }

    /// The members in this node's view that satisfy `predicate`, sorted by name.
    pub(super) fn select(&self, predicate: impl Fn(&Member) -> bool) -> Vec<Member> {
        let mut members = Vec::new();
        self.cluster
            .view(|view| members.extend(view.members().filter(|m| predicate(m)).cloned()));
        members.sort_by(by_name);
        members
    }

    pub(super) fn find(&self, name: &str) -> Result<Member, Problem> {
        self.select(|member| member.name.to_string() == name)
            .pop()
            .ok_or_else(|| {
                Problem::usage(format!("there is no node {name:?} in the cluster"))
                    .with_hint("run `quorate cluster status` to see the names")
            })
    }

    /// The members that are up and serve clients.
    pub(super) fn serving(&self) -> Vec<Member> {
        self.select(|member| member.is_up() && member.roles.is_replicant())
    }

    pub(super) async fn ask_all<T: DeserializeOwned>(
        &self,
        members: Vec<Member>,
        query: impl Fn(&Member) -> Query,
    ) -> Responses<T> {
        let calls = members.into_iter().map(|member| (query(&member), member));
        let results = self.call_all(calls.collect()).await;
        let mut received = Vec::new();
        let mut unreachable = Vec::new();
        for (member, response) in results {
            match response.and_then(|response| decode(&response).ok()) {
                Some(response) => received.push((member, response)),
                None => unreachable.push(member.name.to_string()),
            }
        }
        Responses {
            received,
            unreachable,
        }
    }

    /// The `call` methods leave decoding to the generic `ask` methods, and so are compiled once.
    async fn call_all(&self, queries: Vec<(Query, Member)>) -> Vec<(Member, Option<Bytes>)> {
        let calls = queries.into_iter().map(|(query, member)| async move {
            let response = self.call_member(&member, &query).await;
            (member, response)
        });
        stream::iter(calls)
            .buffered(MAX_CONCURRENT_QUERIES)
            .collect()
            .await
    }

    async fn call_member(&self, member: &Member, query: &Query) -> Option<Bytes> {
        let is_report = matches!(query, Query::Report);
        let is_silent = is_report && {
            let mut silent_since = self.silent_since.lock();
            silent_since.retain(|_, since| since.elapsed() < SILENCE_MEMORY);
            silent_since.contains_key(&member.id)
        };
        // The shorter limits are for members that may be gone, which this node is not.
        let limit = if self.is_local(member.id) {
            query.timeout()
        } else if !member.is_up() || is_silent {
            DOWN_MEMBER_TIMEOUT
        } else if member.roles.is_replicant() {
            query.timeout()
        } else {
            QUERY_TIMEOUT
        };
        let response = timeout(limit, self.call_or_relay(member.id, query)).await;
        let response = response.ok().and_then(Result::ok);
        let mut silent_since = self.silent_since.lock();
        match response {
            Some(_) => _ = silent_since.remove(&member.id),
            None if is_report => _ = silent_since.entry(member.id).or_insert_with(Instant::now),
            None => {}
        }
        response
    }

    /// Returns the first successful response of a core. A core asks only itself.
    pub(super) async fn ask_any_core<T: DeserializeOwned>(
        &self,
        query: &Query,
    ) -> Result<T, Problem> {
        let response = self.call_any_core(query).await?;
        decode(&response)
    }

    /// `query` must be idempotent.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        query: &Query,
    ) -> Result<T, Problem> {
        decode(&self.call_or_relay(node, query).await?)
    }

    async fn call_or_relay(&self, node: NodeId, query: &Query) -> Result<Bytes, Problem> {
        let direct = self.call(node, query, query.timeout());
        let relayed = async {
            sleep(RELAY_DELAY).await;
            let node = node.get();
            let query = Box::new(query.clone());
            self.call_any_core(&Query::Relay { node, query }).await
        };
        let is_replicant = matches!(self.cluster, ClusterHandle::Replicant(_));
        tokio::select! {
            Ok(response) = direct => Ok(response),
            Ok(response) = within_timeout(relayed), if is_replicant => Ok(response),
            else => Err(no_response()),
        }
    }

    /// Sends `query` at most once.
    pub(super) async fn ask_once<T: DeserializeOwned>(
        &self,
        node: NodeId,
        query: &Query,
        limit: Duration,
    ) -> Result<T, Problem> {
        decode(&self.call(node, query, limit).await?)
    }

    /// Serves `Query::Relay`.
    pub(super) async fn relay(&self, node: NodeId, query: &Query) -> Bytes {
        // The target would take this core for the sender.
        let needs_sender = matches!(
            query,
            Query::Audit { .. }
                | Query::AuditPublish { .. }
                | Query::ConnectorState { .. }
                | Query::UnsealConfig { .. }
        );
        if query.is_privileged() || needs_sender || matches!(query, Query::Relay { .. }) {
            return Bytes::new();
        }
        self.call(node, query, QUERY_TIMEOUT)
            .await
            .unwrap_or_default()
    }

    async fn call_any_core(&self, query: &Query) -> Result<Bytes, Problem> {
        let response = self
            .cluster
            .first_core(|core| self.call(core, query, QUERY_TIMEOUT));
        response.await.ok_or_else(no_core)
    }

    async fn call(&self, node: NodeId, query: &Query, limit: Duration) -> Result<Bytes, Problem> {
        // Serialisation cannot fail: a query consists of strings and numbers.
        let query = Bytes::from(serde_json::to_vec(query).unwrap_or_default());
        let response = match self.local.get().filter(|_| self.is_local(node)) {
            Some(handler) => timeout(limit, handler(None, query)).await.ok(),
            None => {
                let transport = self.cluster.transport().ok_or_else(not_in_cluster)?;
                transport
                    .call(node, Service::Admin, encode_query(&query), limit)
                    .await
                    .ok()
            }
        };
        // A node that cannot serve queries yet sends an empty response.
        response
            .filter(|response| !response.is_empty())
            .ok_or_else(no_response)
    }

    fn is_local(&self, node: NodeId) -> bool {
        let mut local_node = None;
        self.cluster.view(|view| local_node = view.local_node());
        local_node == Some(node)
    }
}

fn by_name(a: &Member, b: &Member) -> Ordering {
    a.name.cmp(&b.name)
}

async fn within_timeout(
    call: impl Future<Output = Result<Bytes, Problem>>,
) -> Result<Bytes, Problem> {
    timeout(QUERY_TIMEOUT, call)
        .await
        .map_err(|_| no_response())?
}

pub(super) fn encode<T: Serialize>(response: &Result<T, Problem>) -> Bytes {
    Bytes::from(serde_json::to_vec(response).unwrap_or_default())
}

fn decode<T: DeserializeOwned>(response: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(response).map_err(|error| {
        Problem::new(
            Code::Internal,
            format!("invalid response from another node: {error}"),
        )
    })?
}

fn no_response() -> Problem {
    Problem::new(Code::Unavailable, "the node did not respond")
        .with_hint("run `quorate cluster status` to see which nodes are up")
}
