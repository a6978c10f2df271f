//! Counts the file descriptors of client connections against the share that the process can spare.
//! The rest is reserved for storage, the transport and the admin API, which must never run out.

use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub struct Descriptors {
    limit: AtomicUsize,
    /// Exceeds `limit` only if that has been lowered.
    used: AtomicUsize,
}

impl Default for Descriptors {
    fn default() -> Self {
        Self {
            limit: AtomicUsize::new(usize::MAX),
            used: AtomicUsize::new(0),
        }
    }
}

impl Descriptors {
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// A lower limit closes no authenticated connection.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns false, and counts nothing, if fewer than `count` are left.
    pub(crate) fn try_acquire(&self, count: usize) -> bool {
        let previous = self.used.fetch_add(count, Ordering::Relaxed);
        let is_granted = previous.saturating_add(count) <= self.limit();
        if !is_granted {
            self.release(count);
        }
        is_granted
    }

    pub(crate) fn release(&self, count: usize) {
        self.used.fetch_sub(count, Ordering::Relaxed);
    }
}
