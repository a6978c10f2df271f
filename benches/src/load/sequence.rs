//! Detects lost, duplicated and reordered messages from the sequence numbers that one subscriber
//! receives from one publisher.

use std::ops::Range;

/// How a received message relates to those received before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    InOrder,
    /// Received after a message that was published later.
    OutOfOrder,
    Duplicate,
}

/// Tracks a subscriber that should receive every message of a publisher.
#[derive(Clone, Debug, Default)]
pub struct CompleteTracker {
    next_expected: u32,
    /// Sequence numbers that were skipped and have not arrived since, as non-empty ranges in
    /// ascending order.
    missing: Vec<Range<u32>>,
}

/// Tracks a subscriber that receives only some of a publisher's messages. It can check the order
/// but cannot detect loss.
#[derive(Clone, Debug, Default)]
pub struct SparseTracker {
    last: Option<u32>,
}

impl CompleteTracker {
    #[inline]
    pub fn on_arrival(&mut self, sequence: u32) -> Arrival {
        if sequence == self.next_expected {
            self.next_expected += 1;
            return Arrival::InOrder;
        }
        // A gap alone is not reordering: the skipped messages count as lost unless they arrive
        // later.
        if sequence > self.next_expected {
            self.missing.push(self.next_expected..sequence);
            self.next_expected = sequence + 1;
            return Arrival::InOrder;
        }
        if self.remove_missing(sequence) {
            Arrival::OutOfOrder
        } else {
            Arrival::Duplicate
        }
    }

    /// Removes `sequence` from the missing ranges. Returns whether it was missing.
    fn remove_missing(&mut self, sequence: u32) -> bool {
        let index = self.missing.partition_point(|gap| gap.end <= sequence);
        let Some(gap) = self.missing.get_mut(index) else {
            return false;
        };
        if !gap.contains(&sequence) {
            return false;
        }
        let gap_tail = sequence + 1..gap.end;
        gap.end = sequence;
        if !gap_tail.is_empty() {
            self.missing.insert(index + 1, gap_tail);
        }
        if self.missing[index].is_empty() {
            self.missing.remove(index);
        }
        true
    }

    /// Returns how many of the `published` messages have not been received.
    pub fn lost(&self, published: u32) -> u64 {
        let in_gaps: u64 = self.missing.iter().map(|gap| gap.len() as u64).sum();
        in_gaps + u64::from(published.saturating_sub(self.next_expected))
    }
}

impl SparseTracker {
    #[inline]
    pub fn on_arrival(&mut self, sequence: u32) -> Arrival {
        match self.last {
            Some(last) if sequence == last => return Arrival::Duplicate,
            Some(last) if sequence < last => return Arrival::OutOfOrder,
            _ => self.last = Some(sequence),
        }
        Arrival::InOrder
    }
}

#[cfg(test)]
mod tests {
    use super::Arrival::{Duplicate, InOrder, OutOfOrder};
    use super::*;

    fn receive_all(tracker: &mut CompleteTracker, sequences: &[u32]) -> Vec<Arrival> {
        let receive = |sequence: &u32| tracker.on_arrival(*sequence);
        sequences.iter().map(receive).collect()
    }

    #[test]
    fn in_order_messages_report_no_loss() {
        let mut tracker = CompleteTracker::default();
        assert_eq!(receive_all(&mut tracker, &[0, 1, 2]), [InOrder; 3]);
        assert_eq!(tracker.lost(3), 0);
    }

    #[test]
    fn gaps_and_missing_tail_count_as_lost() {
        let mut tracker = CompleteTracker::default();
        assert_eq!(receive_all(&mut tracker, &[1, 4]), [InOrder; 2]);
        assert_eq!(tracker.lost(5), 3);
        assert_eq!(tracker.lost(7), 5);
        assert_eq!(CompleteTracker::default().lost(2), 2);
    }

    #[test]
    fn late_message_is_out_of_order_not_lost() {
        let mut tracker = CompleteTracker::default();
        let arrivals = receive_all(&mut tracker, &[0, 5, 3, 1, 2, 4]);
        assert_eq!(arrivals[..2], [InOrder; 2]);
        assert_eq!(arrivals[2..], [OutOfOrder; 4]);
        assert_eq!(tracker.lost(6), 0);
        assert!(tracker.missing.is_empty());
    }

    #[test]
    fn repeat_of_in_order_or_late_message_is_duplicate() {
        let mut tracker = CompleteTracker::default();
        let arrivals = receive_all(&mut tracker, &[0, 0, 3, 1, 1, 3]);
        let expected = [
            InOrder, Duplicate, InOrder, OutOfOrder, Duplicate, Duplicate,
        ];
        assert_eq!(arrivals, expected);
        assert_eq!(tracker.lost(4), 1);
    }

    #[test]
    fn sparse_tracker_allows_gaps_but_checks_order() {
        let mut tracker = SparseTracker::default();
        let arrivals = [3, 9, 9, 4, 10].map(|sequence| tracker.on_arrival(sequence));
        assert_eq!(arrivals, [InOrder, InOrder, Duplicate, OutOfOrder, InOrder]);
    }
}
