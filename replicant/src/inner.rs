//! The state shared by a replicant's tasks and its public handle: identity, cluster view, lease and
//! readiness.
//!
//! A replicant is a node that serves MQTT clients and is outside Raft. Its *view* is a partial copy
//! of the cluster state, replicated from one *core* (Raft member), its *upstream*. A *revision* is
//! a Raft log index. The node may serve clients only while it holds a *lease* from the leader; once
//! that may have expired, the node is *fenced* and acknowledges nothing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_model::ids::{NodeId, Origin, Revision};
use quorate_model::protocol::control::{NodeReport, Role};
use quorate_model::protocol::feed::{FeedUpdate, VIEW_LOG_TARGET};
use quorate_model::state::view::ClusterView;
use quorate_transport::admission::PeerHint;
use quorate_transport::{PeerDirectory, RefusalLog, Transport};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::identity::ReplicantIdentity;
use crate::join::JoinError;
use crate::lease::Lease;
use crate::log::LogWriters;
use crate::node::ReplicantSettings;
use crate::platform::Platform;
use crate::proposer::Proposer;
use crate::readiness::{Readiness, ReadinessInputs};
use crate::view_replica::{Divergence, ViewReplica};

/// Why the view must be replaced by a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InvalidView {
    /// The view cannot be updated incrementally. The snapshot must be at least as recent as the
    /// view.
    Unusable,
    /// The cluster was restored to an older state, so an older snapshot is acceptable.
    HistoryMismatch,
}

pub(crate) struct Inner {
    pub(crate) settings: ReplicantSettings,
    /// Access to the machine, including the stored identity. The simulator substitutes its own.
    pub(crate) platform: Arc<dyn Platform>,
    identity: Mutex<ReplicantIdentity>,
    /// The names and addresses of the other nodes, for the transport.
    pub(crate) directory: Arc<PeerDirectory>,
    /// Counts and logs the connections and requests that this node refuses.
    pub(crate) refusals: Arc<RefusalLog>,
    /// The view and its revision. `None` until the first snapshot is installed.
    replica: RwLock<Option<ViewReplica>>,
    /// Set while a snapshot is needed. The old view stays readable until it is replaced.
    invalid_view: Mutex<Option<InvalidView>>,
    /// The revision of the view.
    pub(crate) applied: watch::Sender<Revision>,
    /// The highest revision whose changes and *notices* this node has acted on; it may trail
    /// `applied`. A notice is an instruction from the cluster, such as to drop a client that has
    /// connected to another node.
    processed: AtomicU64,
    /// The latest revision that the upstream core has reported.
    upstream_revision: AtomicU64,
    /// The visibility watermark: the highest revision that every node with a lease has processed.
    pub(crate) watermark: watch::Sender<Revision>,
    pub(crate) lease: Mutex<Lease>,
    /// `None` while the node is not a member.
    pub(crate) transport: Mutex<Option<Transport>>,
    /// The core that this node replicates from and sends proposals to, and the transport to reach
    /// it.
    pub(crate) upstream: watch::Sender<Option<(NodeId, Transport)>>,
    /// Numbers this node's requests to change the cluster state. Locked while one is in flight.
    pub(crate) proposer: tokio::sync::Mutex<Proposer>,
    /// One such proposer per shard of the message log, which stores messages for persistent
    /// sessions.
    pub(crate) log_writers: LogWriters,
    /// Whether the node can serve clients. Computed by `update_readiness`.
    pub(crate) readiness: watch::Sender<Readiness>,
    /// Whether the cluster has recorded the current incarnation (this run of the node) as up.
    pub(crate) is_registered: watch::Sender<bool>,
    /// Whether the broker has also registered its clients and routes (subscribed topic filters)
    /// with the cluster.
    pub(crate) is_synced: watch::Sender<bool>,
    pub(crate) last_join_error: Mutex<Option<JoinError>>,
    /// The first fatal error.
    pub(crate) failure: watch::Sender<Option<String>>,
    /// Set to ask the replicant's tasks to stop.
    pub(crate) is_stopping: watch::Sender<bool>,
    /// Set when the node marks itself down for shutdown, so that it does not rejoin with a new
    /// incarnation.
    pub(crate) is_deregistering: AtomicBool,
    /// Set once the tasks and the transport have stopped.
    pub(crate) is_stopped: watch::Sender<bool>,
    /// The number of times the view was restored from a snapshot.
    pub(crate) snapshots: AtomicU64,
    /// The number of times the view diverged from the upstream core's.
    pub(crate) divergences: AtomicU64,
}

impl Inner {
    pub(crate) fn new(
        settings: ReplicantSettings,
        platform: Arc<dyn Platform>,
        identity: ReplicantIdentity,
    ) -> Self {
        let origin = Origin {
            node: identity.node,
            incarnation: identity.incarnation,
        };
        let lease = Lease::new(settings.timing.lease);
        Self {
            settings,
            platform,
            identity: Mutex::new(identity),
            directory: Arc::default(),
            refusals: Arc::default(),
            replica: RwLock::default(),
            invalid_view: Mutex::default(),
            applied: watch::Sender::default(),
            processed: AtomicU64::new(0),
            upstream_revision: AtomicU64::new(0),
            watermark: watch::Sender::default(),
            lease: Mutex::new(lease),
            transport: Mutex::default(),
            upstream: watch::Sender::default(),
            proposer: tokio::sync::Mutex::new(Proposer::new(origin)),
            log_writers: LogWriters::default(),
            readiness: watch::Sender::new(Readiness::NotJoined),
            is_registered: watch::Sender::new(false),
            is_synced: watch::Sender::new(false),
            last_join_error: Mutex::default(),
            failure: watch::Sender::new(None),
            is_stopping: watch::Sender::new(false),
            is_deregistering: AtomicBool::new(false),
            is_stopped: watch::Sender::new(false),
            snapshots: AtomicU64::new(0),
            divergences: AtomicU64::new(0),
        }
    }

    pub(crate) fn identity(&self) -> ReplicantIdentity {
        lock(&self.identity).clone()
    }

    pub(crate) fn origin(&self) -> Origin {
        let identity = lock(&self.identity);
        Origin {
            node: identity.node,
            incarnation: identity.incarnation,
        }
    }

    /// Saves a modified identity to disk, then updates the copy in memory. If saving fails, reports
    /// a fatal error and returns `false`.
    pub(crate) fn update_identity(&self, update: impl FnOnce(&mut ReplicantIdentity)) -> bool {
        let mut identity = lock(&self.identity);
        let mut updated = identity.clone();
        update(&mut updated);
        match self.platform.save_identity(&updated) {
            Ok(()) => {
                *identity = updated;
                true
            }
            Err(error) => {
                self.fail(error.to_string());
                false
            }
        }
    }

    /// Reports a fatal error, which stops the node. Only the first error is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(reason);
            is_first
        });
    }

    pub(crate) fn replica(&self) -> RwLockReadGuard<'_, Option<ViewReplica>> {
        // Poisoning can be ignored: a half-updated view fails the next comparison of its digest
        // (hash) with the core's, and is replaced.
        self.replica.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn replica_mut(&self) -> RwLockWriteGuard<'_, Option<ViewReplica>> {
        self.replica.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the view with one restored from a snapshot. Refuses a snapshot that is older than
    /// the current view and returns `false`, because clients may have seen the effects of the newer
    /// revisions. An older snapshot is accepted only after a `HistoryMismatch`.
    pub(crate) fn install_view(&self, replica: ViewReplica) -> bool {
        let revision = replica.revision();
        let is_history_mismatch = *lock(&self.invalid_view) == Some(InvalidView::HistoryMismatch);
        {
            let mut current = self.replica_mut();
            let current_revision = current.as_ref().map(ViewReplica::revision);
            if !is_history_mismatch
                && current_revision.is_some_and(|current_revision| revision < current_revision)
            {
                return false;
            }
            self.update_members(replica.view());
            // Any of the snapshot's bans may be new. `observer.banned` disconnects the clients that
            // match them.
            let banned = replica.view().banned();
            self.settings.observer.banned(banned.cloned().collect());
            *current = Some(replica);
        }
        *lock(&self.invalid_view) = None;
        self.applied.send_replace(revision);
        true
    }

    /// Marks the view as needing replacement by a snapshot.
    pub(crate) fn invalidate_view(&self, is_history_mismatch: bool) {
        *lock(&self.invalid_view) = Some(match is_history_mismatch {
            true => InvalidView::HistoryMismatch,
            false => InvalidView::Unusable,
        });
        self.update_readiness();
    }

    pub(crate) fn needs_snapshot(&self) -> bool {
        lock(&self.invalid_view).is_some() || self.replica().is_none()
    }

    pub(crate) fn clear_view(&self) {
        *self.replica_mut() = None;
        *lock(&self.invalid_view) = None;
    }

    /// Applies changes received from the upstream core. Fails if the view no longer matches the
    /// core's.
    pub(crate) fn apply_update(&self, update: &FeedUpdate) -> Result<(), Divergence> {
        {
            let mut replica = self.replica_mut();
            let Some(replica) = &mut *replica else {
                return Ok(());
            };
            let effects = replica.apply(update)?;
            tracing::trace!(
                target: VIEW_LOG_TARGET,
                revision = %update.revision,
                digest = %replica.view().digest(),
                "applied"
            );
            if effects.members_changed {
                self.update_members(replica.view());
            }
            for node in effects.removed {
                self.directory.mark_removed(node);
            }
            self.settings.observer.banned(effects.banned);
        }
        self.applied.send_replace(update.revision);
        Ok(())
    }

    /// Passes the members in `view` on to the peer directory and to the observer, the callback
    /// through which the rest of the node follows the view.
    fn update_members(&self, view: &ClusterView) {
        let local_node = self.origin().node;
        for member in view.members().filter(|member| member.id != local_node) {
            let (name, addresses) = (member.name.clone(), member.addresses.clone());
            self.directory
                .set_member(member.id, name, addresses, member.incarnation);
        }
        self.settings.observer.members_changed(view);
    }

    /// The candidates for the upstream: the cores in the view that are not leaving, plus those
    /// stored on disk if the view is missing or invalid.
    pub(crate) fn cores(&self) -> Vec<NodeId> {
        let mut cores = BTreeSet::new();
        if self.needs_snapshot()
            && let Some(membership) = &lock(&self.identity).membership
        {
            cores.extend(membership.cores.iter().map(|core| core.node));
        }
        if let Some(replica) = &*self.replica() {
            let members = replica.view().members();
            let staying = members.filter(|member| member.is_staying_core());
            cores.extend(staying.map(|member| member.id));
        }
        cores.into_iter().collect()
    }

    /// The cores in the view, in the form that is stored on disk for the next start.
    pub(crate) fn core_hints(&self) -> Option<Vec<PeerHint>> {
        let replica = self.replica();
        let members = replica.as_ref()?.view().members();
        let cores = members.filter(|member| member.roles.is_core());
        let hints = cores.map(|member| PeerHint {
            node: member.id,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            incarnation: member.incarnation,
        });
        Some(hints.collect())
    }

    pub(crate) fn snapshots(&self) -> u64 {
        self.snapshots.load(Relaxed)
    }

    pub(crate) fn set_processed(&self, revision: Revision) {
        self.processed.store(revision.get(), Relaxed);
    }

    pub(crate) fn processed(&self) -> Revision {
        Revision::new(self.processed.load(Relaxed))
    }

    pub(crate) fn set_upstream_revision(&self, upstream_revision: Revision) {
        self.upstream_revision
            .store(upstream_revision.get(), Relaxed);
    }

    /// The number of entries by which the view trails the upstream core.
    pub(crate) fn lag(&self) -> u64 {
        let upstream_revision = self.upstream_revision.load(Relaxed);
        upstream_revision.saturating_sub(self.applied.borrow().get())
    }

    /// Returns the name of `node` for log messages, if the view lists it.
    pub(crate) fn node_name(&self, node: NodeId) -> Option<String> {
        let replica = self.replica();
        Some(replica.as_ref()?.view().member(node)?.name.to_string())
    }

    /// Recomputes the readiness and logs any change.
    pub(crate) fn update_readiness(&self) {
        let inputs = ReadinessInputs {
            is_joined: self.upstream.borrow().is_some(),
            is_synced: *self.is_synced.borrow(),
            lease_deadline: lock(&self.lease).deadline(),
            has_view: !self.needs_snapshot(),
            lag: self.lag(),
        };
        self.readiness.send_if_modified(|readiness| {
            let next = readiness.next(&inputs, Instant::now());
            let changed = next != *readiness;
            match next {
                Readiness::Fenced if changed => tracing::warn!(
                    "node fenced: it has no valid lease or is out of sync with the cores; \
                     publishes are not acknowledged until it recovers"
                ),
                // A stopping node passes through `NotJoined` but remains a member.
                _ if changed && !*self.is_stopping.borrow() => {
                    tracing::info!(from = ?readiness, to = ?next, "readiness changed");
                }
                _ => {}
            }
            *readiness = next;
            changed
        });
    }

    /// This node's status report. A replicant has no Raft term, leader or log, so it reports its
    /// upstream's revision as `last_log`. `authority` and `trusted` are the serials of the CA that
    /// signed its certificate and of the newest CA that it trusts.
    pub(crate) fn report(&self) -> NodeReport {
        let identity = self.identity();
        let credentials = identity.membership.map(|membership| membership.credentials);
        NodeReport {
            node: identity.node,
            name: identity.name,
            role: match *self.readiness.borrow() {
                Readiness::NotJoined | Readiness::CatchingUp => Role::CatchingUp,
                Readiness::Ready => Role::Ready,
                Readiness::Fenced => Role::Fenced,
            },
            term: 0,
            leader: None,
            applied: self.applied.borrow().get(),
            last_log: self.upstream_revision.load(Relaxed),
            version: self.settings.version.clone(),
            authority: credentials
                .as_ref()
                .map_or(0, |credentials| credentials.issuer_serial()),
            trusted: credentials
                .as_ref()
                .map_or(0, |credentials| credentials.newest_ca_serial()),
            clients: (self.settings.client_count)(),
        }
    }
}

/// Ignores poisoning: no code panics while holding these locks.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
