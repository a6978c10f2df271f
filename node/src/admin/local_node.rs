//! The running node, as the admin API's handlers see it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use parking_lot::RwLock;
use quorate_admin::STALE_HEADER;
use quorate_admin::api::{AdminRole, Code, Problem};
use quorate_broker::{BrokerAdmin, Committed};
use quorate_conf::Config;
use quorate_connectors::{Status, Workers};
use quorate_core::{CoreNode, Phase, QueryError};
use quorate_model::admin::{AdminCommand, AuditRecord, PUBLISH_ACTION};
use quorate_model::ids::{NodeId, Revision, Timestamp};
use quorate_model::object::Object;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_model::state::view::ClusterView;
use quorate_replicant::JoinError;
use quorate_wiring::ClusterHandle;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use utoipa_axum::router::OpenApiRouter;

use super::access::{confirm, from_failed_proposal, try_again};
use super::caller::{Caller, check_still_valid};
use super::file_status::FileStatus;
use super::members::{Members, NodeAction, Query};
use super::messaging::paging::search_queue;
use super::objects::retry::RetryLocks;
use super::oidc_state::OidcState;
use super::problems;
use super::publish_tally::PublishTally;
use super::quorum::QuorumContact;
use super::scope::unescape_prefixes;
use super::stats_history::StatsHistory;
use super::tenant_queue::TenantQueue;
use super::throttle::AuditThrottle;
use crate::certificates::Certificates;
use crate::discovery::Discovery;
use crate::live_config::LiveConfig;
use crate::mqtt::BrokerMetricsHandle;

const NO_VIEW: &str = "waiting for the state from a core; if the cores were restored from a backup \
    or set up anew, stop this node and empty its data directory";

/// How long a request waits for its command to be committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request waits for the audit entry of a change that has already happened.
const AUDIT_WAIT: Duration = Duration::from_secs(2);

/// How long the test of a rule waits for its turn.
const MAX_RULE_TEST_WAIT: Duration = Duration::from_secs(5);

/// How long a join or leave is followed on behalf of its caller.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_hours(1);

pub(super) type Router = OpenApiRouter<Arc<LocalNode>>;
pub(super) type HandlerState = State<Arc<LocalNode>>;

pub(crate) struct LocalNode {
    pub(crate) cluster: ClusterHandle,
    /// As of startup. See `live_config` for the keys that can change.
    pub(crate) config: Config,
    pub(crate) broker: BrokerMetricsHandle,
    /// `None` if the discovery strategy is `manual`.
    pub(crate) discovery: Option<Arc<Discovery>>,
    pub(super) certificates: Certificates,
    pub(super) live_config: Arc<LiveConfig>,
    /// Held while the cluster-wide configuration is being changed.
    pub(super) config_change: Mutex<()>,
    /// Held while this node applies it, so that older values cannot replace newer ones.
    pub(super) config_sync: Arc<Mutex<()>>,
    pub(crate) files: FileStatus,
    pub(super) started_at: Instant,
    /// Set once a planned stop has begun.
    pub(super) is_stopping: AtomicBool,
    /// Whether this node cannot use a shard that other nodes can.
    pub(super) is_stalled_alone: AtomicBool,
    pub(super) key_searches: TenantQueue,
    pub(super) members: Members,
    pub(super) oidc: OidcState,
    pub(super) publishes: PublishTally,
    pub(super) replicant_audits: parking_lot::Mutex<AuditThrottle>,
    pub(super) quorum: QuorumContact,
    pub(super) retry_locks: RetryLocks,
    /// Also the previews of edits. Each can fill the budget of a rule.
    pub(super) rule_tests: TenantQueue,
    pub(super) stats: StatsHistory,
    /// Runs sinks and sources. Never set on a core that serves no clients.
    pub(super) workers: RwLock<Option<Arc<Workers>>>,
}

/// As a handler's argument, whether its reads of a core's state may be served without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    Linearizable,
    Stale,
}

impl Consistency {
    pub(super) const fn stale_if(is_stale: bool) -> Self {
        if is_stale {
            Self::Stale
        } else {
            Self::Linearizable
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Consistency {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(Self::stale_if(parts.headers.contains_key(STALE_HEADER)))
    }
}

impl LocalNode {
    pub(crate) fn new(
        cluster: ClusterHandle,
        live_config: Arc<LiveConfig>,
        broker: BrokerMetricsHandle,
        discovery: Option<Arc<Discovery>>,
        certificates: Certificates,
    ) -> Self {
        Self {
            members: Members::new(cluster.clone()),
            quorum: QuorumContact::new(cluster.clone()),
            cluster,
            config: live_config.get().config.clone(),
            broker,
            discovery,
            certificates,
            live_config,
            config_change: Mutex::default(),
            retry_locks: RetryLocks::default(),
            config_sync: Arc::default(),
            files: FileStatus::default(),
            started_at: Instant::now(),
            is_stopping: AtomicBool::new(false),
            is_stalled_alone: AtomicBool::new(false),
            key_searches: search_queue(),
            rule_tests: TenantQueue::new(MAX_RULE_TEST_WAIT, "too many rules are being tested"),
            oidc: OidcState::default(),
            publishes: PublishTally::default(),
            replicant_audits: parking_lot::Mutex::default(),
            stats: StatsHistory::default(),
            workers: RwLock::default(),
        }
    }

    /// Drops what describes the cluster that this node is no longer in. Its services have stopped.
    pub(crate) fn forget_cluster(&self) {
        let workers = self.workers.write().take();
        if let Some(workers) = workers {
            workers.close();
        }
        self.broker.detach();
        self.is_stalled_alone.store(false, Ordering::Relaxed);
        self.quorum.clear();
        self.stats.clear();
    }

    pub(crate) fn workers(&self) -> Option<Arc<Workers>> {
        self.workers.read().clone()
    }

    pub(super) fn broker(&self) -> Result<BrokerAdmin, Problem> {
        self.broker.admin().ok_or_else(|| {
            Problem::new(Code::Unavailable, "the node is not serving MQTT clients")
                .with_hint("run `quorate cluster status` to see which nodes are ready")
        })
    }

    pub(super) fn worker_statuses(&self) -> Vec<(Object, Status)> {
        self.workers()
            .map(|workers| workers.statuses())
            .unwrap_or_default()
    }

    /// The time on the wall clocks of most cores.
    pub(super) fn time_of_day(&self) -> Timestamp {
        let now = self.cluster.clock().now();
        self.cluster.clock_offset().to_wall(now)
    }

    /// Calls `read` with this node's view.
    pub(super) fn view<T>(&self, read: impl FnOnce(&ClusterView) -> T) -> Result<T, Problem> {
        let mut result = None;
        self.cluster.view(|view| result = Some(read(view)));
        result.ok_or_else(problems::not_in_cluster)
    }

    /// The zone of each member that has one, by node name.
    pub(super) fn zones(&self) -> BTreeMap<String, String> {
        let zones = self.view(|view| {
            let named = view.members().filter_map(|member| {
                Some((member.name.to_string(), view.zone(member.id)?.to_string()))
            });
            named.collect()
        });
        zones.unwrap_or_default()
    }

    /// Returns the core, or the error with which a replicant rejects an operation that needs one.
    pub(super) fn core(&self) -> Result<&CoreNode, Problem> {
        let ClusterHandle::Core(core) = &self.cluster else {
            let error = "this node is a replicant; this operation requires a core";
            return Err(Problem::new(Code::NotAllowed, error)
                .with_hint("run the command on a core, or select one with --admin URL"));
        };
        Ok(core)
    }

    /// Explains why a core has not formed or joined a cluster yet, or why a replicant has no
    /// view or has failed to join or rejoin, if that is known.
    pub(super) fn join_blocker(&self) -> Option<String> {
        let discovery_problem = self.discovery.as_deref().and_then(Discovery::problem);
        match &self.cluster {
            // Any other core without discovery has formed a cluster when it started.
            ClusterHandle::Core(core)
                if self.discovery.is_none() && core.phase() == Phase::Idle =>
            {
                Some(problems::LOST_DATA.to_owned())
            }
            ClusterHandle::Core(core) => {
                match (core.bootstrap_status().waiting_for, discovery_problem) {
                    (Some(waiting_for), Some(problem)) => Some(format!("{waiting_for}; {problem}")),
                    (waiting_for, problem) => waiting_for.or(problem),
                }
            }
            ClusterHandle::Replicant(replicant)
                if replicant.identity().membership.is_some() && self.view(|_| ()).is_err() =>
            {
                Some(match replicant.last_join_error() {
                    Some(
                        error @ (JoinError::OtherCluster { .. } | JoinError::OutdatedCore { .. }),
                    ) => error.to_string(),
                    Some(error) => format!("{error}; {NO_VIEW}"),
                    None => NO_VIEW.to_owned(),
                })
            }
            ClusterHandle::Replicant(replicant) => match replicant.last_join_error()? {
                // Discovery may know a more specific reason why no core was found.
                JoinError::NoCore if discovery_problem.is_some() => discovery_problem,
                error => Some(error.to_string()),
            },
        }
    }

    /// Returns a lookup of the members' current names, which falls back to the node ID.
    pub(super) fn node_names(&self) -> impl Fn(NodeId) -> String + use<> {
        let mut names = BTreeMap::<NodeId, String>::new();
        self.cluster.view(|view| {
            names.extend(
                view.members()
                    .map(|member| (member.id, member.name.to_string())),
            );
        });
        move |id| names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Returns the first response of a core. A core that is slow to respond does not hold up the
    /// attempt on the next, so `request` must be idempotent.
    pub(super) async fn call_any_core(
        &self,
        request: ControlRequest,
    ) -> Result<ControlResponse, Problem> {
        if self.cluster.cores().is_empty() {
            return Err(problems::not_in_cluster());
        }
        // A core asks only itself, so it can say why it has no answer while it installs a snapshot.
        if matches!(self.cluster, ClusterHandle::Core(_)) {
            self.read_clients(|_| ())?;
        }
        let response = self
            .cluster
            .first_core(|core| self.cluster.call(core, request.clone()));
        response.await.ok_or_else(problems::no_core)
    }

    /// Runs `query` on a state that includes everything committed before the call. Needs a core.
    pub(super) async fn read<T>(
        &self,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<T, Problem> {
        let core = self.core()?.core().ok_or_else(problems::not_in_cluster)?;
        match core.read(query).await {
            Ok(read) => Ok(read.value),
            Err(error) => Err(problems::from_query_error(&QueryError::Read(error))),
        }
    }

    /// Whether this node is a core that can read with a quorum.
    pub(crate) async fn has_quorum(&self) -> bool {
        self.read(|_| ()).await.is_ok()
    }

    pub(super) async fn read_with<T>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<T, Problem> {
        if consistency == Consistency::Linearizable {
            return self.read(query).await;
        }
        let core = self.core()?.core().ok_or_else(problems::not_in_cluster)?;
        Ok(core.read_stale(query).value)
    }

    /// A stale read that may ask about clients. Needs a core.
    pub(super) fn read_clients<T>(
        &self,
        query: impl FnOnce(&ClusterState) -> T,
    ) -> Result<T, Problem> {
        let core = self.core()?.core().ok_or_else(problems::not_in_cluster)?;
        match core.read_complete(query) {
            Ok(read) => Ok(read.value),
            Err(error) => Err(problems::from_query_error(&QueryError::Read(error))),
        }
    }

    /// Describes a change for the audit log. `action` is like `user.add`.
    pub(super) fn audit_record(
        &self,
        caller: &Caller,
        action: &str,
        target: String,
    ) -> AuditRecord {
        let this_node = || self.config.node.name.to_string();
        AuditRecord {
            actor: caller.identity.actor.clone(),
            address: caller.address,
            node: caller.via.clone().unwrap_or_else(this_node),
            action: action.to_owned(),
            target: self.readable_target(caller, target),
        }
    }

    /// Makes the target of an audit entry name its tenant, if it has one.
    fn readable_target(&self, caller: &Caller, target: String) -> String {
        let readable = self.view(|view| {
            let tenants = view.policy().tenants();
            let target = tenants.with_full_names(&unescape_prefixes(&target));
            let prefix = tenants.full_name(&caller.tenant.qualify(""));
            if target.contains(&prefix) {
                return target;
            }
            prefix + &target
        });
        readable.unwrap_or(target)
    }

    /// Fails if the caller's key has ended since its request was admitted. A handler can wait for
    /// long, and a caller can prolong that with other requests.
    pub(super) fn check_caller(&self, caller: &Caller) -> Result<(), Problem> {
        let Some(key) = caller.key else {
            return Ok(());
        };
        let now = self.cluster.clock().now();
        self.view(|view| check_still_valid(key, view, now))?
    }

    /// Commits `command` together with its audit entry, and waits until this node has applied it.
    /// A rejected command leaves no entry. Needs a core.
    pub(super) async fn commit(
        &self,
        caller: &Caller,
        action: &str,
        target: String,
        command: Command,
    ) -> Result<(Revision, Reply), Problem> {
        self.core()?;
        self.check_caller(caller)?;
        let record = self.audit_record(caller, action, target);
        // A viewer's logins and logouts are only logged: repeating them would flush the audit log.
        let is_audited = caller.identity.role == AdminRole::Admin;
        let commands = command.audited(is_audited.then(|| record.clone()));
        let outcome = self.propose(commands).await?;
        let reply = outcome.replies.into_iter().next().unwrap_or(Reply::Done);
        let reply = reply.into_result();
        let reply = reply.map_err(|rejection| problems::from_rejection(&rejection))?;
        log_change(&record);
        Ok((outcome.revision, reply))
    }

    /// Commits `commands` without an audit entry, and waits until this node has applied them.
    pub(super) async fn propose(&self, commands: Vec<Command>) -> Result<Committed, Problem> {
        let outcome = timeout(PROPOSE_TIMEOUT, self.cluster.propose(commands)).await;
        outcome
            .map_err(|_| try_again("request timed out; it may still take effect"))?
            .map_err(from_failed_proposal)
    }

    /// Commits a change to keys or operators, and waits until every node with a lease has applied
    /// it. The other nodes do not trust their view; see `gateway`.
    pub(super) async fn change_credentials(
        &self,
        caller: &Caller,
        action: &'static str,
        target: String,
        command: AdminCommand,
    ) -> Result<(), Problem> {
        let command = Command::Admin(Box::new(command));
        let (revision, _) = self.commit(caller, action, target, command).await?;
        confirm(self, revision).await.map(drop)
    }

    /// Audits an operation on this node. A replicant asks a core to write the entry.
    pub(super) async fn audit_own(&self, caller: &Caller, action: NodeAction) {
        self.audit(caller, action.name(), self.config.node.name.to_string())
            .await;
        let query = Query::Audit {
            action,
            actor: caller.identity.actor.clone(),
            address: caller.address,
        };
        self.audit_through_core(action.name(), &query).await;
    }

    /// Audits messages that were published over HTTP. A replicant asks a core to write the entry.
    pub(super) async fn audit_publish(&self, caller: &Caller, target: String) {
        let target = self.readable_target(caller, target);
        self.audit(caller, PUBLISH_ACTION, target.clone()).await;
        let query = Query::AuditPublish {
            actor: caller.identity.actor.clone(),
            address: caller.address,
            target,
        };
        self.audit_through_core(PUBLISH_ACTION, &query).await;
    }

    /// Sends `query`, which asks for an audit entry, if this node is a replicant.
    async fn audit_through_core(&self, action: &'static str, query: &Query) {
        if matches!(self.cluster, ClusterHandle::Core(_)) {
            return;
        }
        let Some(core) = self.cluster.cores().first().copied() else {
            return;
        };
        if let Err(error) = self.members.ask_once::<()>(core, query, AUDIT_WAIT).await {
            tracing::warn!(action, %error, "audit entry may not have been committed");
        }
    }

    /// Audits a change that is not a single command, after it has happened. It is only logged if
    /// this node is a replicant or cannot commit.
    pub(super) async fn audit(&self, caller: &Caller, action: &'static str, target: String) {
        let record = self.audit_record(caller, action, target);
        log_change(&record);
        let Some(core) = self.core().ok().and_then(CoreNode::core) else {
            return;
        };
        let command = Command::Audit {
            record: Box::new(record),
            describes_previous: false,
        };
        // Detached, so that it outlasts the request; the timeout bounds it.
        let task = tokio::spawn(async move {
            if let Err(error) = core.propose_with_timeout(command, PROPOSE_TIMEOUT).await {
                tracing::warn!(action, %error, "audit entry may not have been committed");
            }
        });
        let _ = timeout(AUDIT_WAIT, task).await;
    }
}

pub(super) fn log_change(record: &AuditRecord) {
    tracing::info!(
        action = record.action.as_str(),
        object = ?record.target,
        actor = ?record.actor,
        address = ?record.address,
        "admin change"
    );
}
