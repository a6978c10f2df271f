//! Rate-limited logging of refused connections and requests, so that a remote host cannot flood the
//! log.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A refusal becomes a warning only if it recurs after this long. Brief refusals are normal, for
/// example while a node is joining.
pub(crate) const REFUSAL_WARN_DELAY: Duration = Duration::from_secs(3);
/// After this long, a repeated refusal is logged as if it were new.
const DEDUP_WINDOW: Duration = Duration::from_secs(600);
const MAX_TRACKED_REFUSALS: usize = 256;
const MAX_LINES_PER_WINDOW: u32 = 20;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(60);

/// Counts and logs refusals. Each combination of source and reason is logged once at info level,
/// and once more as a warning if it persists. The total number of lines per minute is limited.
#[derive(Debug, Default)]
pub struct RefusalLog {
    count: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Recently logged refusals, keyed by source and reason.
    logged: BTreeMap<(String, String), LoggedRefusal>,
    window_start: Option<Instant>,
    lines_in_window: u32,
    /// Lines dropped by the rate limit since the last one that was logged.
    suppressed: u64,
}

#[derive(Debug)]
struct LoggedRefusal {
    first_logged: Instant,
    has_warned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogLevel {
    Debug,
    Info,
    Warning,
}

impl RefusalLog {
    /// The total number of refusals, including those that were not logged.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Records a refused request from a connected node.
    pub fn record_request(&self, node: &str, detail: &str) {
        self.record("request", node, detail);
    }

    pub(crate) fn record_connection(&self, address: SocketAddr, detail: &str) {
        self.record("connection", &address.ip().to_string(), detail);
    }

    fn record(&self, kind: &str, from: &str, detail: &str) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let (level, suppressed) = self.throttle(from, detail);
        // The field is omitted unless the rate limit has hidden some lines.
        let suppressed_lines = (suppressed > 0).then_some(suppressed);
        match level {
            LogLevel::Debug => tracing::debug!(from, detail, "peer {kind} failed"),
            LogLevel::Info => {
                tracing::info!(from, detail, suppressed_lines, "peer {kind} failed");
            }
            LogLevel::Warning => {
                tracing::warn!(
                    from,
                    detail,
                    suppressed_lines,
                    "peer {kind} failed repeatedly"
                );
            }
        }
    }

    /// Applies deduplication and the rate limit. Returns the level at which to log, and the number
    /// of suppressed lines to report with it.
    fn throttle(&self, from: &str, detail: &str) -> (LogLevel, u64) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let key = (from.to_owned(), detail.to_owned());
        match state.level_for(&key, now) {
            LogLevel::Debug => (LogLevel::Debug, 0),
            _ if !state.try_acquire_line(now) => {
                state.suppressed += 1;
                (LogLevel::Debug, 0)
            }
            level => {
                state.mark_logged(key, level, now);
                (level, std::mem::take(&mut state.suppressed))
            }
        }
    }
}

impl State {
    fn level_for(&self, key: &(String, String), now: Instant) -> LogLevel {
        match self.logged.get(key) {
            Some(entry) if now.duration_since(entry.first_logged) < DEDUP_WINDOW => {
                let persists = now.duration_since(entry.first_logged) >= REFUSAL_WARN_DELAY;
                if persists && !entry.has_warned {
                    LogLevel::Warning
                } else {
                    LogLevel::Debug
                }
            }
            _ => LogLevel::Info,
        }
    }

    fn mark_logged(&mut self, key: (String, String), level: LogLevel, now: Instant) {
        if level == LogLevel::Warning
            && let Some(entry) = self.logged.get_mut(&key)
        {
            entry.has_warned = true;
            return;
        }
        // Bound the memory. At worst, a forgotten refusal is logged again.
        if self.logged.len() >= MAX_TRACKED_REFUSALS {
            self.logged.clear();
        }
        let entry = LoggedRefusal {
            first_logged: now,
            has_warned: false,
        };
        self.logged.insert(key, entry);
    }

    fn try_acquire_line(&mut self, now: Instant) -> bool {
        if self
            .window_start
            .is_none_or(|start| now.duration_since(start) >= RATE_LIMIT_WINDOW)
        {
            self.window_start = Some(now);
            self.lines_in_window = 0;
        }
        self.lines_in_window += 1;
        self.lines_in_window <= MAX_LINES_PER_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "127.0.0.1";

    #[tokio::test(start_paused = true)]
    async fn persistent_refusal_warns_once() {
        let refusals = RefusalLog::default();
        assert_eq!(refusals.throttle(ADDRESS, "a").0, LogLevel::Info);
        assert_eq!(refusals.throttle(ADDRESS, "a").0, LogLevel::Debug);
        assert_eq!(refusals.throttle(ADDRESS, "b").0, LogLevel::Info);
        tokio::time::advance(REFUSAL_WARN_DELAY).await;
        assert_eq!(refusals.throttle(ADDRESS, "a").0, LogLevel::Warning);
        assert_eq!(refusals.throttle(ADDRESS, "a").0, LogLevel::Debug);
        tokio::time::advance(DEDUP_WINDOW).await;
        assert_eq!(refusals.throttle(ADDRESS, "a").0, LogLevel::Info);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_distinct_reasons_is_bounded_in_log_and_memory() {
        let refusals = RefusalLog::default();
        let count_logged = |start: u32| {
            let levels = (start..start + 10_000)
                .map(|reason| refusals.throttle(ADDRESS, &reason.to_string()).0);
            levels.filter(|level| *level != LogLevel::Debug).count()
        };
        assert_eq!(count_logged(0), MAX_LINES_PER_WINDOW as usize);
        tokio::time::advance(RATE_LIMIT_WINDOW).await;
        assert_eq!(
            refusals.throttle(ADDRESS, "next"),
            (LogLevel::Info, 10_000 - u64::from(MAX_LINES_PER_WINDOW))
        );
        let state = refusals.state.lock();
        assert!(state.logged.len() <= MAX_TRACKED_REFUSALS);
    }
}
