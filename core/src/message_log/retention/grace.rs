//! Keeps addressed messages for a while, although no consumer needs them. Their nodes read them
//! from the tail, and have no cursors.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use quorate_model::ids::Offset;
use tokio::time::Instant;

use crate::message_log::retention::budget::SETTLING_MS;

/// Outlasts a suspension. A new leader starts it again, so that it does not run during an outage.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Applies instead to the messages that are not among the shard's newest, by size.
const MIN_GRACE_PERIOD: Duration = Duration::from_millis(SETTLING_MS);

/// The shard at one step of the collector.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) taken_at: Instant,
    pub(super) end: Offset,
    /// The messages from this offset on fit into the space for the grace period. It follows from
    /// the log alone, so a new leader does not hold on to more than its predecessor did.
    pub(super) newest_start: Offset,
}

#[derive(Debug, Default)]
pub(super) struct Grace {
    /// The samples of the last `GRACE_PERIOD`, oldest first.
    samples: VecDeque<Sample>,
    /// The grace period of the messages before this offset is over.
    expired_end: Offset,
}

impl Grace {
    /// Returns the offset from which messages must be kept, or `Offset::MAX` if none is addressed.
    ///
    /// Even the removal of the last addressed message stops where the grace period begins. Another
    /// may be appended meanwhile, and its node would then seem to have lost whatever precedes it.
    pub(super) fn update(&mut self, now: Sample, addressed: Range<Offset>) -> Offset {
        self.samples.push_back(now);
        let age = |sample: &Sample| now.taken_at - sample.taken_at;
        for sample in &self.samples {
            if age(sample) >= GRACE_PERIOD {
                self.expired_end = self.expired_end.max(sample.end);
            } else if age(sample) >= MIN_GRACE_PERIOD {
                let displaced_end = sample.end.min(now.newest_start);
                self.expired_end = self.expired_end.max(displaced_end);
            }
        }
        self.samples.retain(|sample| age(sample) < GRACE_PERIOD);
        if addressed.is_empty() {
            Offset::MAX
        } else {
            addressed.start.max(self.expired_end)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: u64 = u64::MAX;

    /// Returns the offset that is kept from after each of `seconds`. The messages at 15..25 are
    /// addressed, there is space for `capacity` messages, and the shard ends at `end_at(second)`.
    fn kept_from(capacity: u64, end_at: fn(u64) -> u64, seconds: [usize; 4]) -> [u64; 4] {
        let start = Instant::now();
        let mut grace = Grace::default();
        let mut kept = Vec::new();
        for second in 0..100 {
            let end = end_at(second);
            let now = Sample {
                taken_at: start + Duration::from_secs(second),
                end: Offset::new(end),
                newest_start: Offset::new(end.saturating_sub(capacity)),
            };
            let addressed = Offset::new(15)..Offset::new(end.min(25));
            kept.push(grace.update(now, addressed).get());
        }
        seconds.map(|second| kept[second])
    }

    #[test]
    fn addressed_messages_are_kept_for_a_minute_or_until_the_shard_has_grown() {
        let end_at = |second| 10 * second;
        let expected = [NOTHING, 15, 20, 30];
        assert_eq!(kept_from(9_000, end_at, [1, 61, 62, 63]), expected);
        assert_eq!(kept_from(110, end_at, [1, 12, 13, 14]), expected);
        assert_eq!(kept_from(1, end_at, [1, 3, 4, 5]), expected);
    }

    /// The shard cannot grow, because appends wait for the space.
    #[test]
    fn new_leader_of_a_full_shard_does_not_keep_old_messages_for_a_minute() {
        let kept = kept_from(100, |_| 1_600, [0, 1, 2, 3]);
        assert_eq!(kept, [15, 15, 1_500, 1_500]);
    }
}
