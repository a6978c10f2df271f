//! Quantiles of the measurements that a benchmark has collected.

use std::cmp::Ordering;

/// Returns the quantile `fraction` (0 to 1) of `values`, which must not be empty.
pub fn quantile<T: Copy + PartialOrd>(values: &[T], fraction: f64) -> T {
    let mut sorted = values.to_vec();
    sorted.sort_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    sorted[((sorted.len() - 1) as f64 * fraction) as usize]
}

pub fn median<T: Copy + PartialOrd>(values: &[T]) -> T {
    quantile(values, 0.5)
}
