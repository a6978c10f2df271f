//! A subscribing client of the load generator, and its per-publisher checks for lost, duplicated
//! and reordered messages.

use super::publisher::Publisher;
use crate::load::payload_header::PayloadHeader;
use crate::load::sequence::{Arrival, CompleteTracker, SparseTracker};
use crate::load::subscribe_queue::SubscribeQueue;

/// A client that subscribes and verifies the messages it receives.
#[derive(Clone, Debug)]
pub struct Subscriber {
    pub client_id: String,
    pub subscriptions: SubscribeQueue,
    pub flow_index: usize,
    /// Position among the subscribers of its `Flow`.
    pub index_in_flow: usize,
    pub check: SequenceCheck,
}

/// Checks the sequence numbers that a subscriber receives. Tracker `i` follows the publisher whose
/// ID is `first_publisher + i`.
#[derive(Clone, Debug)]
pub struct SequenceCheck {
    first_publisher: u32,
    trackers: Trackers,
}

#[derive(Clone, Debug)]
enum Trackers {
    Complete(Vec<CompleteTracker>),
    Sparse(Vec<SparseTracker>),
}

impl SequenceCheck {
    /// The subscriber should receive every message of these publishers.
    pub fn complete(first_publisher: u32, publishers: usize) -> Self {
        Self {
            first_publisher,
            trackers: Trackers::Complete(vec![CompleteTracker::default(); publishers]),
        }
    }

    /// Gaps are allowed: the subscription is shared, or its filters match only some messages.
    pub fn sparse(first_publisher: u32, publishers: usize) -> Self {
        Self {
            first_publisher,
            trackers: Trackers::Sparse(vec![SparseTracker::default(); publishers]),
        }
    }

    /// Classifies a received message. Returns `None` if it comes from an unexpected publisher.
    #[inline]
    pub fn on_arrival(&mut self, header: PayloadHeader) -> Option<Arrival> {
        let index = header.publisher.checked_sub(self.first_publisher)? as usize;
        Some(match &mut self.trackers {
            Trackers::Complete(trackers) => trackers.get_mut(index)?.on_arrival(header.sequence),
            Trackers::Sparse(trackers) => trackers.get_mut(index)?.on_arrival(header.sequence),
        })
    }

    /// Returns how many published messages have not arrived. A sparse check cannot tell and returns
    /// 0.
    pub fn lost(&self, publishers: &[Publisher]) -> u64 {
        let Trackers::Complete(trackers) = &self.trackers else {
            return 0;
        };
        let publishers = &publishers[self.first_publisher as usize..];
        let pairs = trackers.iter().zip(publishers);
        pairs
            .map(|(tracker, publisher)| tracker.lost(publisher.published()))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_are_tracked_separately() {
        let mut check = SequenceCheck::complete(4, 2);
        let mut receive = |publisher, sequence| {
            check.on_arrival(PayloadHeader {
                publisher,
                sequence,
                sent_ns: 0,
            })
        };
        assert_eq!(receive(4, 0), Some(Arrival::InOrder));
        assert_eq!(receive(5, 0), Some(Arrival::InOrder));
        assert_eq!(receive(5, 0), Some(Arrival::Duplicate));
        assert_eq!((receive(3, 0), receive(6, 0)), (None, None));
    }
}
