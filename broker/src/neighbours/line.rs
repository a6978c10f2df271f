//! The way to one life of another node.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_model::ids::Origin;
use tokio::sync::Notify;

use super::batch::{BatchAcks, BatchWriter, Frame, HEADER_BYTES};
use crate::seat::ReactorNumber;

/// With more than that on its way, no more is read from clients that publish to the node.
const CROWDED_BYTES: usize = 8 * 1024 * 1024;
/// Beyond that, nothing more is taken for the node: each client that is held has published one
/// message too many, and may come back with another one.
const FULL_BYTES: usize = 256 * 1024 * 1024;
/// What is sent at once, unless a single batch is more.
const SENT_AT_ONCE: usize = 256 * 1024;

/// Somebody who waits until a batch is accepted; a number of the reactor that sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingAckId {
    pub(crate) place: u32,
    pub(crate) tenant: u32,
}

/// How much is on its way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Light,
    /// Who publishes to it has to wait.
    Heavy,
    /// The same, and it cannot be reached: who publishes what may be lost need not wait.
    Stuck,
    /// Nobody may publish to it.
    Full,
}

/// What an acceptance, or the end of the line, is to the reactors.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerEvents {
    /// Who waits no longer, by reactor.
    pub(crate) accepted: BTreeMap<ReactorNumber, Vec<PendingAckId>>,
    /// What a node that is gone had not accepted, by the reactors that sent it.
    pub(crate) orphans: BTreeMap<ReactorNumber, Vec<UnackedBatch>>,
    /// Those who had to stop may go on, or have to look again at why.
    pub(crate) has_other_load: bool,
}

/// The messages of a batch whose receivers are gone with their node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnackedBatch {
    /// For [`read_messages`](super::read_messages).
    pub(crate) messages: Bytes,
    pub(crate) waiting: Vec<PendingAckId>,
}

impl UnackedBatch {
    pub(crate) fn new(batch: BatchWriter, waiting: Vec<PendingAckId>) -> Self {
        Self {
            messages: batch.into_messages(),
            waiting,
        }
    }
}

#[derive(Debug)]
pub(crate) struct PeerSender {
    pub(crate) to: Origin,
    /// Higher than that of any other one that this node had before.
    pub(super) number: u64,
    state: Mutex<State>,
    /// There is something to be sent, or the line has ended.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<ReactorNumber, Lane>,
    bytes: usize,
    /// What this node has accepted from the other one, and has not said.
    accepted: BatchAcks,
    /// The other node has accepted something since it was last looked.
    has_moved: bool,
    /// It does not reach this one, so this one may not reach it.
    is_doubted: bool,
    /// No way has led to it since it has last accepted something.
    is_out_of_reach: bool,
    is_over: bool,
}

#[derive(Debug, Default)]
struct Lane {
    /// Of the last batch.
    number: u64,
    /// The oldest first.
    batches: VecDeque<Batch>,
    /// How many of them are on their way over the present connection.
    sent: usize,
}

#[derive(Debug)]
struct Batch {
    number: u64,
    bytes: Bytes,
    waiting: Vec<PendingAckId>,
}

impl PeerSender {
    pub(crate) fn new(to: Origin, number: u64) -> Self {
        Self {
            to,
            number,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Sends a batch. Gives it back if the node is gone.
    pub(crate) fn send(
        &self,
        reactor: ReactorNumber,
        batch: BatchWriter,
        waiting: Vec<PendingAckId>,
    ) -> Result<Load, UnackedBatch> {
        let load = {
            let mut state = self.locked();
            if state.is_over {
                return Err(UnackedBatch::new(batch, waiting));
            }
            let lane = state.lanes.entry(reactor).or_default();
            lane.number += 1;
            let bytes = batch.seal(reactor.0, lane.number);
            let size = bytes.len();
            lane.batches.push_back(Batch {
                number: lane.number,
                bytes,
                waiting,
            });
            state.bytes += size;
            state.load()
        };
        self.changed.notify_one();
        Ok(load)
    }

    /// Has the other node told that this one has its batch.
    pub(super) fn accept(&self, line: u64, lane: u8, number: u64) {
        self.locked().accepted.note(line, lane, number);
        self.changed.notify_one();
    }

    /// Has it told again, after a connection on which that may have been lost.
    pub(super) fn accept_all(&self, accepted: &BatchAcks) {
        for (lane, number) in &accepted.lanes {
            self.accept(accepted.line, *lane, *number);
        }
    }

    pub(super) fn doubt(&self) {
        self.locked().is_doubted = true;
    }

    /// Whether it is to be asked if the other node is still there: something waits for it,
    /// and nothing has come since this was asked last.
    pub(super) fn is_doubtful(&self) -> bool {
        let mut state = self.locked();
        let has_moved = mem::take(&mut state.has_moved);
        let mut lanes = state.lanes.values();
        let waits = lanes.any(|lane| lane.sent > 0);
        mem::take(&mut state.is_doubted) || (waits && !has_moved)
    }

    /// There is a new connection, and nobody knows what came over the last one.
    pub(super) fn rewind(&self) {
        for lane in self.locked().lanes.values_mut() {
            lane.sent = 0;
        }
    }

    /// Whether there is anything that was not sent over the present connection.
    pub(super) fn has_news(&self) -> bool {
        let state = self.locked();
        let mut lanes = state.lanes.values();
        !state.accepted.lanes.is_empty() || lanes.any(|lane| lane.sent < lane.batches.len())
    }

    /// Takes what is to be sent next; nothing comes if there is nothing.
    pub(super) fn take(&self, frames: &mut Vec<Bytes>) {
        let mut state = self.locked();
        let accepted = mem::take(&mut state.accepted);
        if !accepted.lanes.is_empty() {
            frames.push(Frame::acceptances(&accepted));
        }
        let mut taken = 0;
        for lane in state.lanes.values_mut() {
            while taken < SENT_AT_ONCE
                && let Some(batch) = lane.batches.get(lane.sent)
            {
                taken += batch.bytes.len();
                frames.push(batch.bytes.clone());
                lane.sent += 1;
            }
        }
    }

    /// The other node has those batches, and all before them.
    pub(super) fn accepted(&self, accepted: &BatchAcks) -> PeerEvents {
        let mut relief = PeerEvents::default();
        if accepted.line != self.number {
            // They are of the line that was there before this one.
            return relief;
        }
        let mut state = self.locked();
        state.has_moved = true;
        let before = state.load();
        state.is_out_of_reach = false;
        let mut bytes = 0;
        for (lane, number) in &accepted.lanes {
            let reactor = ReactorNumber(*lane);
            let Some(lane) = state.lanes.get_mut(&reactor) else {
                continue;
            };
            while lane.batches.front().is_some_and(|it| it.number <= *number)
                && let Some(batch) = lane.batches.pop_front()
            {
                lane.sent = lane.sent.saturating_sub(1);
                bytes += batch.bytes.len();
                if !batch.waiting.is_empty() {
                    let accepted = relief.accepted.entry(reactor).or_default();
                    accepted.extend(batch.waiting);
                }
            }
        }
        state.bytes -= bytes;
        relief.has_other_load = state.load() != before;
        relief
    }

    /// No way leads to the node.
    pub(super) fn lose_reach(&self) -> PeerEvents {
        let mut state = self.locked();
        let before = state.load();
        state.is_out_of_reach = true;
        PeerEvents {
            has_other_load: state.load() != before,
            ..PeerEvents::default()
        }
    }

    /// The node is down by the cluster's decision.
    pub(super) fn end(&self) -> PeerEvents {
        let mut relief = PeerEvents::default();
        {
            let mut state = self.locked();
            state.is_over = true;
            relief.has_other_load = state.load() != Load::Light;
            state.bytes = 0;
            for (reactor, lane) in mem::take(&mut state.lanes) {
                let orphans = lane.batches.into_iter().map(|batch| UnackedBatch {
                    messages: batch.bytes.slice(HEADER_BYTES..),
                    waiting: batch.waiting,
                });
                relief.orphans.insert(reactor, orphans.collect());
            }
        }
        self.changed.notify_one();
        relief
    }

    /// Whether the other node has accepted all that was sent.
    pub(super) fn is_empty(&self) -> bool {
        self.locked().bytes == 0
    }

    pub(super) fn is_over(&self) -> bool {
        self.locked().is_over
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it is held.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    const fn load(&self) -> Load {
        match (self.bytes, self.is_out_of_reach) {
            (FULL_BYTES.., _) => Load::Full,
            (CROWDED_BYTES.., true) => Load::Stuck,
            (CROWDED_BYTES.., false) => Load::Heavy,
            _ => Load::Light,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Incarnation, NodeId};
    use quorate_model::retained::QoS;
    use quorate_mqtt::message::{MessageMeta, MessageRef};
    use quorate_mqtt::moment::MonotonicTime;

    use super::*;
    use crate::neighbours::read_messages;

    const ZERO: ReactorNumber = ReactorNumber(0);
    const ONE: ReactorNumber = ReactorNumber(1);

    #[test]
    fn the_load_depends_on_what_is_on_its_way() {
        let load = |bytes, is_out_of_reach| {
            let state = State {
                bytes,
                is_out_of_reach,
                ..State::default()
            };
            state.load()
        };
        assert_eq!(load(CROWDED_BYTES - 1, true), Load::Light);
        assert_eq!(load(CROWDED_BYTES, false), Load::Heavy);
        assert_eq!(load(FULL_BYTES - 1, true), Load::Stuck);
        assert_eq!(load(FULL_BYTES, false), Load::Full);
    }

    fn line() -> PeerSender {
        let to = Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(1),
        };
        PeerSender::new(to, 8)
    }

    fn batch(payload: usize) -> BatchWriter {
        let traits = MessageMeta {
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        let payload = vec![0; payload];
        let mut batch = BatchWriter::default();
        let message = MessageRef::new(traits, "t", &[], &payload);
        batch.add(
            &message,
            std::iter::empty::<&str>(),
            0,
            MonotonicTime::NEVER,
        );
        batch
    }

    #[test]
    fn a_batch_without_messages_leaves_nothing_behind() {
        let line = line();
        let sent = line.send(ZERO, BatchWriter::default(), vec![who(1)]);
        assert_eq!(sent, Ok(Load::Light));
        assert!(!line.is_empty());
        let relief = accepted(&line, 0, 1);
        assert_eq!(relief.accepted[&ZERO], [who(1)]);
        assert!(line.is_empty());
    }

    fn accepted(line: &PeerSender, lane: u8, number: u64) -> PeerEvents {
        let mut accepted = BatchAcks::default();
        accepted.note(line.number, lane, number);
        line.accepted(&accepted)
    }

    fn who(place: u32) -> PendingAckId {
        PendingAckId { place, tenant: 0 }
    }

    /// The lanes and numbers of the batches that are to be sent.
    fn taken(line: &PeerSender) -> Vec<(u8, u64)> {
        let mut frames = Vec::new();
        line.take(&mut frames);
        let frames = frames.iter().map(|frame| Frame::read(frame).unwrap());
        frames
            .filter_map(|frame| match frame {
                Frame::Batch { lane, number, .. } => Some((lane, number)),
                _ => None,
            })
            .collect()
    }

    #[test]
    fn what_is_not_accepted_is_sent_again_and_nothing_else() {
        let line = line();
        for place in 0..3 {
            assert_eq!(line.send(ZERO, batch(1), vec![who(place)]), Ok(Load::Light));
        }
        line.send(ONE, batch(1), Vec::new()).unwrap();
        assert_eq!(taken(&line), [(0, 1), (0, 2), (0, 3), (1, 1)]);
        assert_eq!(taken(&line), []);
        let relief = accepted(&line, 0, 2);
        assert_eq!(relief.accepted[&ZERO], [who(0), who(1)]);
        line.rewind();
        assert_eq!(taken(&line), [(0, 3), (1, 1)]);
        // It came over the last connection, late.
        assert_eq!(accepted(&line, 0, 2), PeerEvents::default());
        assert_eq!(accepted(&line, 0, 3).accepted[&ZERO], [who(2)]);
        assert_eq!(accepted(&line, 1, 1), PeerEvents::default());
        line.rewind();
        assert_eq!(taken(&line), []);
    }

    #[test]
    fn what_was_accepted_of_another_line_says_nothing_of_this_one() {
        let line = line();
        line.send(ZERO, batch(1), vec![who(0)]).unwrap();
        let mut earlier = BatchAcks::default();
        earlier.note(line.number - 1, 0, 9);
        assert_eq!(line.accepted(&earlier), PeerEvents::default());
        assert_eq!(accepted(&line, 0, 1).accepted[&ZERO], [who(0)]);
    }

    #[test]
    fn a_node_is_doubted_that_accepts_nothing() {
        let line = line();
        assert!(!line.is_doubtful());
        for _ in 0..2 {
            line.send(ZERO, batch(1), Vec::new()).unwrap();
        }
        assert!(!line.is_doubtful());
        taken(&line);
        assert!(line.is_doubtful());
        accepted(&line, 0, 1);
        assert!(!line.is_doubtful());
        assert!(line.is_doubtful());
        accepted(&line, 0, 2);
        line.doubt();
        assert!(line.is_doubtful());
        assert!(!line.is_doubtful());
    }

    #[test]
    fn nobody_waits_for_a_node_that_is_gone() {
        let line = line();
        line.send(ONE, batch(1), vec![who(5)]).unwrap();
        let orphans = &line.end().orphans[&ONE];
        assert_eq!((orphans.len(), &orphans[0].waiting), (1, &vec![who(5)]));
        let mut topics = Vec::new();
        let read = read_messages(&orphans[0].messages, MonotonicTime::NEVER, |received| {
            topics.push(received.message.topic.to_owned());
        });
        assert_eq!((read, topics), (Ok(()), vec!["t".to_owned()]));
        let back = line.send(ONE, batch(1), vec![who(6)]).unwrap_err();
        assert_eq!(back.messages, orphans[0].messages);
        assert_eq!(back.waiting, [who(6)]);
        assert_eq!(taken(&line), []);
    }

    #[test]
    fn who_fills_it_is_told_and_told_again_when_there_is_room() {
        let line = line();
        let half = CROWDED_BYTES / 2;
        let send = || line.send(ZERO, batch(half), Vec::new());
        assert!(!line.lose_reach().has_other_load);
        assert_eq!([send(), send()], [Ok(Load::Light), Ok(Load::Stuck)]);
        // A large batch goes alone.
        assert_eq!(taken(&line), [(0, 1)]);
        assert!(accepted(&line, 0, 1).has_other_load);
        assert!(!accepted(&line, 0, 2).has_other_load);
        assert_eq!([send(), send()], [Ok(Load::Light), Ok(Load::Heavy)]);
        assert!(line.lose_reach().has_other_load);
        assert!(!line.lose_reach().has_other_load);
        assert!(accepted(&line, 0, 2).has_other_load);
        assert_eq!(send(), Ok(Load::Heavy));
    }
}
