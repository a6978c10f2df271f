//! Limits the rate at which each client, and each sender, may cause some kind of work.
//!
//! The time is that at which the messages were stored, so working off a backlog uses up no more
//! than keeping pace would have.

use std::collections::BTreeMap;

use quorate_model::ids::Timestamp;

/// Further publishers are not charged, because refusing them would hit bystanders.
const MAX_DEBTORS: usize = 16 * 1_024;

/// A new client ID has a new allowance, but stays within that of its sender: its principal and
/// address. A sender can also be a fleet behind a proxy, so it gets more than one client can use.
#[derive(Clone)]
pub(super) struct Allowances {
    pub(super) clients: Buckets,
    pub(super) senders: Buckets,
}

/// A token bucket for each publisher.
#[derive(Clone)]
pub(super) struct Buckets {
    per_millisecond: u64,
    burst: u64,
    /// What a publisher has earned since time 0.
    earned: u64,
    /// For each publisher, the value of `earned` at which its debt is repaid.
    repaid_at: BTreeMap<u64, u64>,
}

impl Allowances {
    /// Ignores a time that is earlier than a previous one.
    pub(super) fn advance(&mut self, time: Timestamp) {
        self.clients.advance(time);
        self.senders.advance(time);
    }

    /// Visits all debtors.
    pub(super) fn forget_repaid(&mut self) {
        self.clients.forget_repaid();
        self.senders.forget_repaid();
    }
}

impl Buckets {
    pub(super) const fn new(per_millisecond: u64, burst: u64) -> Self {
        Self {
            per_millisecond,
            burst,
            earned: 0,
            repaid_at: BTreeMap::new(),
        }
    }

    fn advance(&mut self, time: Timestamp) {
        let earned = time.get().saturating_mul(self.per_millisecond);
        self.earned = self.earned.max(earned);
    }

    /// One charge may exceed the burst, and must then be repaid first.
    pub(super) fn has_room(&self, publisher: u64) -> bool {
        let repaid_at = self.repaid_at.get(&publisher);
        repaid_at.is_none_or(|at| at.saturating_sub(self.earned) < self.burst)
    }

    pub(super) fn charge(&mut self, publisher: u64, amount: usize) {
        if self.repaid_at.len() < MAX_DEBTORS || self.repaid_at.contains_key(&publisher) {
            let at = self.repaid_at.entry(publisher).or_default();
            *at = self.earned.max(*at).saturating_add(amount as u64);
        }
    }

    fn forget_repaid(&mut self) {
        let earned = self.earned;
        self.repaid_at.retain(|_, at| *at > earned);
    }
}
