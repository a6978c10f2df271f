//! Exponential backoff for retries.

use std::time::Duration;

/// A retry delay that doubles after each failure, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            max,
            failures: 0,
        }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.next_delay_up_to(self.max)
    }

    /// Like [`Self::next_delay`], for callers whose maximum depends on the error.
    pub(crate) fn next_delay_up_to(&mut self, max: Duration) -> Duration {
        // Limit the exponent so that the shift cannot overflow.
        let delay = self.initial.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        delay.min(max)
    }

    /// Records a failure and sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Records a success.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

/// The backoff for RPCs between nodes. Its maximum is low because it adds to the failover time.
impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_millis(50), Duration::from_millis(250))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum_until_reset() {
        let max = Duration::from_secs(1);
        let mut backoff = Backoff::new(Duration::from_millis(50), max);
        let delays: Vec<u128> = (0..6).map(|_| backoff.next_delay().as_millis()).collect();
        assert_eq!(delays, [50, 100, 200, 400, 800, 1000]);
        assert!((0..100).all(|_| backoff.next_delay() == max));
        backoff.reset();
        assert_eq!(backoff.next_delay().as_millis(), 50);
    }
}
