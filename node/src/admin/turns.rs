//! Runs costly requests one at a time, so that a flood of one caller's does not delay the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

/// A request takes the lock of its key, and then the common one. Keys therefore take turns, however
/// many requests each has sent. The requests of one key share a `T` while any of them is pending.
pub(super) struct Turns<K, T = ()> {
    common: Arc<Mutex<()>>,
    by_key: parking_lot::Mutex<BTreeMap<K, Arc<Mutex<T>>>>,
}

impl<K, T> Default for Turns<K, T> {
    fn default() -> Self {
        Self {
            common: Arc::default(),
            by_key: parking_lot::Mutex::default(),
        }
    }
}

impl<K: Ord, T: Default> Turns<K, T> {
    pub(super) async fn lock_key(&self, key: K) -> OwnedMutexGuard<T> {
        let lock = self.lock_of(key);
        lock.lock_owned().await
    }

    pub(super) async fn lock_common(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.common).lock_owned().await
    }

    fn lock_of(&self, key: K) -> Arc<Mutex<T>> {
        let mut by_key = self.by_key.lock();
        by_key.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(by_key.entry(key).or_default())
    }
}
