//! The delay that the test machine itself has added to a run, as the harness measured it.

use std::ops::Range;

use super::SECOND;
use crate::history::{Micros, NOISE_SAMPLE};

/// The most that starvation adds to a limit, so that a saturated run is still checked.
const MAX_DELAY: Micros = 3 * SECOND;
/// All clients may have a request waiting.
const MAX_DELAY_PER_CLIENT: Micros = 1_000;

/// The default is no noise at all, as in simulated time.
#[derive(Debug, Default, Clone)]
pub(super) struct Noise {
    /// A delay of up to this length can have escaped the measurement.
    resolution: Micros,
    max_delay: Micros,
    /// The periods in which the machine was starved. Ordered and disjoint.
    starved: Vec<Range<Micros>>,
}

impl Noise {
    pub(super) fn measured(starved: &[Range<Micros>], clients: usize) -> Self {
        Self {
            resolution: NOISE_SAMPLE,
            max_delay: MAX_DELAY + MAX_DELAY_PER_CLIENT * clients as Micros,
            starved: starved.to_vec(),
        }
    }

    /// When `duration` has passed since `from`, on a clock that stops while the machine is starved.
    pub(super) fn after(&self, from: Micros, duration: Micros) -> Micros {
        let mut end = from + duration + self.resolution;
        let first = self.starved.partition_point(|period| period.end <= from);
        for period in &self.starved[first..] {
            if end < period.start {
                break;
            }
            end += period.end - period.start.max(from);
        }
        end.min(from + duration + self.max_delay)
    }

    /// The reverse of [`Self::after`].
    pub(super) fn before(&self, to: Micros, duration: Micros) -> Micros {
        let mut start = to.saturating_sub(duration + self.resolution);
        let count = self.starved.partition_point(|period| period.start < to);
        for period in self.starved[..count].iter().rev() {
            if period.end < start {
                break;
            }
            start = start.saturating_sub(period.end.min(to) - period.start);
        }
        start.max(to.saturating_sub(duration + self.max_delay))
    }

    /// Whether the machine was starved for more than half of the period, so that a timeout of that
    /// length may have expired without any fault.
    pub(super) fn dominates(&self, from: Micros, to: Micros) -> bool {
        self.after(from, (to - from) / 2) > to
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_stops_only_while_the_machine_is_starved() {
        let noise = Noise {
            resolution: 0,
            max_delay: 20,
            starved: vec![10..20, 25..30],
        };
        for (from, duration, to) in [(0, 5, 5), (5, 7, 22), (5, 12, 32), (31, 5, 36)] {
            assert_eq!(noise.after(from, duration), to);
            assert_eq!(noise.before(to, duration), from);
        }
        assert_eq!(noise.after(15, 1), 21);
        assert_eq!(noise.before(15, 1), 9);
        assert!(noise.dominates(8, 22) && !noise.dominates(0, 40));
    }

    #[test]
    fn saturated_machine_does_not_stop_the_clock_for_good() {
        let noise = Noise::measured(&[0..30 * SECOND, 30 * SECOND..60 * SECOND], 0);
        assert_eq!(noise.after(0, SECOND), 4 * SECOND);
        assert_eq!(noise.before(60 * SECOND, SECOND), 56 * SECOND);
    }
}
