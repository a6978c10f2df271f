//! A thread-safe count, per key, of the commands that have been proposed to the cluster but have
//! not completed.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::fast::RandomState;
use parking_lot::Mutex;

/// Counts in-flight commands by what they affect, such as a topic or a route.
#[derive(Debug)]
pub(crate) struct InFlightCommands<K> {
    /// The sum of all counts, so that lookups skip the lock while nothing is in flight.
    total: AtomicUsize,
    by_key: Mutex<HashMap<K, u32, RandomState>>,
}

impl<K> Default for InFlightCommands<K> {
    fn default() -> Self {
        Self {
            total: AtomicUsize::new(0),
            by_key: Mutex::default(),
        }
    }
}

impl<K: Eq + Hash + Clone> InFlightCommands<K> {
    pub(crate) fn add(&self, key: &K) {
        *self.by_key.lock().entry(key.clone()).or_default() += 1;
        self.total.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that one command for `key` has completed. Any others for that key remain counted.
    pub(crate) fn remove(&self, key: &K) {
        let mut by_key = self.by_key.lock();
        if let Some(count) = by_key.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                by_key.remove(key);
            }
            self.total.fetch_sub(1, Ordering::Relaxed);
        }
        if by_key.is_empty() {
            // Free the capacity left over from a burst.
            by_key.shrink_to_fit();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.total.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, key: &K) -> u32 {
        self.by_key.lock().get(key).copied().unwrap_or(0)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        !self.is_empty() && self.by_key.lock().contains_key(key)
    }
}
