//! A log-linear latency histogram. With 128 buckets per power of two, it covers the whole `u64`
//! range in 60 KB with an error below 1 %.

const SUB_BUCKET_BITS: u32 = 7;
const SUB_BUCKETS: usize = 1 << SUB_BUCKET_BITS;
const BUCKETS: usize = (64 - SUB_BUCKET_BITS as usize + 1) * SUB_BUCKETS;

#[derive(Clone, Debug)]
pub struct Histogram {
    counts: Box<[u64]>,
    count: u64,
    maximum: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            counts: vec![0; BUCKETS].into_boxed_slice(),
            count: 0,
            maximum: 0,
        }
    }
}

impl Histogram {
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.counts[bucket_index(value)] += 1;
        self.count += 1;
        self.maximum = self.maximum.max(value);
    }

    pub const fn count(&self) -> u64 {
        self.count
    }

    pub const fn maximum(&self) -> u64 {
        self.maximum
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the quantile `per_mille / 1000` (990 is p99), or 0 if the histogram is empty.
    pub fn quantile(&self, per_mille: u64) -> u64 {
        let rank = (self.count * per_mille).div_ceil(1_000).max(1);
        let mut cumulative = 0;
        for (index, count) in self.counts.iter().enumerate() {
            cumulative += count;
            if cumulative >= rank {
                return upper_bound(index).min(self.maximum);
            }
        }
        self.maximum
    }
}

/// Values below `2 * SUB_BUCKETS` have a bucket each. Larger values are grouped by their magnitude
/// and their `SUB_BUCKET_BITS + 1` most significant bits.
#[inline]
fn bucket_index(value: u64) -> usize {
    let bit_length = u64::BITS - (value | 1).leading_zeros();
    let Some(shift) = bit_length.checked_sub(SUB_BUCKET_BITS + 1) else {
        return value as usize;
    };
    // The shifted value lies in `SUB_BUCKETS..2 * SUB_BUCKETS`.
    shift as usize * SUB_BUCKETS + (value >> shift) as usize
}

/// The largest value that falls into the bucket.
fn upper_bound(bucket: usize) -> u64 {
    if bucket < 2 * SUB_BUCKETS {
        return bucket as u64;
    }
    let shift = bucket / SUB_BUCKETS - 1;
    let lower_bound = ((bucket % SUB_BUCKETS + SUB_BUCKETS) as u64) << shift;
    lower_bound + ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_ordered_and_contain_their_values() {
        let mut previous = 0;
        let values = (0..100_000).chain((17..64).flat_map(|power| {
            let power = 1_u64 << power;
            [power - 1, power, power + power / 3]
        }));
        for value in values {
            let index = bucket_index(value);
            assert!(index >= previous, "{value}");
            assert!(upper_bound(index) >= value, "{value}");
            assert!(index == 0 || upper_bound(index - 1) < value, "{value}");
            previous = index;
        }
        assert!(bucket_index(u64::MAX) < BUCKETS);
    }

    #[test]
    fn percentiles_are_within_one_percent() {
        let mut histogram = Histogram::default();
        (1..=100_000).for_each(|value| histogram.record(value * 10));
        for (per_mille, exact) in [
            (500, 500_000),
            (900, 900_000),
            (990, 990_000),
            (999, 999_000),
        ] {
            let actual = histogram.quantile(per_mille);
            assert!(
                actual >= exact && actual - exact <= exact / 100,
                "{per_mille}: {actual}"
            );
        }
        assert_eq!(histogram.quantile(1_000), 1_000_000);
        assert_eq!(
            (histogram.maximum(), histogram.count()),
            (1_000_000, 100_000)
        );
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
