//! Snapshots on their way to replicants, a piece at a time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::protocol::feed::{FeedRefusal, FeedResponse};
use quorate_model::state::StateSnapshot;
use tokio::time::Instant;

/// A transfer that nobody goes on with is given up: it holds a state of the past.
pub(super) const ABANDONED: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    by_node: Mutex<BTreeMap<NodeId, Transfer>>,
    turned_away: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Debug)]
struct Transfer {
    image: StateSnapshot,
    /// The piece that comes next.
    next: u32,
    /// The one before it, for whom its answer did not reach.
    last: Option<Piece>,
    touched: Instant,
}

#[derive(Debug, Clone)]
struct Piece {
    bytes: Vec<u8>,
    is_last: bool,
}

impl Transfers {
    /// The first piece begins a new transfer, of `image`.
    pub(crate) fn piece(
        &self,
        node: NodeId,
        piece: u32,
        image: impl FnOnce() -> StateSnapshot,
    ) -> FeedResponse {
        // Taken out meanwhile: others need not wait until the piece is made.
        let mut transfer = match piece {
            0 => Transfer::new(image()),
            _ => match locked(&self.by_node).remove(&node) {
                Some(transfer) => transfer,
                None => return FeedResponse::Refused(FeedRefusal::NoSuchPiece { piece }),
            },
        };
        let answer = match transfer.piece(piece) {
            Some(Piece { bytes, is_last }) => FeedResponse::Piece { bytes, is_last },
            None => FeedResponse::Refused(FeedRefusal::NoSuchPiece { piece }),
        };
        self.forget_abandoned();
        locked(&self.by_node).insert(node, transfer);
        answer
    }

    /// Says no when the replicant has been turned away a short time ago.
    pub(crate) fn turn_away(&self, node: NodeId) -> bool {
        let mut turned_away = locked(&self.turned_away);
        turned_away.retain(|_, at| at.elapsed() < ABANDONED);
        turned_away.insert(node, Instant::now()).is_none()
    }

    /// The replicant follows: it has all of it.
    pub(crate) fn end(&self, node: NodeId) {
        locked(&self.by_node).remove(&node);
        self.forget_abandoned();
    }

    /// Whenever anybody asks: those who have died do not, and others may need no snapshot.
    fn forget_abandoned(&self) {
        let mut by_node = locked(&self.by_node);
        by_node.retain(|_, transfer| transfer.touched.elapsed() < ABANDONED);
    }
}

/// Nothing panics while one of these is held.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Transfer {
    fn new(image: StateSnapshot) -> Self {
        Self {
            image,
            next: 0,
            last: None,
            touched: Instant::now(),
        }
    }

    fn piece(&mut self, piece: u32) -> Option<Piece> {
        self.touched = Instant::now();
        if piece + 1 == self.next {
            return self.last.clone();
        }
        if piece != self.next {
            return None;
        }
        let bytes = self.image.next_chunk()?;
        let is_last = self.image.is_over();
        self.next += 1;
        self.last = Some(Piece { bytes, is_last });
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::state::{ClusterState, RestoringView};

    use super::*;

    const NODE: NodeId = NodeId::new(1);

    #[test]
    fn a_piece_comes_again_for_whom_it_did_not_reach() {
        let transfers = Transfers::default();
        let state = ClusterState::new(1);
        let piece = |piece| transfers.piece(NODE, piece, || state.view_image());
        let refused = |piece| FeedResponse::Refused(FeedRefusal::NoSuchPiece { piece });
        assert_eq!(piece(1), refused(1));
        let mut restoring = RestoringView::default();
        let mut number = 0;
        loop {
            let first = piece(number);
            assert_eq!(piece(number), first);
            assert_eq!(piece(number + 2), refused(number + 2));
            let FeedResponse::Piece { bytes, is_last } = first else {
                panic!("{first:?}");
            };
            restoring.take(&bytes).unwrap();
            number += 1;
            if is_last {
                break;
            }
        }
        assert_eq!(piece(number), refused(number));
        assert_eq!(restoring.finish(1).unwrap().digest, state.view().digest());
        transfers.end(NODE);
        assert_eq!(piece(number), refused(number));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_kept_for_who_has_died() {
        let transfers = Transfers::default();
        let state = ClusterState::new(1);
        let begin = |node| transfers.piece(NodeId::new(node), 0, || state.view_image());
        let kept = || locked(&transfers.by_node).len();
        begin(1);
        tokio::time::advance(ABANDONED).await;
        // Another one begins, and one that has begun before follows.
        begin(2);
        assert_eq!(kept(), 1);
        tokio::time::advance(ABANDONED).await;
        transfers.end(NodeId::new(3));
        assert_eq!(kept(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_turned_away_twice_in_a_row() {
        let transfers = Transfers::default();
        assert!(transfers.turn_away(NODE) && !transfers.turn_away(NODE));
        tokio::time::advance(ABANDONED).await;
        assert!(transfers.turn_away(NODE));
    }
}
