//! Takes note of every entry for those who follow.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::feed::{self, FeedPoll, ResyncReason};
use quorate_model::state::reply::Applied;
use quorate_model::state::{ClusterState, StateSnapshot};
use tokio::sync::watch;

use super::ring::{FeedPosition, Ring, RingEntry, RingRange};
use crate::state::observer::ApplyObserver;

/// What the core keeps of the last entries.
const RING_BYTES: usize = 64 << 20;
/// Changes per response. Larger entries are paged.
const ANSWER_BYTES: usize = 1 << 20;

/// An observer that hands every step on to another one, too.
pub(crate) struct FeedLog {
    /// None while the cluster has no replicants: nobody could follow, and a core alone
    /// stays small.
    ring: Mutex<Option<Ring>>,
    /// Counts the entries.
    changed: watch::Sender<u64>,
    next: Arc<dyn ApplyObserver>,
}

impl FeedLog {
    pub(crate) fn new(next: Arc<dyn ApplyObserver>) -> Self {
        Self {
            ring: Mutex::default(),
            changed: watch::Sender::new(0),
            next,
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Captures a snapshot for `node` and pins the entries that follow it. The caller's borrow
    /// of `state` keeps entries from being applied in between.
    pub(crate) fn begin_snapshot(&self, node: NodeId, state: &ClusterState) -> StateSnapshot {
        if let Some(ring) = &mut *self.locked() {
            ring.pin(node, state.revision());
        }
        state.view_image()
    }

    pub(crate) fn renew_pin(&self, node: NodeId) {
        if let Some(ring) = &mut *self.locked() {
            ring.renew_pin(node);
        }
    }

    /// Reads from the follower's position and moves its pin there.
    pub(crate) fn after(
        &self,
        node: NodeId,
        follow: &FeedPoll,
    ) -> Result<Option<RingRange>, ResyncReason> {
        let offset = usize::try_from(follow.offset).unwrap_or(usize::MAX);
        match &mut *self.locked() {
            Some(ring) => {
                ring.pin(node, follow.after);
                ring.after(node, follow.after, follow.chain, offset, ANSWER_BYTES)
            }
            // The state has not come to the entry that lets the replicant in.
            None => Ok(None),
        }
    }

    pub(crate) fn end(&self) -> Option<Revision> {
        self.locked().as_ref().map(|ring| ring.end().revision)
    }

    fn locked(&self) -> MutexGuard<'_, Option<Ring>> {
        // A ring that is half changed is seen at the next entry, which panics.
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, state: &ClusterState, applied: Option<&Applied>) {
        let mut ring = self.locked();
        if !state.view().has_replicants() {
            *ring = None;
        } else if let Some(ring) = &mut *ring {
            ring.push(RingEntry {
                mark: mark_of(state),
                changes: match applied {
                    Some(applied) if !applied.changes.is_empty() => {
                        feed::encode_changes(&applied.changes)
                    }
                    _ => Vec::new(),
                },
                notices: applied.map_or_else(Vec::new, |applied| applied.notices.clone()),
            });
        } else {
            *ring = Some(Ring::new(mark_of(state), RING_BYTES));
        }
    }

    fn tell(&self) {
        self.changed
            .send_modify(|count| *count = count.wrapping_add(1));
    }
}

impl ApplyObserver for FeedLog {
    fn applied(&self, state: &ClusterState, applied: Option<&Applied>) {
        tracing::trace!(
            target: feed::VIEW_EVENTS,
            revision = %state.revision(),
            digest = %state.view().digest(),
            "applied"
        );
        self.note(state, applied);
        self.tell();
        self.next.applied(state, applied);
    }

    fn restored(&self, state: &ClusterState) {
        let is_followed = state.view().has_replicants();
        *self.locked() = is_followed.then(|| Ring::new(mark_of(state), RING_BYTES));
        self.tell();
        self.next.restored(state);
    }
}

fn mark_of(state: &ClusterState) -> FeedPosition {
    FeedPosition {
        revision: state.revision(),
        chain: state.chain(),
        digest: state.view().digest(),
    }
}
