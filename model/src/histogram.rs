//! Latency histograms with fixed buckets, which threads can share and nodes can add up.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The inclusive upper bounds of the buckets, in microseconds. A last bucket has no bound.
const BOUNDS_US: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

/// A copy of a histogram's counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Distribution {
    counts: [u64; BUCKETS],
    sum_us: u64,
}

impl Histogram {
    /// Records `count` operations that each took `latency`.
    pub fn observe(&self, latency: Duration, count: u64) {
        let micros = latency.as_micros() as u64;
        self.counts[BOUNDS_US.partition_point(|bound| *bound < micros)].fetch_add(count, Relaxed);
        self.sum_us.fetch_add(micros * count, Relaxed);
    }

    pub fn distribution(&self) -> Distribution {
        Distribution {
            counts: self.counts.each_ref().map(|count| count.load(Relaxed)),
            sum_us: self.sum_us.load(Relaxed),
        }
    }
}

impl Distribution {
    pub fn count(&self) -> u64 {
        self.counts.iter().copied().fold(0, u64::saturating_add)
    }

    pub const fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us)
    }

    /// Each bucket's upper bound, which the last one lacks, and its own count.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> + use<> {
        let bounds = BOUNDS_US.map(|micros| Some(Duration::from_micros(micros)));
        bounds.into_iter().chain([None]).zip(self.counts)
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The observations that were added since the `earlier` copy was made.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            counts: std::array::from_fn(|i| operation(self.counts[i], other.counts[i])),
            sum_us: operation(self.sum_us, other.sum_us),
        }
    }

    /// Estimates a quantile between 0 and 1 by linear interpolation within its bucket, as
    /// Prometheus does. `None` if there are no observations.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        let mut rank = quantile * self.count() as f64;
        let mut lower = Duration::ZERO;
        for (upper, count) in self.buckets() {
            let upper = upper.unwrap_or(lower);
            if count > 0 && rank <= count as f64 {
                return Some(lower + (upper - lower).mul_f64(rank / count as f64));
            }
            rank -= count as f64;
            lower = upper;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_cover_only_the_observations_since_an_earlier_copy() {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_secs(60), 1_000);
        let earlier = histogram.distribution();
        assert_eq!(earlier.quantile(0.5), Some(Duration::from_secs(10)));
        assert_eq!(earlier.since(earlier).quantile(0.5), None);

        histogram.observe(Duration::from_millis(1), 100);
        let recent = histogram.distribution().since(earlier);
        assert_eq!(recent.quantile(0.5), Some(Duration::from_micros(750)));
        assert_eq!(recent.sum(), Duration::from_millis(100));
    }
}
