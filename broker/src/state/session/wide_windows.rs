//! Accounts for the memory of a reactor's wide in-flight windows, which share a [`WindowBudget`].
//!
//! A window cannot be taken back from a client that hangs. The last quarter of the budget is
//! therefore left to the principals that use little of it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mqtt::session::WindowBudget;

use crate::util::ids::SessionKey;

/// The budget is this fraction of the reactor's part of the node's memory limit.
const MEMORY_FRACTION: u64 = 8;
/// The budget on a node without a memory limit.
const DEFAULT_LIMIT: usize = 128 * 1024 * 1024;
/// A principal uses little while it has at most this fraction of the budget.
const SMALL_FRACTION: usize = 16;

/// What [`WideWindows`] counts for one session.
#[derive(Debug, Default)]
pub(super) struct WindowCharge {
    bytes: usize,
    /// The principal that `bytes` count against, unless they are zero.
    principal: u64,
}

#[derive(Debug)]
pub(crate) struct WideWindows {
    limit: usize,
    /// The sum of the sessions' charges.
    used: usize,
    /// The sessions whose charge is not zero.
    holders: BTreeSet<SessionKey>,
    /// The parts of `used` that are not zero, by `Identity::holder`.
    by_principal: BTreeMap<u64, usize>,
    /// The principal that used the most at the latest `fit_to`.
    largest: Option<u64>,
}

impl WideWindows {
    pub(super) const fn new() -> Self {
        Self {
            limit: DEFAULT_LIMIT,
            used: 0,
            holders: BTreeSet::new(),
            by_principal: BTreeMap::new(),
            largest: None,
        }
    }

    /// `memory` is the reactor's part of the node's limit, if that has one.
    pub(crate) fn fit_to(&mut self, memory: Option<u64>) {
        self.limit = memory.map_or(DEFAULT_LIMIT, |bytes| (bytes / MEMORY_FRACTION) as usize);
        let largest = self.by_principal.iter().max_by_key(|(_, bytes)| **bytes);
        self.largest = largest.map(|(principal, _)| *principal);
    }

    #[inline]
    pub(super) fn budget_for(
        &self,
        charge: &WindowCharge,
        principal: impl FnOnce() -> u64,
    ) -> WindowBudget {
        let mut budget = WindowBudget {
            limit: self.limit,
            used_by_others: self.used - charge.bytes,
        };
        let small = self.limit / SMALL_FRACTION;
        if self.used <= small {
            return budget;
        }
        let principal = if charge.bytes == 0 {
            principal()
        } else {
            charge.principal
        };
        if self.used_by(principal) > small {
            budget.limit -= self.limit / 4;
        } else if let Some(largest) = self.largest.filter(|largest| *largest != principal) {
            // A client that has yet to acknowledge gets half of what the largest principal leaves.
            let taken = self.used_by(largest);
            budget.limit = self.limit.saturating_sub(taken);
            budget.used_by_others -= taken;
        }
        budget
    }

    fn used_by(&self, principal: u64) -> usize {
        self.by_principal.get(&principal).copied().unwrap_or(0)
    }

    /// Changes the session's `charge` to `bytes`.
    #[inline]
    pub(super) fn update(
        &mut self,
        session: SessionKey,
        charge: &mut WindowCharge,
        bytes: usize,
        principal: impl FnOnce() -> u64,
    ) {
        if charge.bytes == bytes {
            return;
        }
        if charge.bytes == 0 {
            self.holders.insert(session);
            charge.principal = principal();
        } else if bytes == 0 {
            self.holders.remove(&session);
        }
        let own = self.by_principal.entry(charge.principal).or_default();
        *own = *own - charge.bytes + bytes;
        if *own == 0 {
            self.by_principal.remove(&charge.principal);
        }
        self.used = self.used - charge.bytes + bytes;
        charge.bytes = bytes;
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
        let mut first = WindowCharge::default();
        let mut second = WindowCharge::default();
        windows.update(SessionKey(1), &mut first, 200, || 1);
        assert!(windows.holders_if_scarce().is_empty());
        windows.update(SessionKey(2), &mut second, 300, || 1);
        assert_eq!(windows.budget_for(&second, || 1).used_by_others, 200);
        windows.update(SessionKey(1), &mut first, 0, || 1);
        assert_eq!(windows.budget_for(&second, || 1).used_by_others, 0);
        assert_eq!(windows.holders_if_scarce(), [SessionKey(2)]);
    }

    #[test]
    fn hung_clients_of_one_principal_leave_wide_windows_to_others() {
        let mut windows = WideWindows::new();
        windows.fit_to(Some(8_000));
        for session in 0..100 {
            let mut charge = WindowCharge::default();
            let budget = windows.budget_for(&charge, || 1);
            let bytes = budget.limit.saturating_sub(budget.used_by_others).min(50);
            windows.update(SessionKey(session), &mut charge, bytes, || 1);
        }
        assert_eq!(windows.used, 750);
        windows.fit_to(Some(8_000));
        let budget = windows.budget_for(&WindowCharge::default(), || 2);
        assert_eq!((budget.limit, budget.used_by_others), (250, 0));
    }
}
