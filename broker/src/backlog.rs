//! Measures a queue that all reactors add to, so that they can tell without its lock whether their
//! heavy users must wait.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::ids::{MAX_REACTORS, ReactorNumber};

/// What a reactor may have in a queue however long it is, so that no reactor starves another.
const MIN_SHARE_BYTES: usize = 32 * 1024;

/// The cost of a queue's items, in total and by the reactor that added them.
#[derive(Debug)]
pub(crate) struct Backlog {
    total: AtomicUsize,
    by_reactor: [AtomicUsize; MAX_REACTORS],
}

impl Default for Backlog {
    fn default() -> Self {
        Self {
            total: AtomicUsize::new(0),
            by_reactor: [const { AtomicUsize::new(0) }; MAX_REACTORS],
        }
    }
}

impl Backlog {
    pub(crate) fn add(&self, reactor: ReactorNumber, cost: usize) {
        self.total.fetch_add(cost, Ordering::Relaxed);
        self.by_reactor[reactor.index()].fetch_add(cost, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, reactor: ReactorNumber, cost: usize) {
        self.total.fetch_sub(cost, Ordering::Relaxed);
        self.by_reactor[reactor.index()].fetch_sub(cost, Ordering::Relaxed);
    }

    /// Whether the queue holds at least `limit`, and `reactor` has used its minimum share.
    #[inline]
    pub(crate) fn is_congested(&self, reactor: ReactorNumber, limit: usize) -> bool {
        self.total.load(Ordering::Relaxed) >= limit
            && self.by_reactor[reactor.index()].load(Ordering::Relaxed) >= MIN_SHARE_BYTES
    }
}
