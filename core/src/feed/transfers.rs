//! The snapshots that this core is sending to replicants, one chunk per request and at most one
//! transfer per replicant. The leader may *redirect* a replicant to another core instead.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use quorate_model::protocol::feed::{FeedRefusal, FeedResponse};
use quorate_model::state::StateSnapshot;
use tokio::time::Instant;

/// A transfer that is idle for this long is dropped, because it keeps an old copy of the state in
/// memory. After the same time, the core forgets a redirect, and stops keeping feed entries for a
/// silent replicant.
pub(super) const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    by_node: Mutex<BTreeMap<NodeId, Transfer>>,
    /// When each replicant was last told to get its snapshot from another core.
    redirected: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Debug)]
struct Transfer {
    snapshot: StateSnapshot,
    next_index: u32,
    /// The most recently sent chunk, kept in case the response was lost.
    previous_chunk: Option<Chunk>,
    last_used: Instant,
}

#[derive(Debug, Clone)]
struct Chunk {
    bytes: Vec<u8>,
    is_last: bool,
}

impl Transfers {
    /// Returns chunk `index` of the snapshot for `node`. Index 0 starts a new transfer.
    pub(crate) fn chunk(
        &self,
        node: NodeId,
        index: u32,
        capture_snapshot: impl FnOnce() -> StateSnapshot,
    ) -> FeedResponse {
        // Removed from the map while the chunk is encoded, so that other transfers are not blocked.
        let mut transfer = match index {
            0 => Transfer::new(capture_snapshot()),
            _ => match self.by_node.lock().remove(&node) {
                Some(transfer) => transfer,
                None => return FeedResponse::Refused(FeedRefusal::NoSuchChunk { chunk: index }),
            },
        };
        let response = match transfer.chunk(index) {
            Some(Chunk { bytes, is_last }) => FeedResponse::SnapshotChunk { bytes, is_last },
            None => FeedResponse::Refused(FeedRefusal::NoSuchChunk { chunk: index }),
        };
        self.remove_abandoned();
        self.by_node.lock().insert(node, transfer);
        response
    }

    /// Records that `node` is being redirected to another core. Returns `false` if it was already
    /// redirected recently: it has then found no other core, and this one should serve it.
    pub(crate) fn try_redirect(&self, node: NodeId) -> bool {
        let mut redirected = self.redirected.lock();
        redirected.retain(|_, redirected_at| redirected_at.elapsed() < ABANDON_TIMEOUT);
        redirected.insert(node, Instant::now()).is_none()
    }

    /// Drops the transfer of a replicant that has subscribed, and so has the whole snapshot.
    pub(crate) fn finish(&self, node: NodeId) {
        self.by_node.lock().remove(&node);
        self.remove_abandoned();
    }

    /// Drops idle transfers. Runs on every heartbeat and on snapshot requests, because a further
    /// snapshot request may never come.
    fn remove_abandoned(&self) {
        let mut by_node = self.by_node.lock();
        by_node.retain(|_, transfer| transfer.last_used.elapsed() < ABANDON_TIMEOUT);
    }
}

impl Transfer {
    fn new(snapshot: StateSnapshot) -> Self {
        Self {
            snapshot,
            next_index: 0,
            previous_chunk: None,
            last_used: Instant::now(),
        }
    }

    /// Returns the next chunk, or repeats the previous one. Returns `None` for any other `index`,
    /// or past the end of the snapshot.
    fn chunk(&mut self, index: u32) -> Option<Chunk> {
        self.last_used = Instant::now();
        if index.checked_add(1) == Some(self.next_index) {
            return self.previous_chunk.clone();
        }
        if index != self.next_index {
            return None;
        }
        let bytes = self.snapshot.next_chunk()?;
        let is_last = self.snapshot.is_finished();
        self.next_index += 1;
        self.previous_chunk = Some(Chunk { bytes, is_last });
        self.previous_chunk.clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::state::{ClusterState, RestoringView};

    use super::*;

    const NODE: NodeId = NodeId::new(1);

    #[test]
    fn last_chunk_can_be_requested_again() {
        let transfers = Transfers::default();
        let state = ClusterState::new(1);
        let chunk = |chunk| transfers.chunk(NODE, chunk, || state.view_snapshot());
        let refused = |index| FeedResponse::Refused(FeedRefusal::NoSuchChunk { chunk: index });
        assert_eq!(chunk(1), refused(1));
        let mut restoring = RestoringView::new(1, NODE);
        let mut index = 0;
        loop {
            let first = chunk(index);
            assert_eq!(chunk(index), first);
            assert_eq!(chunk(index + 2), refused(index + 2));
            assert_eq!(chunk(u32::MAX), refused(u32::MAX));
            let FeedResponse::SnapshotChunk { bytes, is_last } = first else {
                panic!("{first:?}");
            };
            restoring.push(&bytes).unwrap();
            index += 1;
            if is_last {
                break;
            }
        }
        assert_eq!(chunk(index), refused(index));
        assert_eq!(restoring.finish().unwrap().digest, state.view().digest());
        transfers.finish(NODE);
        assert_eq!(chunk(index), refused(index));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_transfers_are_removed() {
        let transfers = Transfers::default();
        let state = ClusterState::new(1);
        let start = |node| transfers.chunk(NodeId::new(node), 0, || state.view_snapshot());
        let transfer_count = || transfers.by_node.lock().len();
        start(1);
        tokio::time::advance(ABANDON_TIMEOUT).await;
        // Both another node's snapshot request and its heartbeat trigger the clean-up.
        start(2);
        assert_eq!(transfer_count(), 1);
        tokio::time::advance(ABANDON_TIMEOUT).await;
        transfers.finish(NodeId::new(3));
        assert_eq!(transfer_count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn replicant_is_not_redirected_twice_in_a_row() {
        let transfers = Transfers::default();
        assert!(transfers.try_redirect(NODE) && !transfers.try_redirect(NODE));
        tokio::time::advance(ABANDON_TIMEOUT).await;
        assert!(transfers.try_redirect(NODE));
    }
}
