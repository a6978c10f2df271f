//! The replicant's current view of the cluster state, shared between the task that replicates it
//! and its readers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Revision, TenantId};
use quorate_model::protocol::feed::{FeedStart, FeedUpdate, VIEW_LOG_TARGET};
use quorate_model::state::RestoredView;
use quorate_model::state::view::ClusterView;
use quorate_sync::ShardedLock;
use quorate_transport::PeerDirectory;
use quorate_transport::admission::PeerHint;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::identity_store::IdentityStore;
use crate::observer::ViewObserver;
use crate::reports::Progress;
use crate::view_replica::{Divergence, ViewReplica};

/// Freeing a view with this many routes would delay the feed, so another thread does it.
const LARGE_VIEW_ROUTES: usize = 100_000;

pub(crate) struct View {
    observer: Arc<dyn ViewObserver>,
    /// Receives the addresses of the members in the view.
    directory: Arc<PeerDirectory>,
    /// `None` until the first snapshot is installed.
    replica: ShardedLock<Option<ViewReplica>>,
    /// Set while a snapshot is needed. The old view stays readable until it is replaced.
    is_invalid: AtomicBool,
    /// The revision of the view.
    applied: watch::Sender<Revision>,
    /// The highest revision whose changes and notices (events for this node, such as a client
    /// takeover) this node has acted on; it is never raised above `applied`.
    processed: AtomicU64,
    /// When the last update of the feed was processed. `None` while a snapshot is needed.
    updated_at: Mutex<Option<Instant>>,
    /// The latest revision that the upstream core has reported.
    upstream_revision: AtomicU64,
    /// The visibility watermark: every node that serves clients has applied this revision.
    watermark: watch::Sender<Revision>,
    /// The highest revision that a task has waited for `watermark` to reach.
    awaited: watch::Sender<Revision>,
    snapshots: AtomicU64,
    divergences: AtomicU64,
}

impl View {
    pub(crate) fn new(observer: Arc<dyn ViewObserver>, directory: Arc<PeerDirectory>) -> Self {
        Self {
            observer,
            directory,
            replica: ShardedLock::default(),
            is_invalid: AtomicBool::new(false),
            applied: watch::Sender::default(),
            processed: AtomicU64::new(0),
            updated_at: Mutex::default(),
            upstream_revision: AtomicU64::new(0),
            watermark: watch::Sender::default(),
            awaited: watch::Sender::default(),
            snapshots: AtomicU64::new(0),
            divergences: AtomicU64::new(0),
        }
    }

    /// Calls `read` with the view locked. Returns `None` if there is no view yet.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&ClusterView) -> T) -> Option<T> {
        self.replica
            .read()
            .as_ref()
            .map(|replica| read(replica.view()))
    }

    /// Replaces the view with one restored from a snapshot. Refuses a snapshot that is older than
    /// the current view and returns `false`, because clients may have seen the effects of the newer
    /// revisions.
    pub(crate) fn install(&self, restored: RestoredView, local_node: NodeId) -> bool {
        let replica = ViewReplica::restored(restored);
        let revision = replica.revision();
        let previous = {
            let mut current = self.replica.write();
            let current_revision = current.as_ref().map(ViewReplica::revision);
            if current_revision.is_some_and(|current_revision| revision < current_revision) {
                return false;
            }
            self.update_members(replica.view(), local_node);
            self.observer
                .access_changed(replica.view(), TenantId::DEFAULT);
            self.observer.catalog_changed(replica.view());
            current.replace(replica)
        };
        if let Some(previous) = previous
            && previous.view().route_count() >= LARGE_VIEW_ROUTES
        {
            tokio::task::spawn_blocking(move || drop(previous));
        }
        self.is_invalid.store(false, SeqCst);
        // Count first, so that a task that `applied` wakes sees the new count.
        self.snapshots.fetch_add(1, Relaxed);
        self.applied.send_replace(revision);
        true
    }

    /// The known members that `snapshot` lacks. They are taken from the directory, because a view
    /// that has diverged may have lost one without this node having acted on that.
    pub(crate) fn members_missing_from(&self, snapshot: &ClusterView) -> Vec<NodeId> {
        let mut members = self.directory.members();
        members.retain(|node| snapshot.member(*node).is_none());
        members
    }

    pub(crate) fn invalidate(&self) {
        self.is_invalid.store(true, SeqCst);
        *self.updated_at.lock() = None;
    }

    pub(crate) fn was_updated_within(&self, period: Duration) -> bool {
        self.updated_at
            .lock()
            .is_some_and(|at| at.elapsed() < period)
    }

    pub(crate) fn needs_snapshot(&self) -> bool {
        self.is_invalid.load(SeqCst) || self.replica.read().is_none()
    }

    /// Forgets the view and all its revisions, after this node's removal. It loads a snapshot
    /// once it has joined again.
    pub(crate) fn clear(&self) {
        *self.replica.write() = None;
        self.is_invalid.store(false, SeqCst);
        self.processed.store(0, Relaxed);
        self.upstream_revision.store(0, Relaxed);
        self.watermark.send_replace(Revision::default());
        self.awaited.send_replace(Revision::default());
        self.applied.send_replace(Revision::default());
    }

    /// Applies changes received from the upstream core, and returns the members that they remove.
    /// Fails if the view no longer matches the core's.
    pub(crate) fn apply(
        &self,
        update: &FeedUpdate,
        local_node: NodeId,
    ) -> Result<Vec<NodeId>, Divergence> {
        let removed = {
            let mut replica = self.replica.write();
            let Some(replica) = &mut *replica else {
                return Ok(Vec::new());
            };
            let effects = replica.apply(update)?;
            tracing::trace!(
                target: VIEW_LOG_TARGET,
                revision = %update.revision,
                digest = %replica.view().digest(),
                "applied"
            );
            if effects.members_changed {
                self.update_members(replica.view(), local_node);
            }
            for node in &effects.removed {
                self.directory.mark_removed(*node);
            }
            if effects.catalog_changed {
                self.observer.catalog_changed(replica.view());
            }
            for tenant in effects.access_tenants {
                self.observer.access_changed(replica.view(), tenant);
            }
            effects.removed
        };
        self.applied.send_replace(update.revision);
        Ok(removed)
    }

    fn update_members(&self, view: &ClusterView, local_node: NodeId) {
        self.directory.set_cluster_version(view.cluster_version());
        for member in view.members().filter(|member| member.id != local_node) {
            PeerHint::from(member).add_to(&self.directory);
        }
        self.observer.members_changed(view);
    }

    /// Records the progress in an update that has been applied and whose notices have been passed
    /// on.
    pub(crate) fn record_processed(&self, update: &FeedUpdate) {
        assert!(
            update.revision <= self.applied(),
            "revision {} is reported as processed before it is applied",
            update.revision
        );
        self.processed.store(update.revision.get(), Relaxed);
        self.upstream_revision
            .store(update.core_revision.get(), Relaxed);
        *self.updated_at.lock() = Some(Instant::now());
        raise(&self.watermark, update.watermark);
    }

    /// Where the feed continues from the view. `None` without a view.
    pub(crate) fn feed_start(&self) -> Option<FeedStart> {
        let replica = self.replica.read();
        let replica = replica.as_ref()?;
        Some(FeedStart {
            after: replica.revision(),
            chain_hash: replica.chain_hash(),
        })
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress {
            processed: Revision::new(self.processed.load(Relaxed)),
            awaited: *self.awaited.borrow(),
        }
    }

    pub(crate) fn watch_awaited(&self) -> watch::Receiver<Revision> {
        self.awaited.subscribe()
    }

    /// The candidates for the upstream: the cores in the view that are not leaving, plus those
    /// stored on disk if the view is missing or invalid.
    pub(crate) fn cores(&self, identity: &IdentityStore) -> Vec<NodeId> {
        let mut cores = BTreeSet::new();
        if self.needs_snapshot()
            && let Some(membership) = identity.get().membership
        {
            cores.extend(membership.cores.iter().map(|core| core.node));
        }
        self.read(|view| {
            let staying = view.members().filter(|member| member.is_staying_core());
            cores.extend(staying.map(|member| member.id));
        });
        cores.into_iter().collect()
    }

    pub(crate) fn applied(&self) -> Revision {
        *self.applied.borrow()
    }

    pub(crate) fn upstream_revision(&self) -> u64 {
        self.upstream_revision.load(Relaxed)
    }

    pub(crate) fn lag(&self) -> u64 {
        self.upstream_revision()
            .saturating_sub(self.applied().get())
    }

    /// Waits until `condition` holds, checking it whenever the view advances or is replaced.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut applied = self.applied.subscribe();
        // `self` holds the sender, so the channel cannot close.
        while !condition() && applied.changed().await.is_ok() {}
    }

    pub(crate) fn watermark(&self) -> Revision {
        *self.watermark.borrow()
    }

    /// Waits until the visibility watermark reaches `revision`.
    pub(crate) async fn wait_until_visible(&self, revision: Revision) {
        if revision > self.watermark() {
            raise(&self.awaited, revision);
        }
        let mut watermark = self.watermark.subscribe();
        let _ = watermark.wait_for(|watermark| *watermark >= revision).await;
    }

    pub(crate) fn snapshots(&self) -> u64 {
        self.snapshots.load(Relaxed)
    }

    pub(crate) fn divergences(&self) -> u64 {
        self.divergences.load(Relaxed)
    }

    pub(crate) fn count_divergence(&self) {
        self.divergences.fetch_add(1, Relaxed);
    }
}

/// Wakes the receivers only if `revision` is higher than the current value.
fn raise(value: &watch::Sender<Revision>, revision: Revision) {
    value.send_if_modified(|current| {
        let is_higher = revision > *current;
        *current = revision.max(*current);
        is_higher
    });
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use quorate_model::cluster::node_name::NodeName;
    use quorate_model::ids::{Digest, Incarnation};
    use quorate_model::protocol::feed::encode_changes;
    use quorate_model::state::change::Change;
    use quorate_model::state::notice::Notice;

    use super::*;
    use crate::view_replica::tests::{restored, update};

    struct NoBroker;

    impl ViewObserver for NoBroker {
        fn members_changed(&self, _: &ClusterView) {}

        fn access_changed(&self, _: &ClusterView, _: TenantId) {}

        fn notices(&self, _: Vec<Notice>) {}

        fn resync(&self) -> BoxFuture<'static, ()> {
            Box::pin(async {})
        }

        fn is_broker_hung(&self) -> bool {
            false
        }
    }

    #[test]
    fn update_returns_the_members_that_it_removes() {
        let local_node = NodeId::new(1);
        let node = NodeId::new(2);
        let view = View::new(Arc::new(NoBroker), Arc::default());
        assert!(view.install(restored(5), local_node));
        let changes = encode_changes(&vec![Change::MemberRemoved { node }]);
        let removal = update(6, vec![changes], None);
        assert_eq!(view.apply(&removal, local_node), Ok(vec![node]));
    }

    #[test]
    fn member_removed_by_a_diverging_update_is_missing_from_the_next_snapshot() {
        let local_node = NodeId::new(1);
        let node = NodeId::new(2);
        let view = View::new(Arc::new(NoBroker), Arc::default());
        assert!(view.install(restored(5), local_node));
        let name = NodeName::new("removed@h").unwrap();
        view.directory
            .set_member(node, name, Vec::new(), Incarnation::new(1));
        let changes = encode_changes(&vec![Change::MemberRemoved { node }]);
        let diverging = update(6, vec![changes], Some(Digest::new(6)));
        assert!(view.apply(&diverging, local_node).is_err());
        assert_eq!(view.members_missing_from(&restored(6).view), [node]);
    }

    #[test]
    fn progress_in_one_cluster_does_not_count_in_the_next() {
        let node = NodeId::new(1);
        let view = View::new(Arc::new(NoBroker), Arc::default());
        assert!(view.install(restored(100), node));
        view.record_processed(&FeedUpdate {
            watermark: Revision::new(100),
            ..update(100, Vec::new(), None)
        });

        view.clear();
        assert!(view.install(restored(5), node));

        // A stale watermark would release SUBACKs early on this node, and a stale `processed`
        // revision on every node.
        assert_eq!(view.watermark(), Revision::default());
        assert_eq!(view.progress(), Progress::default());
        assert_eq!(view.lag(), 0);
    }
}
