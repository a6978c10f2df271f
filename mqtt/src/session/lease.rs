//! Delivery leases. A lease stands for a message that a shared subscription group has read from the
//! message log, while a member is delivering it. It has no time limit.
//!
//! A member can lose a message in many ways: it disconnects, its session ends or its queue is full.
//! Instead of handling each case, a lease reports its outcome when it is dropped: the message is
//! returned for redelivery unless the lease was acked.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_model::ids::Offset;

/// Collects the outcomes of the leases for one group and one shard of the log.
#[derive(Debug, Default)]
pub struct AckLedger(Mutex<LeaseOutcomes>);

/// Log offsets of the messages whose leases have been dropped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeaseOutcomes {
    /// Delivered to a member, or undeliverable: expired or too large, for example.
    pub acked: Vec<Offset>,
    /// Not acked, and due for redelivery.
    pub returned: Vec<Offset>,
}

/// Tracks the delivery of one message, and reports to its [`AckLedger`] when dropped.
#[derive(Debug)]
pub struct DeliveryLease {
    offset: Offset,
    is_redelivery: bool,
    is_acked: AtomicBool,
    /// A member rejected the message only because its queue was full, so a retry may succeed. The
    /// broker then does not give up on the message, even if it is too large for another member.
    hit_full_queue: AtomicBool,
    ledger: Arc<AckLedger>,
}

impl AckLedger {
    /// Creates a lease for the message at `offset`. Set `is_redelivery` if a member may have
    /// received it before.
    pub fn new_lease(self: &Arc<Self>, offset: Offset, is_redelivery: bool) -> Arc<DeliveryLease> {
        Arc::new(DeliveryLease {
            offset,
            is_redelivery,
            is_acked: AtomicBool::new(false),
            hit_full_queue: AtomicBool::new(false),
            ledger: Arc::clone(self),
        })
    }

    /// Returns the outcomes recorded since the last call.
    pub fn take_outcomes(&self) -> LeaseOutcomes {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, LeaseOutcomes> {
        // No code panics while holding the lock, so poisoning can be ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DeliveryLease {
    pub const fn is_redelivery(&self) -> bool {
        self.is_redelivery
    }

    pub fn mark_queue_full(&self) {
        self.hit_full_queue.store(true, Ordering::Relaxed);
    }

    pub fn hit_full_queue(&self) -> bool {
        self.hit_full_queue.load(Ordering::Relaxed)
    }

    /// Marks the message as finished, so that dropping the lease does not cause redelivery.
    pub fn ack(&self) {
        self.is_acked.store(true, Ordering::Relaxed);
    }
}

impl Drop for DeliveryLease {
    fn drop(&mut self) {
        let mut outcomes = self.ledger.lock();
        match *self.is_acked.get_mut() {
            true => outcomes.acked.push(self.offset),
            false => outcomes.returned.push(self.offset),
        }
    }
}
