//! Paces the work of principals or clients across all reactors. Work adds to a *debt*, which is a
//! duration, and the passing time pays it off.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_mqtt::time::MonotonicTime;

/// Paid debts are forgotten once there are twice as many entries as last time, plus this many.
const PRUNE_SLACK: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Debts(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// When each debt will have been paid, in microseconds of monotonic time.
    paid_at: BTreeMap<u64, u64>,
    len_after_pruning: usize,
}

impl Debts {
    /// Returns when no more than `credit_ms` of the debt will be left.
    pub(crate) fn charge(
        &self,
        key: u64,
        amount: Duration,
        credit_ms: u64,
        now: MonotonicTime,
    ) -> MonotonicTime {
        let now_us = now.millis().saturating_mul(1_000);
        let mut table = self.0.lock();
        if table.paid_at.len() >= 2 * table.len_after_pruning + PRUNE_SLACK {
            table.paid_at.retain(|_, paid_at| *paid_at > now_us);
            table.len_after_pruning = table.paid_at.len();
        }
        let paid_at = table.paid_at.entry(key).or_default();
        *paid_at = now_us.max(*paid_at) + amount.as_micros() as u64;
        MonotonicTime::from_millis((*paid_at / 1_000).saturating_sub(credit_ms))
    }

    pub(crate) fn is_in_debt(&self, key: u64, now: MonotonicTime) -> bool {
        let paid_at = self.0.lock().paid_at.get(&key).copied();
        paid_at.is_some_and(|paid_at| paid_at / 1_000 > now.millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debt_adds_up_and_is_forgotten_once_it_is_paid() {
        let debts = Debts::default();
        let at = MonotonicTime::from_millis;
        let amount = Duration::from_micros(2_500);
        assert_eq!(debts.charge(1, amount, 0, at(100)), at(102));
        assert_eq!(debts.charge(1, amount, 4, at(100)), at(101));
        assert!(debts.is_in_debt(1, at(104)) && !debts.is_in_debt(1, at(105)));
        for key in 2..2_000 {
            debts.charge(key, amount, 0, at(100 * key));
        }
        assert!(debts.0.lock().paid_at.len() <= 2 * PRUNE_SLACK);
    }
}
