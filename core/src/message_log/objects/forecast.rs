//! Estimates when an object will reach its size limit, from how it has recently grown. Does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// The rate is measured over one to two of these, or for longer if nothing has arrived.
const WINDOW: Duration = Duration::from_secs(30);
const MIN_WINDOW: Duration = Duration::from_secs(1);
/// An estimate stands for this long, so that its alarm does not flap.
const LIFETIME: Duration = Duration::from_secs(5);
/// For each part of the limit that an object holds, the time left that deserves an alarm.
const HORIZONS: [(u64, u64); 2] = [(2, 7 * 24 * 3_600), (4, 3_600)];

#[derive(Clone, Copy, Debug)]
pub(super) struct Forecast {
    older: Sample,
    newer: Sample,
    /// The seconds left, and when they were estimated.
    estimate: Option<(u64, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    bytes: u64,
}

impl Forecast {
    /// Whether an object is full enough to need one soon.
    pub(super) const fn is_needed(bytes: u64, max_bytes: u64) -> bool {
        bytes >= max_bytes / 8
    }

    pub(super) const fn new(at: Instant, bytes: u64) -> Self {
        let sample = Sample { at, bytes };
        Self {
            older: sample,
            newer: sample,
            estimate: None,
        }
    }

    /// Returns the seconds until the object is full, if they are few enough for an alarm.
    pub(super) fn update(&mut self, now: Instant, bytes: u64, max_bytes: u64) -> Option<u64> {
        if now - self.newer.at >= WINDOW && bytes != self.newer.bytes {
            self.older = self.newer;
            self.newer = Sample { at: now, bytes };
        }
        if self.estimate.is_none_or(|(_, at)| now - at >= LIFETIME) {
            let seconds = self.seconds_left(now, bytes, max_bytes);
            self.estimate = seconds.map(|seconds| (seconds, now));
        }
        self.estimate.map(|(seconds, _)| seconds)
    }

    fn seconds_left(&self, now: Instant, bytes: u64, max_bytes: u64) -> Option<u64> {
        let elapsed = now - self.older.at;
        let growth = bytes.checked_sub(self.older.bytes)?;
        let room = max_bytes.checked_sub(bytes)?;
        if growth == 0 || elapsed < MIN_WINDOW {
            return None;
        }
        let seconds = (elapsed.as_secs_f64() * room as f64 / growth as f64).ceil() as u64;
        let is_near = |(part, horizon): (u64, u64)| bytes >= max_bytes / part && seconds <= horizon;
        HORIZONS.into_iter().any(is_near).then_some(seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_is_given_while_an_object_grows_towards_its_limit() {
        let start = Instant::now();
        let mut forecast = Forecast::new(start, 150);
        let mut left = |seconds, bytes| {
            let now = start + Duration::from_secs(seconds);
            forecast.update(now, bytes, 1_000)
        };
        assert_eq!(left(50, 200), None);
        assert_eq!(left(150, 300), Some(700));
        assert_eq!(left(450, 600), Some(400));
        // A pause lengthens the estimate, and shrinking ends it.
        assert_eq!(left(750, 600), Some(800));
        assert_eq!(left(790, 590), None);
    }
}
