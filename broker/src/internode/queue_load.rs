//! Measures a queue that all reactors add to: the proposal queue or a shard's log writer. A reactor
//! can thus tell, without locking the queue, whether the connections that have recently added the
//! most must wait (see `state::connection::fair_share`).

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::util::ids::{MAX_REACTORS, ReactorNumber};

/// A reactor with fewer bytes than this in a queue never finds it congested, so that no reactor
/// starves another.
const MIN_SHARE_BYTES: usize = 32 * 1024;

/// The cost of a queue's items in bytes, in total and by the reactor that added them.
#[derive(Debug)]
pub(crate) struct QueueLoad {
    total: AtomicUsize,
    by_reactor: [AtomicUsize; MAX_REACTORS],
}

impl Default for QueueLoad {
    fn default() -> Self {
        Self {
            total: AtomicUsize::new(0),
            by_reactor: [const { AtomicUsize::new(0) }; MAX_REACTORS],
        }
    }
}

impl QueueLoad {
    pub(crate) fn add(&self, reactor: ReactorNumber, cost: usize) {
        self.total.fetch_add(cost, Ordering::Relaxed);
        self.by_reactor[reactor.index()].fetch_add(cost, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, reactor: ReactorNumber, cost: usize) {
        self.total.fetch_sub(cost, Ordering::Relaxed);
        self.by_reactor[reactor.index()].fetch_sub(cost, Ordering::Relaxed);
    }

    pub(crate) fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Whether the queue holds at least `limit`, and `reactor` has used its minimum share.
    #[inline]
    pub(crate) fn is_congested(&self, reactor: ReactorNumber, limit: usize) -> bool {
        self.total.load(Ordering::Relaxed) >= limit
            && self.by_reactor[reactor.index()].load(Ordering::Relaxed) >= MIN_SHARE_BYTES
    }
}
