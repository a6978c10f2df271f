//! The receiving end of message forwarding from one other node: passes each batch on exactly once
//! and in order, across reconnects.
//!
//! After a lost connection, the peer resumes the same link. It opens a new one when either node has
//! restarted or been marked down.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use quorate_mqtt::time::MonotonicTime;

use super::batch::BatchAcks;

/// A batch queued for the reactor that delivers its messages.
#[derive(Debug)]
pub(crate) struct ReceivedBatch {
    pub(crate) key: BatchKey,
    pub(crate) messages: Bytes,
    /// The messages' remaining lifetimes count from here, also while the batch waits.
    pub(crate) received_at: MonotonicTime,
}

/// Identifies a batch, so that it can be acknowledged after delivery.
#[derive(Debug)]
pub(crate) struct BatchKey {
    pub(crate) receiver: Arc<PeerReceiver>,
    pub(crate) link_id: u64,
    pub(crate) lane: u8,
    pub(crate) seq: u64,
}

/// Tracks which of a peer's batches have been received and acknowledged.
#[derive(Debug)]
pub(crate) struct PeerReceiver {
    pub(crate) node: NodeId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The peer's current link.
    link_id: u64,
    /// The sequence number of the last batch received in each lane.
    last_received: BTreeMap<u8, u64>,
    /// The batches whose messages have been delivered to the local sessions.
    acks: BatchAcks,
}

/// How an incoming batch relates to those already received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchStatus {
    New,
    /// Already received.
    Duplicate,
    /// Earlier batches are missing, which is a protocol violation.
    Gap,
    /// The peer has opened a newer link on another connection.
    StaleLink,
}

impl PeerReceiver {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            state: Mutex::default(),
        }
    }

    /// Starts or resumes a link. A higher ID resets the state; a lower one is ignored.
    pub(crate) fn open(&self, link_id: u64) {
        let mut state = self.state.lock();
        if state.link_id < link_id {
            *state = State {
                link_id,
                ..State::default()
            };
        }
    }

    /// The highest acknowledged sequence number in each lane, which tells the peer what to resend
    /// after a reconnect.
    pub(crate) fn acks(&self) -> BatchAcks {
        self.state.lock().acks.clone()
    }

    /// Calls `deliver` if the batch is the next one in its lane. After a reconnect, the old
    /// connection may still be read while the new one resends the same batches, so `deliver` runs
    /// under the lock to keep the order.
    pub(crate) fn receive(
        &self,
        link_id: u64,
        lane: u8,
        seq: u64,
        deliver: impl FnOnce(),
    ) -> BatchStatus {
        let mut state = self.state.lock();
        if state.link_id != link_id {
            return BatchStatus::StaleLink;
        }
        // Accept any sequence number for a lane's first batch. Numbering starts at 1, but this
        // receiver can be newer than the link: receivers are kept by node ID and only for current
        // members, and a node gets a new ID whenever it joins a cluster.
        let last_received = state
            .last_received
            .entry(lane)
            .or_insert(seq.saturating_sub(1));
        match seq {
            seq if seq <= *last_received => BatchStatus::Duplicate,
            seq if seq == *last_received + 1 => {
                *last_received = seq;
                deliver();
                BatchStatus::New
            }
            _ => BatchStatus::Gap,
        }
    }

    /// Records that the batch's messages have been delivered to the local sessions.
    pub(crate) fn ack(&self, link_id: u64, lane: u8, seq: u64) {
        let mut state = self.state.lock();
        if state.link_id == link_id {
            state.acks.record(link_id, lane, seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(receiver: &PeerReceiver, link_id: u64, lane: u8, seq: u64) -> BatchStatus {
        let mut is_delivered = false;
        let status = receiver.receive(link_id, lane, seq, || is_delivered = true);
        assert_eq!(is_delivered, status == BatchStatus::New);
        status
    }

    #[test]
    fn each_batch_is_delivered_once_across_reconnects() {
        let receiver = PeerReceiver::new(NodeId::new(1));
        receiver.open(7);
        for seq in 1..=3 {
            assert_eq!(receive(&receiver, 7, 0, seq), BatchStatus::New);
        }
        receiver.ack(7, 0, 2);
        // The sender reconnects without having received the ack.
        receiver.open(7);
        assert_eq!(receiver.acks().lanes, BTreeMap::from([(0, 2)]));
        assert_eq!(receive(&receiver, 7, 0, 3), BatchStatus::Duplicate);
        assert_eq!(receive(&receiver, 7, 0, 4), BatchStatus::New);
        assert_eq!(receive(&receiver, 7, 0, 6), BatchStatus::Gap);
        assert_eq!(receive(&receiver, 7, 1, 1), BatchStatus::New);
        assert_eq!(receive(&receiver, 7, 2, 40), BatchStatus::New);
        assert_eq!(receive(&receiver, 7, 2, 40), BatchStatus::Duplicate);
        assert_eq!(receive(&receiver, 7, 2, 42), BatchStatus::Gap);
    }

    #[test]
    fn new_link_restarts_numbering_and_supersedes_old_link() {
        let receiver = PeerReceiver::new(NodeId::new(1));
        receiver.open(7);
        receive(&receiver, 7, 0, 1);
        receiver.open(8);
        assert_eq!(receive(&receiver, 8, 0, 1), BatchStatus::New);
        // Frames of the old link that were still in flight.
        receiver.open(7);
        receiver.ack(7, 0, 1);
        assert_eq!(receive(&receiver, 7, 0, 2), BatchStatus::StaleLink);
        assert_eq!(receiver.acks(), BatchAcks::default());
        receiver.ack(8, 0, 1);
        assert_eq!(receiver.acks().lanes, BTreeMap::from([(0, 1)]));
    }
}
