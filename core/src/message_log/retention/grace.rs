//! Keeps addressed messages for a while, although no consumer needs them. Their nodes read them
//! from the tail, and have no cursors.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use quorate_model::ids::Offset;
use tokio::time::Instant;

use crate::message_log::retention::budget::{Budget, SETTLING_MS};

/// Ten leases. A new leader starts it again, so that it does not run during an outage.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Applies instead once the shard has grown by `1 / BUDGET_DIVISOR` of the budget.
const MIN_GRACE_PERIOD: Duration = Duration::from_millis(SETTLING_MS);
const BUDGET_DIVISOR: u64 = 16;

/// The shard at one step of the collector.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) taken_at: Instant,
    pub(super) end: Offset,
    pub(super) total_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Grace {
    /// Those of the last `GRACE_PERIOD` at most, oldest first.
    samples: VecDeque<Sample>,
    /// The grace period of the messages before this offset is over.
    expired_end: Offset,
}

impl Grace {
    /// Returns the offset from which messages must be kept, or `Offset::MAX`.
    pub(super) fn update(
        &mut self,
        now: Sample,
        addressed: Range<Offset>,
        budget: Budget,
    ) -> Offset {
        self.samples.push_back(now);
        while let Some(oldest) = self.samples.front() {
            let growth = now.total_bytes.saturating_sub(oldest.total_bytes);
            let period = if growth > budget.bytes / BUDGET_DIVISOR {
                MIN_GRACE_PERIOD
            } else {
                GRACE_PERIOD
            };
            if now.taken_at < oldest.taken_at + period {
                break;
            }
            self.expired_end = oldest.end;
            self.samples.pop_front();
        }
        let first = addressed.start.max(self.expired_end);
        if first < addressed.end {
            first
        } else {
            Offset::MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends ten messages per second, of which those at 15..25 are addressed. Returns the offset
    /// that is kept from after each of `seconds`.
    fn kept_from(bytes_per_second: u64, seconds: [u64; 4]) -> [u64; 4] {
        let start = Instant::now();
        let mut grace = Grace::default();
        let kept: Vec<Offset> = (0..100)
            .map(|second| {
                let now = Sample {
                    taken_at: start + Duration::from_secs(second),
                    end: Offset::new(10 * second),
                    total_bytes: bytes_per_second * second,
                };
                let addressed = Offset::new(15)..now.end.min(Offset::new(25));
                grace.update(now, addressed, Budget { bytes: 16_000 })
            })
            .collect();
        seconds.map(|second| kept[second as usize].get())
    }

    #[test]
    fn addressed_messages_are_kept_for_a_minute_or_until_the_shard_has_grown() {
        let nothing = Offset::MAX.get();
        assert_eq!(kept_from(1, [1, 61, 62, 63]), [nothing, 15, 20, nothing]);
        assert_eq!(kept_from(100, [1, 12, 13, 14]), [nothing, 15, 20, nothing]);
        assert_eq!(kept_from(9_000, [1, 3, 4, 5]), [nothing, 15, 20, nothing]);
    }
}
