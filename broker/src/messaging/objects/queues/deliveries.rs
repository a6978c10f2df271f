//! The unacknowledged deliveries of one consumer of a queue, and when they time out.
//!
//! Most clients handle their messages one after another, although they are sent several at once. A
//! delivery's timeout therefore starts again whenever an earlier one is acknowledged, and a
//! disconnect counts as a failed attempt only for the oldest.
//!
//! A later job may have caused that disconnect, so a job that is running out of attempts is
//! *isolated*: nothing is sent after it until it has ended. A consumer that crashes always comes back
//! on a new connection, so one isolation per connection suffices. More would let a backlog of retries
//! reduce the prefetch to 1.

use std::collections::VecDeque;

use quorate_model::ids::Offset;
use quorate_mqtt::time::MonotonicTime;

/// Limits the timed and overdue deliveries together, unless the prefetch is larger.
const MAX_WITH_OVERDUE: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// In the order in which they were sent. None times out before an earlier one.
    timed: VecDeque<TimedDelivery>,
    /// Those that have timed out. Each keeps its packet ID until the client acknowledges it.
    overdue: usize,
    last_timeout: MonotonicTime,
    isolation: Isolation,
}

#[derive(Clone, Copy, Debug)]
struct TimedDelivery {
    /// Tells it from an overdue delivery of the same message.
    number: u64,
    offset: Offset,
    started: MonotonicTime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Isolation {
    #[default]
    Available,
    /// The last of `timed` is isolated.
    Active,
    /// This connection isolates no more jobs. A timeout spends the isolation too, because a client
    /// that fails jobs by ignoring them would be idle for a whole timeout.
    Spent,
}

/// What a delivery was when it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Timed,
    Overdue,
}

impl Deliveries {
    /// How many more messages the consumer may be sent. A timeout frees a place in the prefetch,
    /// because some clients fail a job by never acknowledging it.
    pub(super) fn room(&self, prefetch: usize) -> usize {
        if self.isolation == Isolation::Active {
            return 0;
        }
        let beside_overdue = prefetch.max(MAX_WITH_OVERDUE).saturating_sub(self.overdue);
        prefetch
            .min(beside_overdue)
            .saturating_sub(self.timed.len())
    }

    pub(super) fn timed_count(&self) -> usize {
        self.timed.len()
    }

    pub(super) const fn overdue_count(&self) -> usize {
        self.overdue
    }

    pub(super) const fn last_timeout(&self) -> MonotonicTime {
        self.last_timeout
    }

    pub(super) fn is_empty(&self) -> bool {
        self.timed.is_empty() && self.overdue == 0
    }

    pub(super) fn on_sent(&mut self, number: u64, offset: Offset, now: MonotonicTime) {
        self.timed.push_back(TimedDelivery {
            number,
            offset,
            started: now,
        });
    }

    /// Isolates the delivery that has just been sent, unless the isolation is spent.
    pub(super) fn isolate_latest(&mut self) {
        if self.isolation == Isolation::Available {
            self.isolation = Isolation::Active;
        }
    }

    pub(super) fn restart_timeout(&mut self, number: u64, now: MonotonicTime) {
        if let Some(delivery) = self.timed.iter_mut().rfind(|sent| sent.number == number) {
            delivery.started = now;
        }
    }

    pub(super) fn on_ended(&mut self, number: u64, now: MonotonicTime) -> Ended {
        let position = self.timed.iter().position(|sent| sent.number == number);
        let ended = if let Some(position) = position {
            self.timed.remove(position);
            if self.isolation == Isolation::Active && position == self.timed.len() {
                self.isolation = Isolation::Spent;
            }
            Ended::Timed
        } else {
            self.overdue = self.overdue.saturating_sub(1);
            Ended::Overdue
        };
        if let Some(delivery) = self.timed.get_mut(position.unwrap_or(0)) {
            delivery.started = now;
        }
        ended
    }

    pub(super) fn next_timed_out(&mut self, timeout_ms: u64, now: MonotonicTime) -> Option<Offset> {
        let oldest = *self.timed.front()?;
        if now < oldest.started.plus_millis(timeout_ms) {
            return None;
        }
        self.timed.pop_front();
        self.overdue += 1;
        self.last_timeout = now;
        self.isolation = Isolation::Spent;
        Some(oldest.offset)
    }

    /// Oldest first.
    pub(super) fn into_timed(self) -> impl Iterator<Item = Offset> {
        self.timed.into_iter().map(|delivery| delivery.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 100;

    fn sent(count: u64) -> Deliveries {
        let mut deliveries = Deliveries::default();
        for offset in 0..count {
            deliveries.on_sent(offset, Offset::new(offset), MonotonicTime::from_millis(0));
        }
        deliveries
    }

    fn timed_out(deliveries: &mut Deliveries, millis: u64) -> Vec<u64> {
        let now = MonotonicTime::from_millis(millis);
        let offsets = std::iter::from_fn(|| deliveries.next_timed_out(TIMEOUT_MS, now));
        offsets.map(Offset::get).collect()
    }

    #[test]
    fn messages_do_not_time_out_while_the_client_works_on_earlier_ones() {
        let mut deliveries = sent(4);
        deliveries.on_ended(0, MonotonicTime::from_millis(90));
        deliveries.on_ended(1, MonotonicTime::from_millis(180));
        assert!(timed_out(&mut deliveries, 279).is_empty());
        assert_eq!(timed_out(&mut deliveries, 280), [2, 3]);
    }

    #[test]
    fn timeouts_free_the_prefetch_only_up_to_a_limit() {
        for (count, room) in [(1, 1), (31, 1), (32, 0)] {
            let mut deliveries = sent(count);
            assert_eq!(deliveries.room(1), 0);
            timed_out(&mut deliveries, TIMEOUT_MS);
            assert_eq!(deliveries.room(1), room);
        }
    }

    #[test]
    fn only_one_job_per_connection_is_isolated() {
        let now = MonotonicTime::from_millis(0);
        let mut deliveries = sent(2);
        deliveries.isolate_latest();
        deliveries.on_ended(0, now);
        assert_eq!(deliveries.room(10), 0);
        deliveries.on_ended(1, now);
        assert_eq!(deliveries.room(10), 10);
        deliveries.on_sent(2, Offset::new(2), now);
        deliveries.isolate_latest();
        assert_eq!(deliveries.room(10), 9);
    }

    #[test]
    fn timeout_ends_or_prevents_the_isolation() {
        for was_isolated in [true, false] {
            let mut deliveries = sent(1);
            if was_isolated {
                deliveries.isolate_latest();
            }
            assert_eq!(timed_out(&mut deliveries, TIMEOUT_MS), [0]);
            deliveries.on_sent(1, Offset::new(0), MonotonicTime::from_millis(TIMEOUT_MS));
            deliveries.isolate_latest();
            assert_eq!(deliveries.room(10), 9);
        }
    }

    #[test]
    fn skipped_message_times_out_although_later_ones_are_acknowledged() {
        let mut deliveries = sent(3);
        deliveries.on_ended(1, MonotonicTime::from_millis(90));
        assert_eq!(timed_out(&mut deliveries, 100), [0]);
        let late = deliveries.on_ended(0, MonotonicTime::from_millis(110));
        assert_eq!(late, Ended::Overdue);
    }
}
