//! Records the changes of each applied Raft entry in the feed's ring buffer.

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::feed::{self, FeedPoll, ResyncReason};
use quorate_model::state::reply::Applied;
use quorate_model::state::{ClusterState, StateSnapshot};
use tokio::sync::watch;
use tokio::time::Instant;

use super::ring::{FeedPosition, Ring, RingEntry, RingRange};
use crate::state::observer::ApplyObserver;

/// Size limit of the ring. Pinned entries may grow the ring to a fixed multiple of this size,
/// beyond which they are evicted too.
const RING_BYTES: usize = 64 << 20;
/// Size limit of the changes in one response. A larger entry is split across several responses.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Observes the Raft state machine: records each applied entry for the feed, then passes it on to
/// the observer it wraps.
pub(crate) struct FeedLog {
    /// `None` while the cluster has no replicants, which saves the ring's memory.
    ring: Mutex<Option<Ring>>,
    /// The revision of the last restored snapshot or entry that is not [quiet](Applied::is_quiet).
    /// Only those wake the long polls. It changes while `ring` is locked.
    announced: watch::Sender<Revision>,
    inner: Arc<dyn ApplyObserver>,
}

impl FeedLog {
    pub(crate) fn new(inner: Arc<dyn ApplyObserver>) -> Self {
        Self {
            ring: Mutex::default(),
            announced: watch::Sender::default(),
            inner,
        }
    }

    pub(crate) fn watch_announced(&self) -> watch::Receiver<Revision> {
        self.announced.subscribe()
    }

    /// The newest revisions, between which there are only quiet entries.
    pub(crate) fn quiet_revisions(&self) -> RangeInclusive<Revision> {
        let ring = self.ring.lock();
        let announced = *self.announced.borrow();
        let end = ring.as_ref().map_or(announced, |ring| ring.end().revision);
        announced..=end
    }

    /// Captures a snapshot for `node` and pins the entries that follow it. No entry can be applied
    /// between these two steps, because the caller holds a borrow of `state`.
    pub(crate) fn begin_snapshot(&self, node: NodeId, state: &ClusterState) -> StateSnapshot {
        if let Some(ring) = &mut *self.ring.lock() {
            ring.pin(node, state.revision());
        }
        state.view_snapshot()
    }

    pub(crate) fn renew_pin(&self, node: NodeId) {
        if let Some(ring) = &mut *self.ring.lock() {
            ring.renew_pin(node);
        }
    }

    /// Reads the changes after the poll's position and moves the pin of `node` there. Returns
    /// `None` if there is nothing to send yet. An error says why the replicant must start again
    /// from a snapshot.
    pub(crate) fn read_after(
        &self,
        node: NodeId,
        poll: &FeedPoll,
    ) -> Result<Option<RingRange>, ResyncReason> {
        let offset = usize::try_from(poll.offset).unwrap_or(usize::MAX);
        match &mut *self.ring.lock() {
            Some(ring) => {
                ring.pin(node, poll.after);
                ring.read_after(
                    node,
                    poll.after,
                    poll.chain_hash,
                    offset,
                    MAX_RESPONSE_BYTES,
                )
            }
            // This core has not yet applied the entry that admitted the replicant.
            None => Ok(None),
        }
    }

    pub(crate) fn last_revision(&self) -> Option<Revision> {
        self.ring.lock().as_ref().map(|ring| ring.end().revision)
    }

    /// Appends the entry that was just applied, creating or dropping the ring as replicants come
    /// and go. `applied` is `None` for blank and Raft membership entries.
    fn record(&self, state: &ClusterState, applied: Option<&Applied>) {
        let mut ring = self.ring.lock();
        if !applied.is_some_and(Applied::is_quiet) {
            self.announced.send_replace(state.revision());
        }
        if !state.view().has_replicants() {
            *ring = None;
        } else if let Some(ring) = &mut *ring {
            ring.push(RingEntry {
                position: position_of(state),
                applied_at: Instant::now(),
                changes: match applied {
                    Some(applied) if !applied.changes.is_empty() => {
                        feed::encode_changes(&applied.changes)
                    }
                    _ => Vec::new(),
                },
                notices: applied.map_or_else(Vec::new, |applied| applied.notices.clone()),
            });
        } else {
            *ring = Some(Ring::new(position_of(state), RING_BYTES));
        }
    }
}

impl ApplyObserver for FeedLog {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        tracing::trace!(
            target: feed::VIEW_LOG_TARGET,
            revision = %state.revision(),
            digest = %state.view().digest(),
            "applied"
        );
        self.record(state, applied);
        self.inner.applied(state, applied);
    }

    fn restored(&self, state: &ClusterState) {
        let has_replicants = state.view().has_replicants();
        // The state was replaced by a Raft snapshot, so the recorded entries no longer lead up to
        // it.
        let mut ring = self.ring.lock();
        *ring = has_replicants.then(|| Ring::new(position_of(state), RING_BYTES));
        self.announced.send_replace(state.revision());
        drop(ring);
        self.inner.restored(state);
    }
}

fn position_of(state: &ClusterState) -> FeedPosition {
    FeedPosition {
        revision: state.revision(),
        chain_hash: state.chain_hash(),
        digest: state.view().digest(),
    }
}
