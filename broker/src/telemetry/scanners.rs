//! The principals whose scans of streams this node keeps slowing down.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_mqtt::time::MonotonicTime;

/// A principal is reported once it has been paced for this long, and until it has not for as long.
const PERIOD_MS: u64 = 4_000;
/// Further principals are tracked once one of these has stopped.
const MAX_TRACKED: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scanner {
    /// `None` for an anonymous client.
    pub user: Option<String>,
    /// The client of the latest scan.
    pub client_id: String,
}

/// By the key of the principal.
#[derive(Debug, Default)]
pub(crate) struct Scanners(Mutex<BTreeMap<u64, Streak>>);

#[derive(Debug)]
struct Streak {
    scanner: Scanner,
    first: MonotonicTime,
    last: MonotonicTime,
}

impl Streak {
    fn is_current(&self, now: MonotonicTime) -> bool {
        now < self.last.plus_millis(PERIOD_MS)
    }
}

impl Scanners {
    pub(crate) fn record_pause(&self, principal: u64, scanner: Scanner, now: MonotonicTime) {
        let mut streaks = self.0.lock();
        streaks.retain(|_, streak| streak.is_current(now));
        let first = streaks
            .remove(&principal)
            .map_or(now, |streak| streak.first);
        if streaks.len() < MAX_TRACKED {
            let streak = Streak {
                scanner,
                first,
                last: now,
            };
            streaks.insert(principal, streak);
        }
    }

    pub(crate) fn list(&self, now: MonotonicTime) -> Vec<Scanner> {
        let streaks = self.0.lock();
        let current = streaks.values().filter(|streak| streak.is_current(now));
        let lasting = current.filter(|streak| streak.first.plus_millis(PERIOD_MS) <= streak.last);
        lasting.map(|streak| streak.scanner.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scanners_are_named_only_while_they_keep_being_paced() {
        let scanners = Scanners::default();
        let scanner = Scanner {
            user: None,
            client_id: "meter".into(),
        };
        for (millis, named) in [(0, 0), (PERIOD_MS / 2, 0), (PERIOD_MS, MAX_TRACKED)] {
            let now = MonotonicTime::from_millis(millis);
            for principal in 0..100 {
                scanners.record_pause(principal, scanner.clone(), now);
            }
            assert_eq!(scanners.list(now).len(), named);
        }
        assert!(
            scanners
                .list(MonotonicTime::from_millis(2 * PERIOD_MS))
                .is_empty()
        );
    }
}
