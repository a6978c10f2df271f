//! `CoreNode`, the top-level handle of a core. It creates the node's components, resumes from the
//! persisted identity, and passes each call to the component that serves it.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join, join_all};
use quorate_conf::SessionsConfig;
use quorate_model::access::UserName;
use quorate_model::admin::AuditRecord;
use quorate_model::cluster::event::Event;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::{Token, TokenRole};
use quorate_model::ids::{NodeId, ObjectId, Offset, Revision, TenantId, Timestamp, TokenId};
use quorate_model::limits::Resource;
use quorate_model::message_log::MessageBatch;
use quorate_model::message_log::objects::{ObjectTables, PendingAction};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, DiskState, NodeReport};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::report::SessionBacklog;
use quorate_model::state::view::ClusterView;
use quorate_model::timing::Timing;
use quorate_raft_store::types::LogId;
use quorate_transport::{ClusterClock, JoinToken, LogError, LogRole, MessageLog, Serve, Transport};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::api::queries::{ClusterReport, QueryError};
use crate::backup::create::{self, BackupStream};
use crate::backup::rebuild::Contents;
use crate::bootstrap::bootstrapper::{self, BootstrapStatus, Bootstrapper};
use crate::bootstrap::init::{self, InitError};
use crate::clock::TimeSource;
use crate::lifecycle::active_member::{ActiveMember, SyncGeneration};
use crate::lifecycle::driver::Lifecycle;
use crate::lifecycle::join::{JoinOptions, Joiner};
use crate::lifecycle::leave::{self, Leaver};
use crate::lifecycle::recovery::{self, Recovery, RecoveryError, RecoveryPlan};
use crate::lifecycle::registration::IncarnationStatus;
use crate::lifecycle::repair::Repairer;
use crate::lifecycle::tenure::Tenure;
use crate::local::context::{NodeContext, NodeSettings};
use crate::local::declarations::Declarations;
use crate::local::error::NodeError;
use crate::local::identity::{MemberStage, Membership, MembershipState, NodeIdentity};
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{DiskError, Platform};
use crate::local::stores::find_unknown_store;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{
    LeaveError, MembershipOperation, OperationStatus, OperationStep,
};
use crate::message_log::Shard;
use crate::message_log::retention::accountant;
use crate::message_log::retention::disk_space;
use crate::message_log::retention::drops::{BacklogLoss, DropCause};
use crate::message_log::retention::limits;
use crate::message_log::retention::lost::LostMessages;
use crate::message_log::retention::total_backlog::{self, ShardBacklog};
use crate::metrics::{RaftLatencies, ReplicaProgress, ShardMetrics, VoterHealth};
use crate::scrub::discard::{self, DiscardError, DiscardMode};
use crate::scrub::status::ScrubStatus;
use crate::sessions::list::measure_backlogs;
use crate::sessions::quotas;
use crate::state::core::Core;
use crate::state::members;
use crate::state::observer::ApplyObserver;

/// A cloneable handle to a running core. Stop it with [`CoreNode::shutdown`].
#[derive(Clone)]
pub struct CoreNode {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    operation: OperationStatus,
    lifecycle: Arc<Lifecycle>,
    joiner: Arc<Joiner>,
    leaver: Arc<Leaver>,
    recovery: Arc<Recovery>,
    bootstrap_status: watch::Sender<BootstrapStatus>,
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

/// Starting, stopping and status.
impl CoreNode {
    /// Starts the node from its stored identity, or with a new one on the first start.
    pub async fn start(
        settings: NodeSettings,
        platform: Arc<dyn Platform>,
        clock: Arc<dyn TimeSource>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Result<Self, NodeError> {
        let context = Arc::new(NodeContext::new(settings, platform, clock, observer));
        let identity = Arc::new(IdentityStore::open(&context)?);
        let operation = OperationStatus::default();
        let lifecycle = Arc::new(Lifecycle::new(
            Arc::clone(&context),
            Arc::clone(&identity),
            operation.clone(),
        ));
        let joiner = Arc::new(Joiner::new(
            Arc::clone(&context),
            Arc::clone(&identity),
            operation.clone(),
            Arc::clone(&lifecycle),
        ));
        let leaver = Arc::new(Leaver {
            context: Arc::clone(&context),
            identity: Arc::clone(&identity),
            operation: operation.clone(),
            lifecycle: Arc::clone(&lifecycle),
            joiner: Arc::clone(&joiner),
        });
        let recovery = Arc::new(Recovery {
            context: Arc::clone(&context),
            identity: Arc::clone(&identity),
            lifecycle: Arc::clone(&lifecycle),
            progress: parking_lot::Mutex::default(),
        });
        let node = Self {
            recovery,
            context,
            identity,
            operation,
            lifecycle,
            joiner,
            leaver,
            bootstrap_status: watch::Sender::default(),
        };
        node.resume().await?;
        Ok(node)
    }

    /// Resumes from the persisted identity: runs as a member, bootstraps or continues a pending
    /// join.
    async fn resume(&self) -> Result<(), NodeError> {
        let stored = self.identity.get();
        let tasks = self.lifecycle.tasks();
        self.discard_leftover_stores(&stored).await?;
        if let Some(next) = init::initial_state(&self.context, &stored)? {
            self.identity
                .update(|identity| identity.state = next)
                .await?;
        }
        if self.identity.membership().is_some() {
            self.lifecycle.start_or_repair().await?;
        }
        if let Some(discovery) = self.context.settings.bootstrap_mode.discovery() {
            let bootstrapper = Bootstrapper::new(
                Arc::clone(&self.context),
                Arc::clone(&self.identity),
                Arc::clone(&self.lifecycle),
                Arc::clone(&self.joiner),
                self.bootstrap_status.clone(),
                Arc::clone(discovery),
            );
            bootstrapper.start_server().await?;
            tasks.spawn(bootstrapper.run());
        }
        if let Some(pending) = stored.pending_join {
            self.joiner.spawn(pending.node);
        }
        tasks.spawn_graceful(Arc::clone(&self.lifecycle).rejoin_on_lease_expiry());
        let repairer = Repairer {
            context: Arc::clone(&self.context),
            identity: Arc::clone(&self.identity),
            operation: self.operation.clone(),
            lifecycle: Arc::clone(&self.lifecycle),
        };
        tasks.spawn_graceful(repairer.run());
        Ok(())
    }

    /// Deletes what an interrupted join, leave or recovery has left, and warns of any other store.
    async fn discard_leftover_stores(&self, stored: &NodeIdentity) -> Result<(), DiskError> {
        let platform = &*self.context.platform;
        let is_store_missing = stored
            .store_owner()
            .is_some_and(|node| !platform.has_store(node));
        // The identity may be the wrong one, and another store the only copy of the data.
        if stored.damage.is_some() || is_store_missing {
            return Ok(());
        }
        self.lifecycle.discard_old_stores().await?;
        if let Some(owner) = find_unknown_store(platform, stored)? {
            tracing::warn!(
                store = format!("raft-{owner}"),
                "the data directory has a store that its identity file does not name, and that is \
                 neither used nor deleted; put back the matching file, or move the store away"
            );
        }
        Ok(())
    }

    /// Waits for a fatal error and returns its message. Stays pending while the node is healthy.
    pub async fn failed(&self) -> String {
        self.context.failed().await
    }

    /// Hands over any Raft leadership, stops the node without leaving the cluster, and waits for
    /// its tasks and disk writes to finish.
    pub async fn shutdown(&self) {
        self.lifecycle.shutdown().await;
    }

    pub(super) fn active(&self) -> Option<Arc<ActiveMember>> {
        self.lifecycle.active_member()
    }

    /// The handle to the replicated cluster state, or `None` while the node is not in a cluster.
    pub fn core(&self) -> Option<Core> {
        Some(self.active()?.core().clone())
    }

    /// Calls `read` with the local view locked, unless this node is not in a cluster.
    pub fn view(&self, read: impl FnOnce(&ClusterView)) {
        self.lifecycle.view(read);
    }

    pub fn cluster_clock(&self) -> &ClusterClock {
        &self.context.cluster_clock
    }

    pub fn timing(&self) -> &Timing {
        &self.context.settings.timing
    }

    pub fn identity(&self) -> NodeIdentity {
        self.identity.get()
    }

    pub fn phase(&self) -> Phase {
        let identity = self.identity.get();
        let is_leaving = matches!(
            self.operation.get(),
            Some(MembershipOperation {
                step: OperationStep::TransferringLeadership | OperationStep::Leaving,
                outcome: None,
                ..
            })
        );
        match identity.state {
            MembershipState::InCluster(_) if is_leaving || self.is_retiring() => Phase::Leaving,
            MembershipState::InCluster(Membership {
                stage: MemberStage::Joining,
                ..
            }) => Phase::Joining,
            _ if identity.pending_join.is_some() || self.lifecycle.awaits_repair() => {
                Phase::Joining
            }
            MembershipState::InCluster(_) => Phase::Member,
            MembershipState::Fresh
            | MembershipState::Bootstrapping(_)
            | MembershipState::Restoring
            | MembershipState::Restored { .. } => Phase::Idle,
            MembershipState::Removed { .. } => Phase::Removed,
        }
    }

    /// Whether the cluster has committed to removing this node.
    fn is_retiring(&self) -> bool {
        self.core().is_some_and(|core| {
            core.read_local(|state| Some(state.view().member(core.node())?.retiring)) == Some(true)
        })
    }

    pub fn is_up(&self) -> bool {
        self.active()
            .is_some_and(|active| active.status() == IncarnationStatus::Up)
    }

    /// `None` while the node is not in a cluster.
    pub fn disk_state(&self) -> Option<DiskState> {
        Some(self.active()?.control.health.disk())
    }

    /// The automatic quotas that this core's disk will lower to less than is in use once the
    /// cluster is at version 4, each with its new ceiling.
    pub fn quotas_exceeded_on_disk(&self) -> Vec<(Resource, u64)> {
        let Some(core) = self.core() else {
            return Vec::new();
        };
        let usable = disk_space::usable_bytes(&core, &*self.context.platform);
        usable.map_or_else(Vec::new, |usable| quotas::exceeded_on_disk(&core, usable))
    }

    /// When this node's lease to serve clients expires; `None` before its first lease.
    pub fn lease_deadline(&self) -> Option<Instant> {
        self.active()?.lease_deadline()
    }

    /// A value that changes whenever the broker must register its clients with the cluster again.
    pub fn sync_generation(&self) -> Option<SyncGeneration> {
        Some(self.active()?.sync_generation())
    }

    /// Resolves when [`Self::is_up`], [`Self::lease_deadline`] or [`Self::sync_generation`] may have
    /// changed since this call. Never resolves outside a cluster.
    pub fn incarnation_changed(&self) -> BoxFuture<'static, ()> {
        match self.active() {
            Some(active) => active.changed(),
            None => Box::pin(std::future::pending()),
        }
    }

    /// The last revision that the feed has announced. Later entries are quiet, and most replicants
    /// learn of them only with their next heartbeat.
    pub fn announced_revision(&self) -> Revision {
        let active = self.active();
        active.map_or(Revision::default(), |active| active.announced_revision())
    }

    /// Waits until every node that serves clients has applied `revision`. Returns false if this
    /// incarnation stops first.
    pub async fn wait_applied_by_all(&self, revision: Revision) -> bool {
        match self.active() {
            Some(active) => active.wait_until_visible(revision).await,
            None => false,
        }
    }

    /// The visibility watermark, as far as this node knows it.
    pub fn watermark(&self) -> Revision {
        let active = self.active();
        active.map_or(Revision::default(), |active| active.watermark())
    }

    /// This node's own status. `None` while it is not in a cluster.
    pub fn report(&self) -> Option<NodeReport> {
        Some(self.active()?.control.report())
    }

    /// `None` while the node is not in a cluster.
    pub fn transport(&self) -> Option<Transport> {
        Some(self.active()?.transport().clone())
    }

    /// The latencies of the metadata group, and of all shards of the message log together.
    pub fn latencies(&self) -> (RaftLatencies, RaftLatencies) {
        let mut message_log = RaftLatencies::default();
        for shard in self.open_shards() {
            let latencies = shard.replica.latencies();
            message_log.commit = message_log.commit.plus(latencies.commit);
            message_log.fsync = message_log.fsync.plus(latencies.fsync);
        }
        let metadata = self.core().map(|core| core.replica().latencies());
        (metadata.unwrap_or_default(), message_log)
    }

    pub fn refusal_count(&self) -> u64 {
        self.context.refusals.count()
    }
}

/// Forming, joining and leaving a cluster.
impl CoreNode {
    /// Forms a single-node cluster and waits until that is committed.
    pub async fn init(&self) -> Result<(), InitError> {
        let form = init::form_single_node_cluster(
            Arc::clone(&self.context),
            Arc::clone(&self.identity),
            Arc::clone(&self.lifecycle),
        );
        let result = self.lifecycle.run_to_completion(form).await;
        result.unwrap_or(Err(InitError::Stopping))
    }

    /// Starts joining a cluster after local checks; [`CoreNode::watch_operation`] reports progress.
    ///
    /// If a join is already pending, `options` is merged into it: another core to try, a new token,
    /// or permission to wipe. A join to the cluster that this node is in succeeds, and changes nothing.
    pub async fn join(&self, options: JoinOptions) -> Result<(), JoinError> {
        self.joiner.join_if(options, |_| true).await
    }

    /// Whether a pending join will discard whatever this node stores. [`Self::watch_operation`]
    /// signals each change.
    pub fn is_joining_with_wipe(&self) -> bool {
        self.identity.is_joining_with_wipe()
    }

    /// Sets the file whose objects and schemas a join may discard without permission to wipe.
    pub fn set_declarations(&self, declarations: Arc<dyn Declarations>) {
        self.joiner.set_declarations(declarations);
    }

    /// Starts leaving the cluster, or cancels a pending join (one that has not yet switched this
    /// node to the target cluster). [`CoreNode::watch_operation`] reports progress.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.leaver.leave().await
    }

    /// Asks the leader to remove an unreachable node, and waits until it is removed.
    pub async fn force_leave(&self, name: NodeName) -> Result<(), LeaveError> {
        let active = self.active().ok_or(LeaveError::NotInCluster)?;
        leave::force_leave(&active, name).await
    }

    /// Waits until this core is in a cluster. It enters no other while the result is held.
    pub async fn hold_tenure(&self) -> Tenure {
        self.lifecycle.tenures().hold().await
    }

    pub fn watch_operation(&self) -> watch::Receiver<Option<MembershipOperation>> {
        self.operation.subscribe()
    }

    pub fn bootstrap_status(&self) -> BootstrapStatus {
        self.bootstrap_status.borrow().clone()
    }

    pub async fn restart_bootstrap(&self) -> Result<(), DiskError> {
        bootstrapper::restart(&self.context, &self.identity).await
    }
}

/// The admin API. An `audit` record is committed together with the change.
impl CoreNode {
    /// Sets the handler of forwarded admin API requests, unless there is one. Until then, they get
    /// an empty response.
    pub fn set_admin_handler(&self, handler: Arc<dyn Serve>) {
        let _ = self.context.admin_handler.set(handler);
    }

    fn in_cluster(&self) -> Result<Arc<ActiveMember>, QueryError> {
        self.active().ok_or(QueryError::NotInCluster)
    }

    /// Returns the cluster status from the local state and the members' reports. Works without a
    /// quorum. Returns `None` if this node is not in a cluster.
    pub async fn status(&self) -> Option<ClusterReport> {
        Some(self.active()?.queries.status().await)
    }

    /// Returns the last `limit` membership events, oldest first, each with the revision at which it
    /// was committed.
    pub async fn history(&self, limit: usize) -> Result<Vec<(Revision, Event)>, QueryError> {
        self.in_cluster()?.queries.history(limit).await
    }

    /// Creates a token with which a node can join, and returns it with its expiry time.
    pub async fn create_token(
        &self,
        role: TokenRole,
        lifetime: Duration,
        audit: Option<AuditRecord>,
    ) -> Result<(JoinToken, Timestamp), QueryError> {
        let active = self.in_cluster()?;
        active.queries.create_token(role, lifetime, audit).await
    }

    /// Returns the current time, against which to compare expiry times, and all join tokens.
    pub async fn tokens(&self) -> Result<(Timestamp, Vec<(TokenId, Token)>), QueryError> {
        self.in_cluster()?.queries.tokens().await
    }

    pub async fn revoke_token(
        &self,
        id: TokenId,
        audit: Option<AuditRecord>,
    ) -> Result<(), QueryError> {
        self.in_cluster()?.queries.revoke_token(id, audit).await
    }

    /// Starts a CA rotation by adding a new CA. Once all cores trust it, each gets a certificate
    /// from it. The old CA stays trusted until [`CoreNode::finish_ca_rotation`].
    pub async fn rotate_ca(&self, audit: Option<AuditRecord>) -> Result<(), QueryError> {
        if self.context.settings.pki.is_some() {
            return Err(QueryError::ExternalCa);
        }
        self.in_cluster()?.queries.rotate_ca(audit).await
    }

    /// Removes the old CA. Fails while a member may still need that CA, because the member is
    /// unreachable or has no certificate from the new CA yet.
    pub async fn finish_ca_rotation(&self, audit: Option<AuditRecord>) -> Result<(), QueryError> {
        self.in_cluster()?.queries.finish_ca_rotation(audit).await
    }

    /// Sends one control request to a member, which may be this node.
    pub async fn call_member(
        &self,
        node: NodeId,
        request: ControlRequest,
    ) -> Result<ControlResponse, String> {
        let active = self.active().ok_or("this node is not in a cluster")?;
        active.queries.call_member(node, request).await
    }

    pub fn member_name(&self, node: NodeId) -> Option<String> {
        self.core()?
            .read_local(|state| members::member_name(state, node))
    }
}

/// Backup and recovery.
impl CoreNode {
    /// Starts a backup of everything that was acknowledged before this call.
    pub async fn backup(&self) -> Result<BackupStream, String> {
        let active = self.active().ok_or("this node is not in a cluster")?;
        let (started, stream) = oneshot::channel();
        active.spawn(create::run(
            Arc::clone(&self.context),
            Arc::clone(&active.exports),
            started,
        ));
        stream.await.map_err(|_| "this node is stopping")?
    }

    /// Finds out which cores are lost, and what a recovery would keep. Works without a quorum.
    pub async fn plan_recovery(&self) -> Result<RecoveryPlan, RecoveryError> {
        let active = self.active().ok_or(RecoveryError::NotInCluster)?;
        recovery::plan(&active).await
    }

    /// Makes this core the only voter, provided that exactly the cores in `lost` are unreachable.
    /// The recovery continues even if the returned future is dropped.
    pub async fn recover(
        &self,
        lost: BTreeSet<NodeName>,
        audit: AuditRecord,
    ) -> Result<Contents, RecoveryError> {
        let recovery = Arc::clone(&self.recovery).run(lost, audit);
        let result = self.lifecycle.run_to_completion(recovery).await;
        result
            .unwrap_or_else(|| Err(NodeError::Failed(String::from("this node is stopping")).into()))
    }

    /// The bytes that a running recovery has copied.
    pub fn recovery_progress(&self) -> Option<u64> {
        *self.recovery.progress.lock()
    }
}

/// Scrubbing and repair.
impl CoreNode {
    pub fn scrub_status(&self) -> ScrubStatus {
        let status = self
            .active()
            .map(|active| active.scrub.status.lock().clone());
        status.unwrap_or_default()
    }

    /// Verifies all data now, or after the pass that is running.
    pub fn start_scrub(&self) {
        if let Some(active) = self.active() {
            active.scrub.status.lock().is_running = true;
            active.scrub.start.notify_one();
        }
    }

    /// Gives up the messages in `entries`, if this core leads the shard and every replica confirms
    /// that it has no intact copy.
    pub async fn discard_lost(
        &self,
        shard: u8,
        entries: &[LogId],
        mode: DiscardMode,
    ) -> Result<LostMessages, DiscardError> {
        let active = self.active().ok_or(DiscardError::NotLeader)?;
        Box::pin(discard::run(&active.log_server, shard, entries, mode)).await
    }
}

/// The message log.
impl CoreNode {
    /// Whether this core has opened its message log shards, which can take a while after a restart.
    /// Until then it cannot vote in them.
    pub fn is_message_log_open(&self) -> bool {
        self.active()
            .is_some_and(|active| active.shards.are_open(active.core()))
    }

    /// Whether each of those shards is open, or awaits a repair.
    pub fn has_message_log_started(&self) -> bool {
        self.active()
            .is_some_and(|active| active.shards.have_started(active.core()))
    }

    pub fn message_log(&self) -> MessageLog {
        let lifecycle = Arc::clone(&self.lifecycle);
        MessageLog::new(move || {
            let active = lifecycle.active_member()?;
            let role: Arc<dyn LogRole> = active.log_server.clone();
            Some(role)
        })
    }

    /// Retries, purges or cancels the object's messages in `range`, and returns their number. Retries
    /// until the node stops.
    pub async fn resolve_pending(
        &self,
        object: ObjectId,
        action: PendingAction,
        range: Range<Offset>,
    ) -> Result<u64, LogError> {
        let active = self.active().ok_or(LogError::NotInCluster)?;
        active
            .log_server
            .resolve_pending(object, action, range)
            .await
    }

    /// This core's copy of what a partition and the others on its shard hold, if it stores that.
    pub fn object_tables(&self, partition: ObjectId) -> Option<ObjectTables> {
        let active = self.active()?;
        let core = active.log_server.peers.core();
        let shard = core.read_local(|state| state.view().shard_of_object(partition))?;
        Some(active.log_server.shards.get(shard)?.objects())
    }

    /// Reads a shard from offset `from`, regardless of topic.
    pub async fn read_log_unfiltered(
        &self,
        shard: u8,
        from: Offset,
    ) -> Result<MessageBatch, LogError> {
        let active = self.active().ok_or(LogError::NotInCluster)?;
        active.log_server.read_unfiltered(shard, from).await
    }

    /// The backlog of each of `readers`. Empty unless this core is a member.
    pub async fn backlogs_of(&self, readers: &[ReaderId]) -> Vec<SessionBacklog> {
        let Some(active) = self.active() else {
            return Vec::new();
        };
        measure_backlogs(&active.log_server, Revision::default(), readers).await
    }

    /// Estimates how many waiting messages `limits` would drop at once, if they replaced this
    /// core's. `None` if the message log cannot be measured.
    pub async fn messages_beyond(&self, limits: &SessionsConfig) -> Option<u64> {
        let Some(active) = self.active() else {
            return Some(0);
        };
        Box::pin(accountant::preview(&active.log_server, limits)).await
    }

    /// Like [`Self::messages_beyond`], if the backlogs of `tenant` were limited to `max_bytes`.
    pub async fn messages_beyond_tenant_limit(
        &self,
        tenant: TenantId,
        max_bytes: u64,
    ) -> Option<u64> {
        let Some(active) = self.active() else {
            return Some(0);
        };
        let log = &active.log_server;
        Box::pin(accountant::preview_tenant_limit(log, tenant, max_bytes)).await
    }

    /// Like [`Self::messages_beyond`], if `session` were disconnected and given to `user`.
    pub async fn messages_lost_by_transfer(
        &self,
        session: &ReaderId,
        user: &UserName,
    ) -> Option<u64> {
        let Some(active) = self.active() else {
            return Some(0);
        };
        let log = &active.log_server;
        Box::pin(accountant::preview_transfer(log, session, user)).await
    }

    /// Puts `config` into force, even if that discards messages.
    pub async fn confirm_limits(&self, config: &SessionsConfig) -> Result<(), crate::ProposeError> {
        match self.core() {
            Some(core) => limits::confirm(&core, config).await,
            None => Ok(()),
        }
    }

    /// Puts this core's `[quotas]` into force without delay, if it is the leader.
    pub async fn apply_quotas(&self) -> Result<(), crate::ProposeError> {
        match self.core() {
            Some(core) if core.replica().leader_term().is_some() => quotas::commit(&core).await,
            _ => Ok(()),
        }
    }

    /// Measures the shards that this core leads, unless they are unchanged since `previous`. The
    /// work grows with the index and the subscriptions.
    pub async fn shard_backlogs(&self, previous: &[ShardBacklog]) -> Vec<ShardBacklog> {
        let Some(active) = self.active() else {
            return Vec::new();
        };
        total_backlog::measure(&active.log_server, previous).await
    }

    /// The number of messages that this node has dropped from backlogs.
    pub fn dropped_messages(&self) -> u64 {
        let counts = DropCause::ALL.map(|cause| self.dropped_messages_for(cause));
        counts.iter().sum()
    }

    pub fn dropped_messages_for(&self, cause: DropCause) -> u64 {
        self.active()
            .map_or(0, |active| active.shards.drops.count(cause))
    }

    /// How long ago this node last dropped messages of a backlog for lack of space, and its tenant.
    pub fn last_overflow(&self) -> Option<(Duration, TenantId)> {
        self.active()?.shards.drops.last_overflow()
    }

    /// The cluster time from the last entry before an outage of all cores until the end of that
    /// outage. Only the first leader after it knows this.
    pub fn outage(&self) -> Option<Range<Timestamp>> {
        self.active()?.control.time.outage()
    }

    /// What this node remembers dropping from the client's backlog.
    pub fn backlog_losses(&self, client: &ClientId) -> Vec<(DropCause, BacklogLoss)> {
        self.active()
            .map_or_else(Vec::new, |active| active.shards.drops.losses_of(client))
    }

    /// This core's replicas of the message log's shards, in order. Empty until they are open.
    pub fn shards(&self) -> Vec<ShardMetrics> {
        let metrics = |shard: Shard| ShardMetrics {
            shard: shard.number,
            stores_objects: shard.stores_objects,
            raft: shard.replica.metrics(),
            offsets: shard.retained(),
            addressed: shard.state().addressed(),
            messages: shard.state().message_count(),
            bytes: shard.retained_bytes(),
            index_bytes: shard.index_memory_size() as u64,
        };
        self.open_shards().into_iter().map(metrics).collect()
    }

    /// Which open replicas catch up within `limit`, by shard. `None` is the metadata group.
    pub async fn replica_progress(&self, limit: Duration) -> Vec<(Option<u8>, ReplicaProgress)> {
        let Some(core) = self.core() else {
            return Vec::new();
        };
        let progress =
            |shard: Shard| async move { (Some(shard.number), shard.replica.progress(limit).await) };
        let shards = join_all(self.open_shards().into_iter().map(progress));
        let (metadata, mut replicas) = join(core.replica().progress(limit), shards).await;
        replicas.push((None, metadata));
        replicas
    }

    /// The voters of each group that this core leads, by shard. `None` is the metadata group.
    pub fn led_groups(&self) -> Vec<(Option<u8>, VoterHealth)> {
        let metadata = self
            .core()
            .and_then(|core| core.replica().group().voter_health());
        let mut groups = Vec::from_iter(metadata.map(|health| (None, health)));
        for shard in self.open_shards() {
            let health = shard.replica.group().voter_health();
            groups.extend(health.map(|health| (Some(shard.number), health)));
        }
        groups
    }

    pub(super) fn open_shards(&self) -> Vec<Shard> {
        self.active()
            .map_or_else(Vec::new, |active| active.shards.all())
    }
}

impl fmt::Debug for CoreNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoreNode")
            .field("name", &self.context.settings.name)
            .finish_non_exhaustive()
    }
}
