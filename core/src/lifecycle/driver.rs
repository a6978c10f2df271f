//! Owns the current incarnation: starts and stops it, and reacts when the cluster ends it.
//!
//! If its lease expired, the node rejoins with the next incarnation. If a store is damaged, or the
//! cluster already knows a later incarnation, the node stops taking part and requests a repair.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use quinn::AsyncUdpSocket;
use quorate_model::state::view::ClusterView;
use quorate_sync::ShardedLock;
use quorate_transport::{Serve, TaskGroup, Transport};
use tokio::sync::{Mutex, MutexGuard, Notify, oneshot, watch};
use tokio::time::Instant;

use crate::lifecycle::active_member::{ActiveMember, SHUTDOWN_TIMEOUT};
use crate::lifecycle::registration::IncarnationStatus;
use crate::lifecycle::shard_host::Damage;
use crate::lifecycle::tenure::Tenures;
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::{Membership, MembershipState};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, FaultPoint};
use crate::local::stores::Stores;
use crate::membership::founding::founding_membership;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{MembershipOperation, OperationStatus};
use crate::raft::supervisor::CoreFailure;
use crate::runtime::new_task_group;
use crate::state::core::Core;

/// How long to wait for the previous transport to release its socket. QUIC holds it for a few round
/// trips after closing, and a partition or pause can inflate the round trip to seconds.
const REBIND_TIMEOUT: Duration = Duration::from_secs(60);
const REBIND_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A process repairs itself once. Further damage stops it, so that a disk that keeps corrupting
/// data is not refilled from the other cores in a tight loop.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Repair {
    NotNeeded,
    Requested { reason: String },
    Done,
}

pub(crate) struct Lifecycle {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    operation: OperationStatus,
    stores: Arc<Stores>,
    /// The current incarnation; `None` while the node is not in a cluster.
    active_member: watch::Sender<Option<Arc<ActiveMember>>>,
    /// The core of `active_member`, which reactors reach here without writing to shared memory.
    core: ShardedLock<Option<Core>>,
    /// Uses the node's socket while the node is looking for a cluster.
    bootstrap_transport: Mutex<Option<Transport>>,
    membership_lock: Mutex<()>,
    tenures: Tenures,
    /// Notified when the cluster has marked the current incarnation down.
    lease_expired: Notify,
    repair: watch::Sender<Repair>,
    /// Whether an earlier transport may still hold the port.
    has_bound_before: AtomicBool,
    tasks: TaskGroup,
}

impl Lifecycle {
    pub(crate) fn new(
        context: Arc<NodeContext>,
        identity: Arc<IdentityStore>,
        operation: OperationStatus,
    ) -> Self {
        Self {
            stores: Arc::new(Stores::new(Arc::clone(&context.platform))),
            context,
            identity,
            operation,
            active_member: watch::Sender::new(None),
            core: ShardedLock::default(),
            bootstrap_transport: Mutex::default(),
            membership_lock: Mutex::default(),
            tenures: Tenures::default(),
            lease_expired: Notify::new(),
            repair: watch::Sender::new(Repair::NotNeeded),
            has_bound_before: AtomicBool::new(false),
            tasks: new_task_group(),
        }
    }

    pub(crate) fn active_member(&self) -> Option<Arc<ActiveMember>> {
        self.active_member.borrow().clone()
    }

    pub(crate) fn view(&self, read: impl FnOnce(&ClusterView)) {
        if let Some(core) = &*self.core.read() {
            core.read_local(|state| read(state.view()));
        }
    }

    fn replace_active_member(
        &self,
        active: Option<Arc<ActiveMember>>,
    ) -> Option<Arc<ActiveMember>> {
        let mut core = self.core.write();
        *core = active.as_ref().map(|active| active.core().clone());
        self.active_member.send_replace(active)
    }

    /// The tasks that outlive an incarnation. The group stops when the node begins to shut down.
    pub(crate) const fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    pub(crate) const fn tenures(&self) -> &Tenures {
        &self.tenures
    }

    /// Serialises changes of the membership state: init, join, leave, rejoin and shutdown.
    pub(crate) async fn lock_membership(&self) -> MutexGuard<'_, ()> {
        self.membership_lock.lock().await
    }

    /// Runs `operation` in its own task, so that a cancelled caller cannot leave a membership
    /// change half done. Returns `None` if the node stops first.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        operation: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.tasks.spawn(async move {
            let _ = sender.send(operation.await);
        });
        receiver.await.ok()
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
        let mut start = Box::pin(self.start_incarnation_unboxed());
        // The caller may be the admin API, whose threads must not get Raft's tasks and sockets.
        Box::pin(std::future::poll_fn(move |cx| {
            let _entered = self.tasks.threads().enter();
            start.as_mut().poll(cx)
        }))
    }

    async fn start_incarnation_unboxed(self: &Arc<Self>) -> Result<Arc<ActiveMember>, NodeError> {
        let identity = self.identity.get();
        let not_in_cluster = || NodeError::Failed(String::from("the node is not in a cluster"));
        let membership = identity.membership().ok_or_else(not_in_cluster)?;
        let cluster = membership.cluster;
        self.tenures.end_unless_in(cluster).await;
        self.stop_bootstrap_server().await;
        let socket = self.bind().await?;
        let start = ActiveMember::start(
            &self.context,
            &self.identity,
            &self.stores,
            &self.operation,
            membership,
            identity.incarnation,
            socket,
        );
        let active = start.await?;
        self.replace_active_member(Some(Arc::clone(&active)));
        self.tenures.begin(cluster);
        // `supervise` may stop the incarnation, so it cannot be one of the incarnation's tasks.
        self.tasks
            .spawn_graceful(Arc::clone(self).supervise(Arc::clone(&active)));
        Ok(active)
    }

    /// Starts the current incarnation, or requests a repair if its store is damaged.
    pub(crate) async fn start_or_repair(self: &Arc<Self>) -> Result<(), NodeError> {
        let reason = match self.identity.get().damage {
            Some(reason) => reason,
            None => match self.start_incarnation().await {
                Err(error) if error.is_damage() => error.to_string(),
                result => return result.map(drop),
            },
        };
        self.check_repairable(&reason)?;
        self.repair.send_replace(Repair::Requested { reason });
        Ok(())
    }

    fn check_repairable(&self, reason: &str) -> Result<(), NodeError> {
        let membership = self.identity.membership();
        if membership.is_none_or(|membership| membership.peers.is_empty()) {
            let reason = reason.to_owned();
            return Err(NodeError::Unrepairable { reason });
        }
        if *self.repair.borrow() == Repair::Done {
            return Err(NodeError::Failed(format!(
                "{reason}; this core was already rebuilt since it started, so check its disk \
                 before starting it again"
            )));
        }
        Ok(())
    }

    /// Whether this core has stopped taking part in its cluster and waits to be admitted again.
    pub(crate) fn awaits_repair(&self) -> bool {
        matches!(*self.repair.borrow(), Repair::Requested { .. })
    }

    /// Waits until a repair is requested, and returns the reason.
    pub(crate) async fn repair_requested(&self) -> String {
        let mut repair = self.repair.subscribe();
        loop {
            if let Repair::Requested { reason } = &*repair.borrow_and_update() {
                return reason.clone();
            }
            // This cannot fail, because `self` holds the sender.
            let _ = repair.changed().await;
        }
    }

    /// Stops the current incarnation and the bootstrap server, if they are running.
    pub(crate) async fn stop_incarnation(&self) {
        self.stop_bootstrap_server().await;
        if let Some(active) = self.replace_active_member(None) {
            active.shutdown().await;
        }
    }

    /// Serves probes with `handler` if this node is bootstrapping and does not serve them yet. Once
    /// the node is in a cluster, the admission service responds to probes instead.
    pub(crate) async fn start_bootstrap_server(
        &self,
        handler: Arc<dyn Serve>,
    ) -> Result<(), NodeError> {
        let _membership_guard = self.lock_membership().await;
        if self.bootstrap_transport.lock().await.is_some() || self.tasks.is_stopping() {
            return Ok(());
        }
        let context = &self.context;
        let identity = self.identity.get();
        let MembershipState::Bootstrapping(candidacy) = &identity.state else {
            return Ok(());
        };
        // Probing cores check only the roles in a certificate, so a throwaway cluster will do.
        let placeholder =
            founding_membership(context, candidacy.node, context.new_cluster_id(), 0)?;
        let socket = self.bind().await?;
        let directory = Arc::default();
        let transport = context.start_transport(
            &placeholder,
            identity.incarnation,
            socket,
            directory,
            handler,
        )?;
        *self.bootstrap_transport.lock().await = Some(transport);
        Ok(())
    }

    async fn stop_bootstrap_server(&self) {
        let transport = self.bootstrap_transport.lock().await.take();
        if let Some(transport) = transport {
            transport.shutdown(SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Binds the transport socket. After the first time, retries until the previous transport has
    /// released the port.
    async fn bind(&self) -> Result<Arc<dyn AsyncUdpSocket>, NodeError> {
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

    pub(crate) async fn discard_old_stores(&self) -> Result<(), DiskError> {
        self.stores
            .discard_former_stores(&self.identity.get())
            .await
    }

    /// Takes on the identity that a join has granted and restarts as a member. The single identity
    /// write is the commit point of the join.
    pub(crate) async fn switch_identity(
        self: &Arc<Self>,
        membership: Membership,
    ) -> Result<(), NodeError> {
        self.stores.create_store(membership.node).await?;
        self.context.fault_point(FaultPoint::JoinStoreCreated);
        let update = self.identity.update(|identity| {
            identity.pending_join = None;
            identity.damage = None;
            identity.state = MembershipState::InCluster(membership);
        });
        update.await?;
        if self.awaits_repair() {
            self.repair.send_replace(Repair::Done);
        }
        self.context.fault_point(FaultPoint::JoinSwitched);
        self.discard_old_stores().await?;
        self.start_incarnation().await?;
        Ok(())
    }

    /// Reacts when an incarnation ends unexpectedly: on a Raft failure, a damaged store, lease
    /// expiry, removal, or when a later incarnation supersedes it.
    async fn supervise(self: Arc<Self>, active: Arc<ActiveMember>) {
        let mut status = active.watch_status();
        let mut active_rx = self.active_member.subscribe();
        let damage = loop {
            tokio::select! {
                biased;
                // This incarnation has been stopped or replaced deliberately.
                result = active_rx.wait_for(|current| !is_same(current.as_ref(), &active)) => {
                    drop(result);
                    return;
                }
                failure = active.core().failed() => match failure {
                    CoreFailure::Damaged(reason) => break Damage::latent(reason),
                    failure => return self.context.fail(failure),
                },
                damage = active.shard_damage() => break damage,
                result = status.changed() => if result.is_err() { return },
            }
            let new_status = status.borrow_and_update().clone();
            match new_status {
                IncarnationStatus::Unregistered | IncarnationStatus::Up => {}
                IncarnationStatus::LeaseExpired => return self.lease_expired.notify_one(),
                IncarnationStatus::Removed => return self.handle_removal(&active).await,
                IncarnationStatus::Superseded { detail } => {
                    break Damage::latent(format!(
                        "the cluster knows a later incarnation of this node, so its data \
                         directory was copied or restored from a backup ({detail})"
                    ));
                }
            }
        };
        if let Err(error) = self.handle_damage(&active, damage).await {
            self.context.fail(error);
        }
    }

    /// Persists that the cluster has removed this node, stops the incarnation and deletes its
    /// stores.
    pub(crate) async fn handle_removal(&self, active: &Arc<ActiveMember>) {
        let _membership_guard = self.lock_membership().await;
        // Both `supervise` and a running leave may report the same removal; handle it once.
        if !is_same(self.active_member().as_ref(), active) {
            return;
        }
        let is_leaving = |operation: MembershipOperation| !operation.step.is_joining();
        if self.operation.get().is_some_and(is_leaving) {
            tracing::info!("left the cluster");
        } else {
            tracing::warn!(
                "this node was removed from the cluster; stopping service and deleting its Raft data"
            );
        }
        let update = self.identity.update(|identity| {
            if let MembershipState::InCluster(membership) = &identity.state {
                let cluster = membership.cluster_name.clone();
                identity.state = MembershipState::Removed {
                    cluster,
                    claimed_cluster: None,
                };
            }
        });
        if let Err(error) = update.await {
            return self.context.fail(error);
        }
        self.stop_incarnation().await;
        self.tenures.end().await;
        self.operation.abort_join(JoinError::Removed);
        if let Err(error) = self.discard_old_stores().await {
            self.context.fail(error);
        }
    }

    /// Stops the incarnation and requests a repair. Fails instead if the core has no peers, or if
    /// this process has already repaired it.
    async fn handle_damage(
        &self,
        active: &Arc<ActiveMember>,
        Damage { reason, is_latent }: Damage,
    ) -> Result<(), NodeError> {
        // Record latent damage, which reopening the store might not reveal, so that a restart does
        // not use the store. A core without peers cannot be repaired, so the record would keep it
        // from ever starting, although most of its data may be intact.
        let update = self.identity.update(|identity| {
            let has_peers = identity.membership().is_some_and(|membership| {
                membership.node == active.node() && !membership.peers.is_empty()
            });
            if is_latent && has_peers {
                identity.damage = Some(reason.clone());
            }
        });
        update.await?;
        let _membership_guard = self.lock_membership().await;
        if !is_same(self.active_member().as_ref(), active) {
            return Ok(());
        }
        self.check_repairable(&reason)?;
        active.transfer_leadership().await;
        active.report_down().await;
        self.stop_incarnation().await;
        self.repair.send_replace(Repair::Requested { reason });
        Ok(())
    }

    pub(crate) async fn rejoin_on_lease_expiry(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                () = self.lease_expired.notified() => {}
            }
            if let Err(error) = self.rejoin().await {
                self.context.fail(error);
            }
        }
    }

    /// Restarts as the next incarnation, as a process restart would. The cluster has marked this
    /// node down and discarded its client registrations.
    async fn rejoin(self: &Arc<Self>) -> Result<(), NodeError> {
        let _membership_guard = self.lock_membership().await;
        // The incarnation may have been stopped or replaced while this task waited for the lock.
        let status = self.active_member().map(|active| active.status());
        if status != Some(IncarnationStatus::LeaseExpired) || self.tasks.is_stopping() {
            return Ok(());
        }
        let old_incarnation = self.identity.get().incarnation;
        tracing::warn!(
            %old_incarnation, new_incarnation = %old_incarnation.next(),
            "lease expired; rejoining with a new incarnation"
        );
        self.start_next_incarnation().await
    }

    /// Replaces the running incarnation. The caller must hold the membership lock.
    pub(crate) async fn start_next_incarnation(self: &Arc<Self>) -> Result<(), NodeError> {
        self.stop_incarnation().await;
        let update = self
            .identity
            .update(|identity| identity.incarnation = identity.incarnation.next());
        update.await?;
        self.start_or_repair().await
    }

    /// Stops the node, and waits for its tasks and disk writes to finish.
    pub(crate) async fn shutdown(&self) {
        self.tasks.cancel();
        {
            let _membership_guard = self.lock_membership().await;
            if let Some(active) = self.active_member() {
                active.report_down().await;
                active.transfer_leadership().await;
            }
            self.stop_incarnation().await;
        }
        self.tasks.stop().await;
        self.identity.flush().await;
    }
}

fn is_same(current: Option<&Arc<ActiveMember>>, active: &Arc<ActiveMember>) -> bool {
    current.is_some_and(|current| Arc::ptr_eq(current, active))
}
