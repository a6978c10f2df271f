//! A thread-safe count, per key, of the commands that have been proposed to the cluster but have
//! not completed.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use foldhash::fast::RandomState;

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
        *self.lock().entry(key.clone()).or_default() += 1;
        self.total.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that one command for `key` has completed. Any others for that key remain counted.
    pub(crate) fn remove(&self, key: &K) {
        let mut by_key = self.lock();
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

    pub(crate) fn contains(&self, key: &K) -> bool {
        !self.is_empty() && self.lock().contains_key(key)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<K, u32, RandomState>> {
        // No code panics while holding the lock, so poisoning can be ignored.
        self.by_key.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
