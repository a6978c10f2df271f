//! A subscribing client of the load generator, and its per-publisher checks for lost, duplicated
//! and reordered messages.

use super::super::payload_header::PayloadHeader;
use super::super::sequence::{Arrival, CompleteTracker, SparseTracker};
use super::super::subscribe_queue::SubscribeQueue;
use super::publisher::Publisher;

/// A client that subscribes and verifies the messages it receives.
#[derive(Clone, Debug)]
pub struct Subscriber {
    pub client_id: String,
    /// The filters to subscribe to, and how many of them have been sent and acknowledged.
    pub subscriptions: SubscribeQueue,
    /// Index of this subscriber's `Flow`, a group of publishers and their subscribers. A flow's
    /// publishers pause while its subscribers lag too far behind.
    pub flow_index: usize,
    /// Position among the subscribers of its `Flow`.
    pub index_in_flow: usize,
    pub check: SequenceCheck,
}

/// Checks the sequence numbers that a subscriber receives. `trackers[i]` follows the publisher
/// whose ID is `first_publisher + i`.
#[derive(Clone, Debug)]
pub enum SequenceCheck {
    /// The subscriber should receive every message of these publishers.
    Complete {
        first_publisher: u32,
        trackers: Vec<CompleteTracker>,
    },
    /// Gaps are allowed: the subscription is shared, or its filters match only some messages.
    Sparse {
        first_publisher: u32,
        trackers: Vec<SparseTracker>,
    },
}

impl SequenceCheck {
    pub fn complete(first_publisher: u32, publishers: usize) -> Self {
        let trackers = vec![CompleteTracker::default(); publishers];
        Self::Complete {
            first_publisher,
            trackers,
        }
    }

    pub fn sparse(first_publisher: u32, publishers: usize) -> Self {
        let trackers = vec![SparseTracker::default(); publishers];
        Self::Sparse {
            first_publisher,
            trackers,
        }
    }

    /// Classifies a received message. Returns `None` if it comes from an unexpected publisher.
    #[inline]
    pub fn on_arrival(&mut self, header: PayloadHeader) -> Option<Arrival> {
        match self {
            Self::Complete {
                first_publisher,
                trackers,
            } => {
                let index = header.publisher.checked_sub(*first_publisher)? as usize;
                Some(trackers.get_mut(index)?.on_arrival(header.sequence))
            }
            Self::Sparse {
                first_publisher,
                trackers,
            } => {
                let index = header.publisher.checked_sub(*first_publisher)? as usize;
                Some(trackers.get_mut(index)?.on_arrival(header.sequence))
            }
        }
    }

    /// Returns how many published messages have not arrived. A sparse check cannot tell and returns
    /// 0.
    pub fn lost(&self, publishers: &[Publisher]) -> u64 {
        let Self::Complete {
            first_publisher,
            trackers,
        } = self
        else {
            return 0;
        };
        let published = publishers[*first_publisher as usize..]
            .iter()
            .map(Publisher::published);
        let pairs = trackers.iter().zip(published);
        pairs
            .map(|(tracker, published)| tracker.lost(published))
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
