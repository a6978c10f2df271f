//! Linear regression, used by the `soak` scenario to estimate the broker's memory growth.

/// Returns the least-squares slope of `(seconds, value)` samples, or `None` unless there are at
/// least two distinct times.
pub(super) fn slope_per_s(samples: &[(f64, f64)]) -> Option<f64> {
    let count = samples.len() as f64;
    let mean =
        |coordinate: fn(&(f64, f64)) -> f64| samples.iter().map(coordinate).sum::<f64>() / count;
    let mean_x = mean(|sample| sample.0);
    let mean_y = mean(|sample| sample.1);
    let squared_deviations = samples.iter().map(|(x, _)| (x - mean_x).powi(2));
    let sum_of_squares: f64 = squared_deviations.sum();
    let cross_products = samples.iter().map(|(x, y)| (x - mean_x) * (y - mean_y));
    let slope = cross_products.sum::<f64>() / sum_of_squares;
    slope.is_finite().then_some(slope)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_least_squares_slope() {
        let rising = [(0.0, 5.0), (1.0, 8.0), (2.0, 11.0)];
        assert_eq!(slope_per_s(&rising), Some(3.0));
        let peak = [(0.0, 1.0), (1.0, 4.0), (2.0, 1.0)];
        assert_eq!(slope_per_s(&peak), Some(0.0));
        assert_eq!(slope_per_s(&[(1.0, 4.0)]), None);
        assert_eq!(slope_per_s(&[]), None);
    }
}
