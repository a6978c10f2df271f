//! A node's estimate of cluster time, which advances with its monotonic clock and is corrected from
//! the responses of other nodes. See `docs/design/cluster-time.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use quorate_model::ids::Timestamp;
use tokio::time::Instant;

/// Clones share one estimate. Any thread may read it; only one task at a time may correct it.
#[derive(Clone, Debug)]
pub struct ClusterClock(Arc<Estimate>);

#[derive(Debug)]
struct Estimate {
    started_at: Instant,
    /// The cluster time at `started_at`, in milliseconds.
    start_ms: AtomicI64,
    is_synchronized: AtomicBool,
}

impl ClusterClock {
    /// The clock starts from `guess`, this machine's wall clock.
    pub fn new(guess: Timestamp) -> Self {
        Self(Arc::new(Estimate {
            started_at: Instant::now(),
            start_ms: AtomicI64::new(guess.get().cast_signed()),
            is_synchronized: AtomicBool::new(false),
        }))
    }

    pub fn now(&self) -> Timestamp {
        let start_ms = self.0.start_ms.load(Ordering::Relaxed);
        let now_ms = start_ms.saturating_add(self.elapsed_ms());
        Timestamp::new(now_ms.max(0).cast_unsigned())
    }

    /// False while the time is only a guess.
    pub fn is_synchronized(&self) -> bool {
        self.0.is_synchronized.load(Ordering::Acquire)
    }

    pub fn set(&self, now: Timestamp) {
        let now_ms = i64::try_from(now.get()).unwrap_or(i64::MAX);
        let start_ms = now_ms.saturating_sub(self.elapsed_ms());
        self.0.start_ms.store(start_ms, Ordering::Relaxed);
        self.0.is_synchronized.store(true, Ordering::Release);
    }

    /// Corrects the estimate from a response that has just arrived. The peer read `reported` at
    /// some instant since `requested_at`, so an estimate within that range stays as it is. A slow
    /// response therefore cannot set the clock back.
    pub fn observe(&self, reported: Timestamp, requested_at: Instant) {
        let round_trip_ms = requested_at.elapsed().as_millis() as u64;
        let estimate = self.now();
        let corrected = estimate.clamp(reported, reported.plus_millis(round_trip_ms));
        if !self.is_synchronized() {
            self.set(reported);
        } else if corrected != estimate {
            self.set(corrected);
        }
    }

    fn elapsed_ms(&self) -> i64 {
        self.0.started_at.elapsed().as_millis() as i64
    }
}

/// Sleeps until a multiple of `interval` in cluster time, which is `now`. Periodic tasks that sleep
/// like this share their wake-ups, and those are most of what an idle node costs.
///
/// A task that calls this in a loop runs once per `interval`. A single sleep takes at least a quarter
/// of it, and at most a quarter more.
pub async fn sleep_aligned(now: Timestamp, interval: Duration) {
    tokio::time::sleep(aligned_delay(now, interval)).await;
}

/// How long [`sleep_aligned`] sleeps.
pub fn aligned_delay(now: Timestamp, interval: Duration) -> Duration {
    let interval_ms = (interval.as_millis() as u64).max(1);
    let mut delay_ms = interval_ms - now.get() % interval_ms;
    if 4 * delay_ms < interval_ms {
        delay_ms += interval_ms;
    }
    Duration::from_millis(delay_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn aligned_sleep_ends_at_a_multiple_that_is_not_too_near() {
        for (now_ms, expected_ms) in [(1_000, 100), (1_030, 70), (1_090, 110)] {
            let started = Instant::now();
            sleep_aligned(Timestamp::new(now_ms), Duration::from_millis(100)).await;
            assert_eq!(started.elapsed().as_millis(), expected_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn estimate_is_corrected_only_as_far_as_a_response_proves_it_wrong() {
        let clock = ClusterClock::new(Timestamp::new(9_000_000));
        clock.observe(Timestamp::new(1_000), Instant::now());
        assert_eq!(clock.now(), Timestamp::new(1_000));

        // The response is read after a pause of five seconds.
        let requested_at = Instant::now();
        tokio::time::advance(Duration::from_secs(5)).await;
        clock.observe(Timestamp::new(1_010), requested_at);
        assert_eq!(clock.now(), Timestamp::new(6_000));

        clock.observe(Timestamp::new(6_500), Instant::now());
        assert_eq!(clock.now(), Timestamp::new(6_500));
        clock.observe(Timestamp::new(1_000), requested_at);
        assert_eq!(clock.now(), Timestamp::new(6_000));
    }
}
