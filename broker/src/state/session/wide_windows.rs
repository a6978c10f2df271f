//! Accounts for the memory of a reactor's wide in-flight windows, which share a [`WindowBudget`].

use std::collections::BTreeSet;

use quorate_mqtt::session::WindowBudget;

use crate::util::ids::SessionKey;

/// The budget is this fraction of the reactor's part of the node's memory limit.
const MEMORY_FRACTION: u64 = 8;
/// The budget on a node without a memory limit.
const DEFAULT_LIMIT: usize = 128 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct WideWindows {
    limit: usize,
    /// The sum of the sessions' charges.
    used: usize,
    /// The sessions whose charge is not zero.
    holders: BTreeSet<SessionKey>,
}

impl WideWindows {
    pub(super) const fn new() -> Self {
        Self {
            limit: DEFAULT_LIMIT,
            used: 0,
            holders: BTreeSet::new(),
        }
    }

    /// `memory` is the reactor's part of the node's limit, if that has one.
    pub(crate) fn fit_to(&mut self, memory: Option<u64>) {
        self.limit = memory.map_or(DEFAULT_LIMIT, |bytes| (bytes / MEMORY_FRACTION) as usize);
    }

    pub(super) const fn budget_for(&self, charge: usize) -> WindowBudget {
        WindowBudget {
            limit: self.limit,
            used_by_others: self.used - charge,
        }
    }

    /// Changes the session's `charge` to `bytes`.
    #[inline]
    pub(super) fn update(&mut self, session: SessionKey, charge: &mut usize, bytes: usize) {
        if *charge == bytes {
            return;
        }
        if *charge == 0 {
            self.holders.insert(session);
        } else if bytes == 0 {
            self.holders.remove(&session);
        }
        self.used = self.used - *charge + bytes;
        *charge = bytes;
    }

    /// The sessions with a wide window, if together they use over a quarter of the budget.
    pub(crate) fn holders_if_scarce(&self) -> Vec<SessionKey> {
        if self.used <= self.limit / 4 {
            return Vec::new();
        }
        self.holders.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charge_counts_against_the_other_sessions_until_it_ends() {
        let mut windows = WideWindows::new();
        windows.fit_to(Some(8_000));
        let mut first = 0;
        let mut second = 0;
        windows.update(SessionKey(1), &mut first, 200);
        assert!(windows.holders_if_scarce().is_empty());
        windows.update(SessionKey(2), &mut second, 300);
        assert_eq!(windows.budget_for(second).used_by_others, 200);
        windows.update(SessionKey(1), &mut first, 0);
        assert_eq!(windows.budget_for(second).used_by_others, 0);
        assert_eq!(windows.holders_if_scarce(), [SessionKey(2)]);
    }
}
