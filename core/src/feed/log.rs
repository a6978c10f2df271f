//! Records the changes of each applied Raft entry in the feed's ring buffer.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::{Digest, NodeId, Revision};
use quorate_model::protocol::feed::{self, ResyncReason};
use quorate_model::state::reply::{Applied, Reach};
use quorate_model::state::{ClusterState, StateSnapshot};
use tokio::sync::watch;
use tokio::time::Instant;

use super::ring::{FeedPosition, Ring, RingEntry, RingRange};
use crate::state::observer::ApplyObserver;

/// Size limit of the ring. Pinned entries may grow the ring to a fixed multiple of this size,
/// beyond which they are evicted too.
const RING_BYTES: usize = 64 << 20;
/// Size limit of the changes in one response. A larger entry is split across several responses.
const MAX_RESPONSE_BYTES: usize = 256 * 1024;

/// How far a core has sent the feed to a replicant.
#[derive(Debug, Clone, Copy)]
pub(super) struct SentPosition {
    pub(super) revision: Revision,
    pub(super) chain_hash: Digest,
    /// The bytes of the next entry's changes that have been sent as pages.
    pub(super) paged_bytes: usize,
}

impl SentPosition {
    pub(super) fn advance(&mut self, sent: &RingRange) {
        if sent.end.revision > self.revision {
            self.paged_bytes = 0;
        }
        self.paged_bytes += sent.partial.len();
        self.revision = sent.end.revision;
        self.chain_hash = sent.end.chain_hash;
    }
}

/// Observes the Raft state machine: records each applied entry for the feed, then passes it on to
/// the observer it wraps.
pub(crate) struct FeedLog {
    /// `None` while the cluster has no replicants, which saves the ring's memory.
    ring: Mutex<Option<Ring>>,
    /// The revision of the last restored snapshot or entry that is not [quiet](Reach::Proposers).
    /// Only those wake all replicants. It changes while `ring` is locked.
    announced: watch::Sender<Revision>,
    /// The same for [`Reach::Watermark`]: the last revision for whose visibility something may
    /// wait. At most `announced`.
    awaited: watch::Sender<Revision>,
    /// For each subscribed replicant, the revision of the last quiet entry that it waits for.
    proposed: Mutex<BTreeMap<NodeId, watch::Sender<Revision>>>,
    inner: Arc<dyn ApplyObserver>,
}

impl FeedLog {
    pub(crate) fn new(inner: Arc<dyn ApplyObserver>) -> Self {
        Self {
            ring: Mutex::default(),
            announced: watch::Sender::default(),
            awaited: watch::Sender::default(),
            proposed: Mutex::default(),
            inner,
        }
    }

    pub(crate) fn watch_announced(&self) -> watch::Receiver<Revision> {
        self.announced.subscribe()
    }

    pub(crate) fn watch_awaited(&self) -> watch::Receiver<Revision> {
        self.awaited.subscribe()
    }

    pub(super) fn watch_proposed_by(&self, node: NodeId) -> watch::Receiver<Revision> {
        let mut proposed = self.proposed.lock();
        proposed.retain(|_, sender| !sender.is_closed());
        proposed.entry(node).or_default().subscribe()
    }

    /// The newest revisions, between which no entry needs the watermark.
    pub(crate) fn unawaited_revisions(&self) -> RangeInclusive<Revision> {
        let ring = self.ring.lock();
        let awaited = *self.awaited.borrow();
        let end = ring.as_ref().map_or(awaited, |ring| ring.end().revision);
        awaited..=end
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

    /// Keeps the entries after `revision` for `node`.
    pub(super) fn pin(&self, node: NodeId, revision: Revision) {
        if let Some(ring) = &mut *self.ring.lock() {
            ring.pin(node, revision);
        }
    }

    /// Returns `None` if there is nothing to send yet. An error says why the replicant must start
    /// again from a snapshot.
    pub(super) fn read_after(
        &self,
        node: NodeId,
        sent: SentPosition,
    ) -> Result<Option<RingRange>, ResyncReason> {
        match &*self.ring.lock() {
            Some(ring) => ring.read_after(
                node,
                sent.revision,
                sent.chain_hash,
                sent.paged_bytes,
                MAX_RESPONSE_BYTES,
            ),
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
        if let Some(quiet) = applied.filter(|applied| applied.reach == Reach::Proposers) {
            let proposed = self.proposed.lock();
            for sender in quiet
                .waiting_nodes
                .iter()
                .filter_map(|node| proposed.get(node))
            {
                sender.send_replace(state.revision());
            }
        } else {
            self.announced.send_replace(state.revision());
        }
        if applied.is_none_or(|applied| applied.reach == Reach::Watermark) {
            self.awaited.send_replace(state.revision());
        }
        if !state.view().has_replicants() {
            *ring = None;
        } else if let Some(ring) = &mut *ring {
            ring.push(RingEntry {
                position: position_of(state),
                applied_at: Instant::now(),
                changes: match applied {
                    Some(applied) if !applied.changes.is_empty() => {
                        feed::encode_changes(&applied.changes).into()
                    }
                    _ => Box::default(),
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
        self.awaited.send_replace(state.revision());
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
