//! Keeps a client that sends at a high rate from saturating its thread, which also serves other
//! connections and may read the listener's socket.
//!
//! The client's streams are read in *slices*. One that fills a slice quickly is paused for as long
//! as it takes to keep the thread partly idle. Flow control then makes its data wait at the client,
//! and not in the socket that all clients share. Slower clients are never paused.

use std::mem;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

const SLICE_BYTES: usize = 64 * 1024;
/// A smaller chunk costs about as much as a full datagram.
const MIN_CHUNK_BYTES: usize = 1_200;
/// A client is not paused if it takes longer than this to fill a slice, apart from its pause.
const FAST_SLICE: Duration = Duration::from_millis(20);
const MAX_BUSY_PERCENT: u32 = 75;
/// The resolution of the runtime's timers.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// Lets the client proceed even if others keep the thread busy.
const MAX_PAUSE: Duration = Duration::from_millis(10);

/// All calls must be on one thread.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    slice_bytes: usize,
    /// When the previous slice ended, and the thread's CPU time then.
    slice_start: Option<(Instant, Duration)>,
    /// The idle time that the thread lacked at that point.
    debt: Duration,
}

impl Pacer {
    /// Counts a chunk of input. Returns how long to wait before the next, if at all.
    pub(super) fn on_chunk(&mut self, bytes: usize) -> Option<Duration> {
        self.slice_bytes += bytes.max(MIN_CHUNK_BYTES);
        if self.slice_bytes < SLICE_BYTES {
            return None;
        }
        self.slice_bytes = 0;
        self.end_slice(Instant::now(), thread_cpu_time())
    }

    fn end_slice(&mut self, now: Instant, cpu_time: Duration) -> Option<Duration> {
        let (started_at, cpu_time_before) = self.slice_start.replace((now, cpu_time))?;
        let elapsed = now.duration_since(started_at);
        let debt = mem::take(&mut self.debt);
        if elapsed > debt + FAST_SLICE {
            return None;
        }
        let busy = cpu_time.saturating_sub(cpu_time_before);
        let due = debt + busy * 100 / MAX_BUSY_PERCENT;
        self.debt = due.saturating_sub(elapsed).min(MAX_PAUSE);
        (self.debt >= MIN_PAUSE).then_some(self.debt)
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The percentage of its time that a client is paused, if it fills a slice in `elapsed_us`, of
    /// which the thread is busy for `busy_us`.
    fn paused_percent(elapsed_us: u64, busy_us: u64) -> u128 {
        let mut pacer = Pacer::default();
        let start = Instant::now();
        let mut now = start;
        let mut cpu_time = Duration::ZERO;
        let mut paused = Duration::ZERO;
        for _ in 0..1_000 {
            now += Duration::from_micros(elapsed_us);
            cpu_time += Duration::from_micros(busy_us);
            let pause = pacer.end_slice(now, cpu_time).unwrap_or_default();
            now += pause;
            paused += pause;
        }
        paused.as_micros() * 100 / (now - start).as_micros()
    }

    #[test]
    fn only_a_fast_quic_client_on_a_busy_thread_is_paused() {
        for slice_us in [200, 5_000] {
            let percent = paused_percent(slice_us, slice_us);
            assert!((24..=25).contains(&percent), "{percent}");
        }
        assert_eq!(paused_percent(1_000, 700), 0);
        assert_eq!(paused_percent(50_000, 50_000), 0);
    }
}
