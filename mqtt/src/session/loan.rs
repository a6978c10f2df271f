//! Messages that members of a group have out of the message log.
//!
//! A member may lose one in many ways: its client goes, its session ends, its queue is full. So what
//! counts is that the loan is dropped: it comes back, unless somebody has said that it is settled.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_model::ids::Offset;

/// What has become of the messages of one group and shard.
#[derive(Debug, Default)]
pub struct AckLedger(Mutex<LeaseOutcomes>);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeaseOutcomes {
    /// A member has them, or nobody can get them.
    pub settled: Vec<Offset>,
    pub returned: Vec<Offset>,
}

/// One of them.
#[derive(Debug)]
pub struct DeliveryLease {
    number: Offset,
    is_again: bool,
    is_settled: AtomicBool,
    /// Some member had no room for it, and would have taken it.
    is_wanted: AtomicBool,
    ledger: Arc<AckLedger>,
}

impl AckLedger {
    /// `is_again` if a member may have had it before.
    pub fn lend(self: &Arc<Self>, number: Offset, is_again: bool) -> Arc<DeliveryLease> {
        Arc::new(DeliveryLease {
            number,
            is_again,
            is_settled: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
            ledger: Arc::clone(self),
        })
    }

    /// What has ended since the last time.
    pub fn take(&self) -> LeaseOutcomes {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, LeaseOutcomes> {
        // Nothing panics while it is held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DeliveryLease {
    pub const fn is_again(&self) -> bool {
        self.is_again
    }

    pub fn want(&self) {
        self.is_wanted.store(true, Ordering::Relaxed);
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    pub fn settle(&self) {
        self.is_settled.store(true, Ordering::Relaxed);
    }
}

impl Drop for DeliveryLease {
    fn drop(&mut self) {
        let mut ended = self.ledger.lock();
        match *self.is_settled.get_mut() {
            true => ended.settled.push(self.number),
            false => ended.returned.push(self.number),
        }
    }
}
