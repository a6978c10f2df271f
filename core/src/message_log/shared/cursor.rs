//! The acks of a logged group. Only its *cursor*, the offset of its oldest unacknowledged message,
//! is checkpointed, so the acks beyond that message must be bounded.

use std::time::Duration;

use quorate_model::ids::{Offset, Revision};
use tokio::time::Instant;

/// The oldest unacknowledged message is *recalled* (taken from its consumer and reassigned) once
/// this many others have been acknowledged and `OVERDUE_AGE` has passed.
const OVERDUE_ACKS: u64 = 50_000;
const OVERDUE_AGE: Duration = Duration::from_secs(60);
/// After this many acks the oldest unacknowledged message is recalled regardless of age, because
/// consumers must remember every ack beyond it.
pub(super) const FORCED_RECALL_ACKS: u64 = 250_000;
/// The scan pauses after this many acks while the same message remains the oldest unacknowledged.
const MAX_UNCOMMITTED_ACKS: u64 = 500_000;

pub(super) struct Cursor {
    /// The revision at which the group was created. Messages routed earlier are skipped.
    pub(super) since: Revision,
    /// The offset after the highest acknowledged one.
    acked_end: Offset,
    ack_count: u64,
    oldest: OldestUnacked,
}

/// The oldest unacknowledged message, and how long it has been holding the group back.
struct OldestUnacked {
    offset: Offset,
    /// The ack count when the message became the oldest. A recall does not reset it.
    initial_count: u64,
    /// When the message became the oldest or was last recalled.
    timer_start: Instant,
    /// The ack count at `timer_start`.
    timer_start_count: u64,
    /// The scan position at `timer_start`. A recall applies to all messages before it.
    recall_before: Offset,
}

impl OldestUnacked {
    fn new(offset: Offset, recall_before: Offset, ack_count: u64, now: Instant) -> Self {
        Self {
            offset,
            initial_count: ack_count,
            timer_start: now,
            timer_start_count: ack_count,
            recall_before,
        }
    }
}

impl Cursor {
    /// The group's scan starts at `next`.
    pub(super) fn new(since: Revision, next: Offset, now: Instant) -> Self {
        Self {
            since,
            acked_end: Offset::default(),
            ack_count: 0,
            oldest: OldestUnacked::new(next, next, 0, now),
        }
    }

    pub(super) fn on_acked(&mut self, offset: Offset) {
        self.acked_end = self.acked_end.max(offset.next());
        self.ack_count += 1;
    }

    pub(super) fn has_acks_from(&self, offset: Offset) -> bool {
        self.acked_end > offset
    }

    pub(super) const fn has_too_many_acks(&self) -> bool {
        self.ack_count - self.oldest.initial_count > MAX_UNCOMMITTED_ACKS
    }

    /// If `oldest` has been the oldest unacknowledged message for too long, returns the offset
    /// before which to recall all messages, and restarts the timer.
    pub(super) fn take_overdue(
        &mut self,
        oldest: Offset,
        scanned_to: Offset,
        now: Instant,
    ) -> Option<Offset> {
        let restarted = OldestUnacked::new(oldest, scanned_to, self.ack_count, now);
        if oldest != self.oldest.offset {
            self.oldest = restarted;
            return None;
        }
        let acks = self.ack_count - self.oldest.timer_start_count;
        let is_old = now >= self.oldest.timer_start + OVERDUE_AGE;
        let is_overdue = is_old && (acks >= OVERDUE_ACKS || self.has_too_many_acks());
        if !is_overdue && acks < FORCED_RECALL_ACKS {
            return None;
        }
        let recall_before = self.oldest.recall_before;
        self.oldest = OldestUnacked {
            initial_count: self.oldest.initial_count,
            ..restarted
        };
        Some(recall_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLDEST: Offset = Offset::new(1);
    const END: Offset = Offset::new(9);

    fn held_back(acks: u64, since: Instant) -> Cursor {
        let mut cursor = Cursor::new(Revision::default(), Offset::default(), since);
        assert_eq!(cursor.take_overdue(OLDEST, END, since), None);
        (0..acks).for_each(|_| cursor.on_acked(OLDEST.next()));
        cursor
    }

    #[test]
    fn message_is_overdue_after_both_enough_time_and_enough_acks() {
        let start = Instant::now();
        let late = start + OVERDUE_AGE;
        let overdue = |acks, now| held_back(acks, start).take_overdue(OLDEST, END.next(), now);
        assert_eq!(overdue(OVERDUE_ACKS, start), None);
        assert_eq!(overdue(OVERDUE_ACKS - 1, late), None);
        assert_eq!(overdue(OVERDUE_ACKS, late), Some(END));
    }

    #[test]
    fn recall_does_not_lift_the_limit_on_acks() {
        let now = Instant::now();
        let mut cursor = held_back(MAX_UNCOMMITTED_ACKS + 1, now);
        assert_eq!(cursor.take_overdue(OLDEST, END, now), Some(END));
        assert!(cursor.has_too_many_acks());
        assert_eq!(cursor.take_overdue(END, END, now), None);
        assert!(!cursor.has_too_many_acks());
    }
}
