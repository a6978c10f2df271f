//! The delay between lookups: exponential backoff after failures, and jitter.

use std::time::Duration;

/// Interval while the node is not in a cluster.
const JOINING_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for a cluster member, which needs discovery only if all other cores change address.
const JOINED_INTERVAL: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Returns the delay before the next lookup, given the number of consecutive `failures`. `random`
/// provides jitter, so that nodes that start together do not stay in step.
pub(crate) fn next_delay(is_joined: bool, failures: u32, random: u64) -> Duration {
    let delay = match (is_joined, failures) {
        (true, 0) => JOINED_INTERVAL,
        (true, _) => MAX_RETRY_DELAY,
        (false, 0) => JOINING_INTERVAL,
        (false, failures) => {
            (JOINING_INTERVAL * 2_u32.saturating_pow(failures.min(8))).min(MAX_RETRY_DELAY)
        }
    };
    // Scale to between 75% and 125%.
    let quarter = delay / 4;
    delay - quarter + quarter * 2 * (random % 1_000) as u32 / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_limit() {
        let mean_delay = |is_joined, failures| next_delay(is_joined, failures, 500).as_secs_f64();
        let joining = [0, 1, 2, 3, 4, 5, 1_000].map(|failures| mean_delay(false, failures));
        assert_eq!(joining, [1.0, 2.0, 4.0, 8.0, 15.0, 15.0, 15.0]);
        assert_eq!([mean_delay(true, 0), mean_delay(true, 7)], [30.0, 15.0]);
        assert_eq!(next_delay(false, 0, 0), Duration::from_millis(750));
        assert!(next_delay(false, 0, u64::MAX) < Duration::from_millis(1_250));
    }
}
