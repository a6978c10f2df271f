//! Summary statistics for the repeated runs of one benchmark.

/// The median and range of a set of measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Summary {
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

impl Summary {
    /// Returns `None` if `values` is empty.
    pub(super) fn from_values(values: &[f64]) -> Option<Self> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let middle = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            1 => sorted[middle],
            _ => (sorted.get(middle)? + sorted[middle.checked_sub(1)?]) / 2.0,
        };
        Some(Self {
            median,
            min: *sorted.first()?,
            max: *sorted.last()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(median: f64, min: f64, max: f64) -> Option<Summary> {
        Some(Summary { median, min, max })
    }

    #[test]
    fn median_ignores_outlier() {
        assert_eq!(
            Summary::from_values(&[3.0, 1.0, 100.0, 2.0, 2.5]),
            summary(2.5, 1.0, 100.0)
        );
        assert_eq!(Summary::from_values(&[4.0, 2.0]), summary(3.0, 2.0, 4.0));
        assert_eq!(Summary::from_values(&[]), None);
    }
}
