//! Detects that the network to a peer is slower than the cluster's timing allows.

use std::time::Duration;

/// How many calls in a row must be slow. A busy peer answers some of them in time.
const MIN_SLOW_CALLS: u32 = 10;

/// The run of slow calls that ends with the latest one.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    slow_calls: u32,
    shortest: Option<Duration>,
}

impl RoundTrips {
    pub(super) fn record(&mut self, round_trip: Duration, limit: Duration) {
        if round_trip <= limit {
            *self = Self::default();
            return;
        }
        self.slow_calls = self.slow_calls.saturating_add(1);
        self.shortest = Some(self.shortest.unwrap_or(round_trip).min(round_trip));
    }

    /// The round trip, if it keeps exceeding the limit.
    pub(super) fn excessive(&self) -> Option<Duration> {
        self.shortest.filter(|_| self.slow_calls >= MIN_SLOW_CALLS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_is_excessive_only_while_all_calls_are_slow() {
        let limit = Duration::from_millis(80);
        let mut round_trips = RoundTrips::default();
        for call in 0..MIN_SLOW_CALLS {
            assert_eq!(round_trips.excessive(), None);
            round_trips.record(limit * (2 + call), limit);
        }
        assert_eq!(round_trips.excessive(), Some(limit * 2));
        round_trips.record(limit, limit);
        assert_eq!(round_trips.excessive(), None);
    }
}
