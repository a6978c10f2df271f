//! What has come from one other node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_model::ids::NodeId;

use super::batch::BatchAcks;

/// A batch on its way to the reactor that hands it out.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) key: BatchKey,
    pub(crate) messages: Bytes,
}

/// Tells a batch from all others.
#[derive(Debug)]
pub(crate) struct BatchKey {
    pub(crate) from: Arc<PeerReceiver>,
    pub(super) line: u64,
    pub(super) lane: u8,
    pub(super) number: u64,
}

/// Knows which batches have come, over whatever connection.
#[derive(Debug)]
pub(crate) struct PeerReceiver {
    pub(crate) node: NodeId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the other node's line.
    line: u64,
    /// The last batch that came, in each lane.
    taken: BTreeMap<u8, u64>,
    /// Those whose messages are with their receivers.
    accepted: BatchAcks,
}

/// What is to be done with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    New,
    /// It has come before.
    Known,
    /// Others are missing before it: the sender breaks the rules.
    Gap,
    /// The node has begun another line over another connection.
    Over,
}

impl PeerReceiver {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            state: Mutex::default(),
        }
    }

    /// A line begins or goes on. Later ones have higher numbers.
    pub(super) fn open(&self, line: u64) {
        let mut state = self.locked();
        if state.line < line {
            *state = State {
                line,
                ..State::default()
            };
        }
    }

    pub(super) fn accepted(&self) -> BatchAcks {
        self.locked().accepted.clone()
    }

    /// Hands a batch on if it is the next one. Two connections may bring the same batches
    /// at once, so it is handed on before another one can be taken.
    pub(super) fn take(&self, line: u64, lane: u8, number: u64, hand_on: impl FnOnce()) -> Verdict {
        let mut state = self.locked();
        if state.line != line {
            return Verdict::Over;
        }
        // The first one may have a higher number: the node knew this one by another id, or has
        // one itself, and what came before was accepted then.
        let taken = state.taken.entry(lane).or_insert(number.saturating_sub(1));
        match number {
            number if number <= *taken => Verdict::Known,
            number if number == *taken + 1 => {
                *taken = number;
                hand_on();
                Verdict::New
            }
            _ => Verdict::Gap,
        }
    }

    /// The batch is with its receivers.
    pub(super) fn accept(&self, line: u64, lane: u8, number: u64) {
        let mut state = self.locked();
        if state.line == line {
            state.accepted.note(line, lane, number);
        }
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it is held.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(intake: &PeerReceiver, line: u64, lane: u8, number: u64) -> Verdict {
        let mut is_handed_on = false;
        let verdict = intake.take(line, lane, number, || is_handed_on = true);
        assert_eq!(is_handed_on, verdict == Verdict::New);
        verdict
    }

    #[test]
    fn each_batch_is_taken_once_over_whatever_connection() {
        let intake = PeerReceiver::new(NodeId::new(1));
        intake.open(7);
        for number in 1..=3 {
            assert_eq!(take(&intake, 7, 0, number), Verdict::New);
        }
        intake.accept(7, 0, 2);
        // Another connection: the sender has heard of nothing.
        intake.open(7);
        assert_eq!(intake.accepted().lanes, BTreeMap::from([(0, 2)]));
        assert_eq!(take(&intake, 7, 0, 3), Verdict::Known);
        assert_eq!(take(&intake, 7, 0, 4), Verdict::New);
        assert_eq!(take(&intake, 7, 0, 6), Verdict::Gap);
        assert_eq!(take(&intake, 7, 1, 1), Verdict::New);
        assert_eq!(take(&intake, 7, 2, 40), Verdict::New);
        assert_eq!(take(&intake, 7, 2, 40), Verdict::Known);
        assert_eq!(take(&intake, 7, 2, 42), Verdict::Gap);
    }

    #[test]
    fn another_line_counts_from_the_beginning_and_ends_those_before() {
        let intake = PeerReceiver::new(NodeId::new(1));
        intake.open(7);
        take(&intake, 7, 0, 1);
        intake.open(8);
        assert_eq!(take(&intake, 8, 0, 1), Verdict::New);
        // What was still on its way when the sender began anew.
        intake.open(7);
        intake.accept(7, 0, 1);
        assert_eq!(take(&intake, 7, 0, 2), Verdict::Over);
        assert_eq!(intake.accepted(), BatchAcks::default());
        intake.accept(8, 0, 1);
        assert_eq!(intake.accepted().lanes, BTreeMap::from([(0, 1)]));
    }
}
