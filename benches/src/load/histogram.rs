//! A latency histogram that covers the whole `u64` range in 60 KB with an error below 1 %.

const SIGNIFICANT_DIGITS: u8 = 2;

#[derive(Clone, Debug)]
pub struct Histogram {
    buckets: hdrhistogram::Histogram<u64>,
    /// Exact, whereas `buckets` rounds its maximum up.
    maximum: u64,
}

impl Default for Histogram {
    #[expect(clippy::expect_used, reason = "the arguments are constants")]
    fn default() -> Self {
        let buckets = hdrhistogram::Histogram::new_with_max(u64::MAX, SIGNIFICANT_DIGITS);
        Self {
            buckets: buckets.expect("the histogram's bounds are valid"),
            maximum: 0,
        }
    }
}

impl Histogram {
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.buckets.saturating_record(value);
        self.maximum = self.maximum.max(value);
    }

    /// Returns each recorded value with its count, for `merge` in another process.
    pub fn to_buckets(&self) -> Vec<(u64, u64)> {
        let mut buckets = Vec::new();
        for bucket in self.buckets.iter_recorded() {
            let value = bucket.value_iterated_to().min(self.maximum);
            buckets.push((value, bucket.count_at_value()));
        }
        buckets
    }

    pub fn merge(&mut self, buckets: &[(u64, u64)]) {
        for &(value, count) in buckets {
            self.buckets.saturating_record_n(value, count);
            self.maximum = self.maximum.max(value);
        }
    }

    pub fn count(&self) -> u64 {
        self.buckets.len()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the quantile `per_mille / 1000` (990 is p99), or 0 if the histogram is empty.
    pub fn quantile(&self, per_mille: u64) -> u64 {
        let value = self.buckets.value_at_quantile(per_mille as f64 / 1_000.0);
        value.min(self.maximum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_one_percent() {
        let mut histogram = Histogram::default();
        (1..=100_000).for_each(|value| histogram.record(value * 10));
        for per_mille in [500, 900, 990, 999] {
            let exact = per_mille * 1_000;
            let actual = histogram.quantile(per_mille);
            assert!(
                actual >= exact && actual - exact <= exact / 100,
                "{per_mille}: {actual}"
            );
        }
        assert_eq!(histogram.quantile(1_000), 1_000_000);
        assert_eq!(histogram.count(), 100_000);
    }

    #[test]
    fn outlier_affects_only_top_percentile() {
        let mut histogram = Histogram::default();
        (0..99).for_each(|_| histogram.record(5));
        histogram.record(1_000_000);
        assert_eq!(histogram.quantile(990), 5);
        assert_eq!(histogram.quantile(999), 1_000_000);
    }

    #[test]
    fn empty_histogram_reports_zero() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(500), 0);
        histogram.record(3);
        histogram.clear();
        assert_eq!((histogram.quantile(500), histogram.count()), (0, 0));
    }
}
