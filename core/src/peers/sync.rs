//! Keeps the *peer directory*, the network transport's list of other nodes, in sync with the member
//! table in the replicated state. Records member addresses, and blocks and disconnects removed
//! nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorate_model::cluster::member::Member;
use quorate_model::ids::NodeId;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::reply::Applied;
use quorate_transport::PeerDirectory;
use quorate_transport::admission::PeerHint;
use tokio::sync::watch;

use crate::peers::client::DeferredTransport;
use crate::state::observer::ApplyObserver;

/// Observes each applied Raft entry and restored snapshot, updates the peer directory, and then
/// passes the event on to `next`.
pub(crate) struct PeerSync {
    node: NodeId,
    directory: Arc<PeerDirectory>,
    /// Has no connections to close until it is set.
    transport: DeferredTransport,
    /// Incremented when the members or their shards change, and when a snapshot is restored.
    change_counter: watch::Sender<u64>,
    snapshot_count: AtomicU64,
    next: Arc<dyn ApplyObserver>,
}

impl PeerSync {
    pub(crate) fn new(
        node: NodeId,
        directory: Arc<PeerDirectory>,
        transport: DeferredTransport,
        next: Arc<dyn ApplyObserver>,
    ) -> Self {
        Self {
            node,
            directory,
            transport,
            change_counter: watch::Sender::new(0),
            snapshot_count: AtomicU64::new(0),
            next,
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.change_counter.subscribe()
    }

    /// How many times the state has been restored from a snapshot. A snapshot skips individual
    /// changes, so the broker registers its clients again whenever this count changes.
    pub(crate) fn snapshot_count(&self) -> u64 {
        self.snapshot_count.load(Relaxed)
    }

    fn update_peer(&self, member: &Member) {
        if member.id != self.node {
            PeerHint::from(member).add_to(&self.directory);
        }
    }

    fn remove_peer(&self, node: NodeId) {
        self.directory.mark_removed(node);
        if let Some(transport) = self.transport.get() {
            transport.disconnect(node);
        }
    }

    fn notify_subscribers(&self) {
        self.change_counter
            .send_modify(|count| *count = count.wrapping_add(1));
    }
}

impl ApplyObserver for PeerSync {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        // `None` is a blank or Raft membership entry, which may have changed the voters.
        let mut should_notify = applied.is_none();
        for change in applied.iter().flat_map(|applied| &applied.changes) {
            match change {
                Change::ClusterSet(cluster) => self.directory.set_cluster_version(cluster.version),
                Change::MemberSet(member) => self.update_peer(member),
                Change::MemberRemoved { node } => self.remove_peer(*node),
                _ => {}
            }
            should_notify |= change.affects_members();
        }
        if should_notify {
            self.notify_subscribers();
        }
        self.next.applied(state, applied);
    }

    fn restored(&self, state: &ClusterState) {
        self.directory
            .set_cluster_version(state.view().cluster_version());
        state
            .view()
            .members()
            .for_each(|member| self.update_peer(member));
        state.tombstones().for_each(|node| self.remove_peer(node));
        self.snapshot_count.fetch_add(1, Relaxed);
        self.notify_subscribers();
        self.next.restored(state);
    }
}
