//! `CoreNode`, the top-level handle of a core (a node that takes part in Raft). It forms, joins and
//! leaves clusters, and resumes from its persisted identity after a restart.
//!
//! ```text
//! Fresh ── form ──> InCluster (Forming -> Member) ── join ──> InCluster (Joining -> Member)
//!                    └── leave or removal ──> Removed ── join or init ──> InCluster ...
//! ```
//!
//! With discovery, fresh cores first *bootstrap*: they find each other, and each promises one
//! *founder* to form a cluster with it. Meanwhile, a *bootstrap server* answers the other cores.
//!
//! In a cluster, the node runs one `ActiveMember` per *incarnation*. A new incarnation begins at
//! each restart and after the node's lease to serve clients has expired. Besides the Raft group of
//! the cluster state, an incarnation runs one group for each *shard* of the *message log*, which
//! stores messages for persistent sessions.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::LogLayout;
use quorate_model::timing::Timing;
use quorate_raft_store::Engine;
use quorate_transport::{
    CookieKey, Credentials, Environment, ForwardHandler, RefusalLog, Transport, TransportConfig,
};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::bootstrap::bootstrapper::{self, BootstrapStatus};
use crate::bootstrap::init;
use crate::bootstrap::mode::BootstrapMode;
use crate::bootstrap::startup::{new_node_id, prepare_identity, single_node_membership};
use crate::config::CoreConfig;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{MembershipOperation, OperationStep};
use crate::membership::{certificates, join, promotion};
use crate::message_log::shards;
use crate::node::active_member::{ActiveMember, SyncGeneration};
use crate::node::error::NodeError;
use crate::node::identity::{Candidacy, MemberStage, Membership, MembershipState, NodeIdentity};
use crate::node::incarnation::IncarnationStatus;
use crate::node::leader_logging;
use crate::node::platform::Platform;
use crate::state::clock::WallClock;
use crate::state::core::Core;
use crate::state::observer::ApplyObserver;

/// How long to wait for the previous transport to release its socket. QUIC holds it for a few round
/// trips after closing, and a partition or pause can inflate the round trip to seconds.
const REBIND_TIMEOUT: Duration = Duration::from_secs(60);
const REBIND_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A core's startup configuration, shared by all its incarnations.
pub struct NodeSettings {
    pub name: NodeName,
    pub roles: Roles,
    /// The name to give the cluster if this node forms one.
    pub cluster_name: ClusterName,
    /// The addresses at which other nodes reach this one.
    pub advertise: Vec<String>,
    pub version: String,
    /// Key derived from the shared secret that admits nodes without a join token.
    pub cookie: Option<CookieKey>,
    /// Credentials from an external CA, used instead of those from the cluster's own CA.
    pub pki: Option<Credentials>,
    pub bootstrap_mode: BootstrapMode,
    /// Number of message log shards; used only if this node forms the cluster.
    pub shards: u8,
    pub timing: Timing,
    pub transport: TransportConfig,
    pub environment: Environment,
    /// Handles MQTT messages forwarded between brokers.
    pub forward_handler: Arc<dyn ForwardHandler>,
    /// Returns the number of connected MQTT clients, or `None` if this node has no broker.
    pub client_count: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    /// Adjusts the default `CoreConfig` before each incarnation starts.
    pub adjust_config: Box<dyn Fn(CoreConfig) -> CoreConfig + Send + Sync>,
}

/// Settings and dependencies that outlive an incarnation. Unlike `NodeInner`, this gives no access
/// to the node's identity or its current incarnation.
pub(crate) struct NodeContext {
    pub(crate) settings: NodeSettings,
    /// The disk, sockets and randomness, which the simulator replaces.
    pub(crate) platform: Arc<dyn Platform>,
    pub(crate) clock: Arc<dyn WallClock>,
    /// Notified of each Raft entry that is applied to the cluster state.
    pub(crate) observer: Arc<dyn ApplyObserver>,
    /// Counts and logs the connections and requests that this node has refused.
    pub(crate) refusals: Arc<RefusalLog>,
    /// Set while a join is pending. The node is about to abandon its own cluster, so it admits no
    /// other nodes.
    pub(crate) is_joining: AtomicBool,
    /// The store created for a new node ID during a join, held open until that ID is in use.
    pub(crate) prepared_store: Mutex<Option<(NodeId, Arc<dyn Engine>)>>,
}

/// A cloneable handle to a running core. Stop it with [`CoreNode::shutdown`].
pub struct CoreNode {
    pub(crate) inner: Arc<NodeInner>,
}

/// The state shared by all clones of a `CoreNode` and by its tasks.
pub(crate) struct NodeInner {
    pub(crate) context: Arc<NodeContext>,
    /// A copy of what the node has persisted about itself, including its membership state.
    identity: Mutex<NodeIdentity>,
    /// The current incarnation; `None` while the node is not in a cluster.
    active_member: watch::Sender<Option<Arc<ActiveMember>>>,
    /// The running or most recent join or leave.
    pub(crate) operation: watch::Sender<Option<MembershipOperation>>,
    /// Serialises changes of the membership state: init, join, leave, rejoin and shutdown.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    /// Serialises writes of the identity.
    pub(crate) identity_write_lock: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the join task when its options have changed or it was cancelled.
    pub(crate) join_updated: Notify,
    /// Notified when the cluster has marked the current incarnation down.
    pub(crate) lease_expired: Notify,
    /// The bootstrap server's transport, which runs while the node is looking for a cluster.
    pub(crate) bootstrap_transport: tokio::sync::Mutex<Option<Transport>>,
    pub(crate) bootstrap_status: watch::Sender<BootstrapStatus>,
    /// The first fatal error, if any.
    failure: watch::Sender<Option<String>>,
    pub(crate) is_stopping: watch::Sender<bool>,
    /// Whether the transport socket has been bound before, in which case an earlier transport may
    /// still hold the port.
    has_bound_before: AtomicBool,
    /// Tasks that outlive an incarnation.
    pub(crate) tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
}

/// A node's membership state as shown to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// Not in a cluster yet.
    Idle,
    Joining,
    Member,
    Leaving,
    /// The node has left its cluster or was forcibly removed.
    Removed,
}

impl CoreNode {
    /// Starts the node from its stored identity, or with a new one on the first start.
    pub async fn start(
        settings: NodeSettings,
        platform: Arc<dyn Platform>,
        clock: Arc<dyn WallClock>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Self, NodeError> {
        let context = Arc::new(NodeContext {
            settings,
            platform,
            clock,
            observer,
            refusals: Arc::default(),
            is_joining: AtomicBool::new(false),
            prepared_store: Mutex::default(),
        });
        let identity = prepare_identity(&context)?;
        context
            .is_joining
            .store(identity.pending_join.is_some(), Relaxed);
        let inner = Arc::new(NodeInner {
            context,
            identity: Mutex::new(identity),
            active_member: watch::Sender::new(None),
            operation: watch::Sender::new(None),
            membership_lock: tokio::sync::Mutex::default(),
            identity_write_lock: Arc::default(),
            join_updated: Notify::new(),
            lease_expired: Notify::new(),
            bootstrap_transport: tokio::sync::Mutex::default(),
            bootstrap_status: watch::Sender::default(),
            failure: watch::Sender::new(None),
            is_stopping: watch::Sender::new(false),
            has_bound_before: AtomicBool::new(false),
            tasks: Mutex::default(),
        });
        let node = Self { inner };
        node.resume().await?;
        node.inner
            .spawn(Arc::clone(&node.inner).rejoin_on_lease_expiry());
        Ok(node)
    }

    /// Resumes from the persisted identity: runs as a member, bootstraps or continues a pending
    /// join.
    async fn resume(&self) -> Result<(), NodeError> {
        let identity = self.inner.identity();
        // Delete any stores left over from the node's earlier IDs.
        self.inner.context.discard_stores(&identity).await?;
        let next = self.initial_state(&identity.state)?;
        if let Some(next) = next {
            self.inner
                .update_identity(|identity| identity.state = next)
                .await?;
        }
        if self.inner.identity().membership().is_some() {
            self.inner.start_incarnation().await?;
        }
        if let Some(discovery) = self.inner.context.settings.bootstrap_mode.discovery() {
            self.inner.start_bootstrap_server().await?;
            let inner = Arc::clone(&self.inner);
            self.inner
                .spawn(bootstrapper::run(inner, Arc::clone(discovery)));
        }
        if let Some(pending) = identity.pending_join {
            let inner = Arc::clone(&self.inner);
            self.inner.spawn(join::run(inner, pending.node));
        }
        Ok(())
    }

    /// The state that the bootstrap mode prescribes for a node that has never been in a cluster.
    /// `None` means no change.
    fn initial_state(&self, state: &MembershipState) -> Result<Option<MembershipState>, NodeError> {
        let context = &self.inner.context;
        Ok(match (state, &context.settings.bootstrap_mode) {
            (MembershipState::Fresh, BootstrapMode::Discovery(_)) => {
                Some(MembershipState::Bootstrapping(Candidacy {
                    node: new_node_id(context),
                    // A fresh node may help to form a cluster. It has not yet made a promise, or
                    // registered (*claimed*) a cluster with the discovery backend, such as etcd.
                    is_join_only: false,
                    promise: None,
                    may_have_claimed: false,
                }))
            }
            (
                MembershipState::Fresh | MembershipState::Bootstrapping(_),
                BootstrapMode::SingleNode,
            ) => {
                // An earlier run promised another core to help form its cluster. Breaking that
                // promise could result in two clusters.
                if let Some(founder) = state.promised_founder() {
                    let founder = founder.clone();
                    return Err(NodeError::AlreadyPromised { founder });
                }
                Some(MembershipState::InCluster(single_node_membership(
                    context, state,
                )?))
            }
            _ => None,
        })
    }

    /// The handle to the replicated cluster state, or `None` while the node is not in a cluster.
    pub fn core(&self) -> Option<Core> {
        self.inner.active_member().map(|active| active.core.clone())
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.context.settings.timing
    }

    pub fn identity(&self) -> NodeIdentity {
        self.inner.identity()
    }

    pub fn phase(&self) -> Phase {
        let identity = self.inner.identity();
        let is_leaving = matches!(
            *self.inner.operation.borrow(),
            Some(MembershipOperation {
                step: OperationStep::TransferringLeadership | OperationStep::Leaving,
                outcome: None,
                ..
            })
        );
        match identity.state {
            MembershipState::InCluster(_) if is_leaving || self.inner.is_retiring() => {
                Phase::Leaving
            }
            MembershipState::InCluster(Membership {
                stage: MemberStage::Joining,
                ..
            }) => Phase::Joining,
            _ if identity.pending_join.is_some() => Phase::Joining,
            MembershipState::InCluster(_) => Phase::Member,
            MembershipState::Fresh | MembershipState::Bootstrapping(_) => Phase::Idle,
            MembershipState::Removed { .. } => Phase::Removed,
        }
    }

    /// Watches the running or most recent join or leave.
    pub fn watch_operation(&self) -> watch::Receiver<Option<MembershipOperation>> {
        self.inner.operation.subscribe()
    }

    /// Whether the cluster has registered the current incarnation as up.
    pub fn is_up(&self) -> bool {
        let active = self.inner.active_member();
        active.is_some_and(|active| *active.status.borrow() == IncarnationStatus::Up)
    }

    /// Whether this core has opened its message log shards, which can take a while after a restart.
    /// Until then it cannot vote in them.
    pub fn is_message_log_open(&self) -> bool {
        let is_open = |active: Arc<ActiveMember>| {
            let layout = active
                .core
                .read_stale(|state| LogLayout::from_view(state.view()));
            // The layout says how the message log is sharded. Without one, there is no log to open.
            layout.value.is_none() || active.shards.are_open()
        };
        self.inner.active_member().is_some_and(is_open)
    }

    /// When this node's lease to serve clients expires; `None` before its first lease.
    pub fn lease_deadline(&self) -> Option<Instant> {
        *self.inner.active_member()?.lease_deadline.borrow()
    }

    /// A value that changes whenever the broker must register its clients with the cluster again.
    pub fn sync_generation(&self) -> Option<SyncGeneration> {
        self.inner
            .active_member()
            .map(|active| active.sync_generation())
    }

    /// Waits until every node that serves clients has applied `revision` (a Raft log index), or
    /// this incarnation stops.
    pub async fn wait_applied_by_all(&self, revision: Revision) {
        let Some(active) = self.inner.active_member() else {
            return;
        };
        // The highest revision that all of those nodes have applied.
        let mut watermark = active.watermark.clone();
        // A closed channel means that the incarnation has stopped.
        let _ = watermark.wait_for(|watermark| *watermark >= revision).await;
    }

    /// Number of connections and requests from other nodes that were refused.
    pub fn refusal_count(&self) -> u64 {
        self.inner.context.refusals.count()
    }

    /// Waits for a fatal error and returns its message. Stays pending while the node is healthy.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            if failure.changed().await.is_err() {
                return String::from("the node has shut down");
            }
        }
    }

    /// Stops the node without leaving the cluster, and waits for its tasks and disk writes to
    /// finish.
    pub async fn shutdown(&self) {
        self.inner.is_stopping.send_replace(true);
        {
            let _membership_guard = self.inner.membership_lock.lock().await;
            if let Some(active) = self.inner.active_member() {
                // Marks this node down, so that the others need not wait for its lease to expire.
                active.report_down().await;
            }
            self.inner.stop_incarnation().await;
        }
        let tasks = std::mem::take(&mut *self.inner.lock_tasks());
        for task in tasks {
            // A task reports its own failure.
            let _ = task.await;
        }
        // Wait for any write of the identity that is still in progress.
        let _write_guard = self.inner.identity_write_lock.lock().await;
    }
}

impl NodeInner {
    pub(crate) fn identity(&self) -> NodeIdentity {
        self.lock_identity().clone()
    }

    /// Whether the cluster has committed to removing this node.
    fn is_retiring(&self) -> bool {
        self.active_member().is_some_and(|active| {
            let member = active
                .core
                .read_stale(|state| state.view().member(active.node).cloned());
            member.value.is_some_and(|member| member.retiring)
        })
    }

    pub(crate) fn active_member(&self) -> Option<Arc<ActiveMember>> {
        self.active_member.borrow().clone()
    }

    /// Starts the Raft groups, transport and background tasks of the current incarnation.
    ///
    /// The future is boxed because an unboxed one is compiled in the crate that polls it, together
    /// with every task that it spawns. openraft would then be compiled as part of the `node` crate,
    /// which the `release` profile does not optimise.
    #[inline(never)]
    pub(crate) fn start_incarnation(
        self: &Arc<Self>,
    ) -> BoxFuture<'_, Result<Arc<ActiveMember>, NodeError>> {
        Box::pin(self.start_incarnation_unboxed())
    }

    async fn start_incarnation_unboxed(self: &Arc<Self>) -> Result<Arc<ActiveMember>, NodeError> {
        let identity = self.identity();
        let Some(membership) = identity.membership() else {
            return Err(NodeError::Failed(String::from(
                "the node is not in a cluster",
            )));
        };
        self.stop_bootstrap_server().await;
        let socket = self.bind().await?;
        let active =
            ActiveMember::start(&self.context, membership, identity.incarnation, socket).await?;
        self.active_member.send_replace(Some(Arc::clone(&active)));
        // A founder has yet to commit the cluster's initial state, including its CA key.
        if let MemberStage::Forming(ca_key) = &membership.stage {
            let init_task = init::run(
                Arc::clone(self),
                Arc::clone(&active),
                membership.clone(),
                ca_key.clone(),
            );
            active.spawn(init_task).await;
        }
        // A joining core has yet to be promoted to Raft voter.
        if membership.stage == MemberStage::Joining {
            active
                .spawn(promotion::run(Arc::clone(self), Arc::clone(&active)))
                .await;
        }
        let shards_task = shards::run(Arc::clone(self), Arc::clone(&active));
        active.spawn(shards_task).await;
        let (inner, active_clone) = (Arc::clone(self), Arc::clone(&active));
        // `supervise` may stop the incarnation, so it runs as a task of the node. Tasks started
        // with `active.spawn` end with the incarnation.
        self.spawn(async move { inner.supervise(active_clone).await });
        active.spawn(leader_logging::run(Arc::clone(&active))).await;
        let renewal_task = certificates::run(Arc::clone(self), Arc::clone(&active));
        active.spawn(renewal_task).await;
        // Keep the other cores' addresses on disk for the next start.
        let (inner, active_clone) = (Arc::clone(self), Arc::clone(&active));
        active
            .spawn(async move { inner.persist_peer_hints(active_clone).await })
            .await;
        Ok(active)
    }

    /// Binds the transport socket. After the first time, retries until the previous transport has
    /// released the port.
    pub(crate) async fn bind(&self) -> Result<Arc<dyn AsyncUdpSocket>, NodeError> {
        let deadline = Instant::now() + REBIND_TIMEOUT;
        let has_bound_before = self.has_bound_before.swap(true, Relaxed);
        loop {
            match self.context.platform.bind() {
                Err(error)
                    if has_bound_before
                        && error.kind() == io::ErrorKind::AddrInUse
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(REBIND_RETRY_DELAY).await;
                }
                result => return result.map_err(NodeError::Socket),
            }
        }
    }

    /// Stops the current incarnation and the bootstrap server, if they are running.
    pub(crate) async fn stop_incarnation(&self) {
        self.stop_bootstrap_server().await;
        if let Some(active) = self.active_member.send_replace(None) {
            active.shutdown().await;
        }
    }

    /// Records a fatal error, which `CoreNode::failed` returns so that its caller stops the node.
    /// Only the first error is kept.
    pub(crate) fn report_fatal_error(&self, reason: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(reason);
            }
            is_first
        });
    }

    /// Reacts when an incarnation ends unexpectedly: on a Raft failure, lease expiry, removal, or
    /// when a later incarnation supersedes it.
    async fn supervise(self: Arc<Self>, active: Arc<ActiveMember>) {
        let mut status = active.status.clone();
        let mut active_rx = self.active_member.subscribe();
        loop {
            tokio::select! {
                biased;
                // This incarnation has been stopped or replaced deliberately.
                result = active_rx.wait_for(|current| !current.as_ref().is_some_and(|other| Arc::ptr_eq(other, &active))) => {
                    drop(result);
                    return;
                }
                failure = active.core.failed() => {
                    return self.report_fatal_error(failure.to_string());
                }
                result = status.changed() => if result.is_err() { return },
            }
            let new_status = status.borrow_and_update().clone();
            match new_status {
                IncarnationStatus::Unregistered | IncarnationStatus::Up => {}
                IncarnationStatus::LeaseExpired => return self.lease_expired.notify_one(),
                IncarnationStatus::Removed => return self.handle_removal(&active).await,
                // The cluster knows a later incarnation, so this node's data is a stale copy. This
                // is fatal.
                IncarnationStatus::Superseded { detail } => {
                    return self.stop_as_superseded(&detail).await;
                }
            }
        }
    }

    /// Persists that the cluster has removed this node, stops the incarnation and deletes its
    /// stores.
    pub(crate) async fn handle_removal(self: &Arc<Self>, active: &Arc<ActiveMember>) {
        let _membership_guard = self.membership_lock.lock().await;
        // Both `supervise` and a running leave may report the same removal; handle it once.
        let is_current = self
            .active_member()
            .is_some_and(|current| Arc::ptr_eq(&current, active));
        if !is_current {
            return;
        }
        let is_leaving = |operation: &MembershipOperation| !operation.step.is_joining();
        if self.operation.borrow().as_ref().is_some_and(is_leaving) {
            tracing::info!("left the cluster");
        } else {
            tracing::warn!(
                "this node was removed from the cluster; stopping service and deleting its Raft data"
            );
        }
        if let Err(error) = self.persist_removal().await {
            return self.report_fatal_error(error.to_string());
        }
        self.stop_incarnation().await;
        // A join that is still running can no longer succeed.
        self.operation
            .send_if_modified(|operation| match operation {
                Some(operation) if operation.outcome.is_none() && operation.step.is_joining() => {
                    operation.outcome = Some(Err(JoinError::Removed.into()));
                    true
                }
                _ => false,
            });
        if let Err(error) = self.context.discard_stores(&self.identity()).await {
            self.report_fatal_error(error.to_string());
        }
    }

    pub(crate) fn set_identity(&self, identity: NodeIdentity) {
        *self.lock_identity() = identity;
    }

    fn lock_identity(&self) -> MutexGuard<'_, NodeIdentity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for CoreNode {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl fmt::Debug for CoreNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoreNode")
            .field("name", &self.inner.context.settings.name)
            .finish_non_exhaustive()
    }
}
