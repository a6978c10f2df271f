//! What is worth a line in the log: whoever may connect must not be able to fill it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// What passes by itself, as when a node is on its way into the cluster, is no
/// reason to worry anybody.
pub(crate) const PERSISTS: Duration = Duration::from_secs(3);
const SAID_FOR: Duration = Duration::from_secs(600);
const MOST_REMEMBERED: usize = 256;
const MOST_LINES: u32 = 20;
const LINES_PER: Duration = Duration::from_secs(60);

/// Connections and requests of other nodes that were refused. Who tries is worth a line once
/// per reason, a warning if it goes on, and all of them together only so many a minute.
#[derive(Debug, Default)]
pub struct RefusalLog {
    count: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Who, and why.
    seen: BTreeMap<(String, String), Seen>,
    minute: Option<Instant>,
    lines: u32,
    unsaid: u64,
}

#[derive(Debug)]
struct Seen {
    first: Instant,
    is_warned: bool,
}

/// How loudly something is to be said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tone {
    Silent,
    Info,
    Warning,
}

impl RefusalLog {
    /// How many there were.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Of a node that has a connection.
    pub fn request(&self, node: &str, detail: &str) {
        self.refused("a request", node, detail);
    }

    pub(crate) fn connection(&self, address: SocketAddr, detail: &str) {
        self.refused("a connection", &address.ip().to_string(), detail);
    }

    fn refused(&self, what: &str, from: &str, detail: &str) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let (tone, unsaid) = self.note(from, detail);
        match tone {
            Tone::Silent => tracing::debug!(from, detail, "{what} was refused"),
            Tone::Info => tracing::info!(from, detail, unsaid, "{what} was refused"),
            Tone::Warning => {
                tracing::warn!(from, detail, unsaid, "{what} is refused again and again");
            }
        }
    }

    /// With it, how many lines were left out since the last one.
    fn note(&self, from: &str, detail: &str) -> (Tone, u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let remark = (from.to_owned(), detail.to_owned());
        match state.judge(&remark, now) {
            Tone::Silent => (Tone::Silent, 0),
            _ if !state.has_line(now) => {
                state.unsaid += 1;
                (Tone::Silent, 0)
            }
            tone => {
                state.say(remark, tone, now);
                (tone, std::mem::take(&mut state.unsaid))
            }
        }
    }
}

impl State {
    fn judge(&self, remark: &(String, String), now: Instant) -> Tone {
        match self.seen.get(remark) {
            Some(seen) if now.duration_since(seen.first) < SAID_FOR => {
                let persists = now.duration_since(seen.first) >= PERSISTS;
                if persists && !seen.is_warned {
                    Tone::Warning
                } else {
                    Tone::Silent
                }
            }
            _ => Tone::Info,
        }
    }

    fn say(&mut self, remark: (String, String), tone: Tone, now: Instant) {
        if tone == Tone::Warning
            && let Some(seen) = self.seen.get_mut(&remark)
        {
            seen.is_warned = true;
            return;
        }
        if self.seen.len() >= MOST_REMEMBERED {
            self.seen.clear();
        }
        let seen = Seen {
            first: now,
            is_warned: false,
        };
        self.seen.insert(remark, seen);
    }

    fn has_line(&mut self, now: Instant) -> bool {
        if self
            .minute
            .is_none_or(|begun| now.duration_since(begun) >= LINES_PER)
        {
            self.minute = Some(now);
            self.lines = 0;
        }
        self.lines += 1;
        self.lines <= MOST_LINES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "127.0.0.1";

    #[tokio::test(start_paused = true)]
    async fn what_persists_is_warned_of_once() {
        let refusals = RefusalLog::default();
        assert_eq!(refusals.note(ADDRESS, "a").0, Tone::Info);
        assert_eq!(refusals.note(ADDRESS, "a").0, Tone::Silent);
        assert_eq!(refusals.note(ADDRESS, "b").0, Tone::Info);
        tokio::time::advance(PERSISTS).await;
        assert_eq!(refusals.note(ADDRESS, "a").0, Tone::Warning);
        assert_eq!(refusals.note(ADDRESS, "a").0, Tone::Silent);
        tokio::time::advance(SAID_FOR).await;
        assert_eq!(refusals.note(ADDRESS, "a").0, Tone::Info);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_reasons_fills_neither_log_nor_memory() {
        let refusals = RefusalLog::default();
        let said = |from: u32| {
            let tones = (from..from + 10_000).map(|it| refusals.note(ADDRESS, &it.to_string()).0);
            tones.filter(|tone| *tone != Tone::Silent).count()
        };
        assert_eq!(said(0), MOST_LINES as usize);
        tokio::time::advance(LINES_PER).await;
        assert_eq!(
            refusals.note(ADDRESS, "next"),
            (Tone::Info, 10_000 - u64::from(MOST_LINES))
        );
        let state = refusals
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        assert!(state.seen.len() <= MOST_REMEMBERED);
    }
}
