//! The users and ACL rules that the reactors enforce.
//!
//! A new policy is stored here while the cluster view is still locked, and every authorisation
//! check first compares the session's cached version with the current one. A change is therefore
//! enforced on this node before the node reports it as applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_model::access::Policy;
use quorate_mqtt::time::MonotonicTime;

#[derive(Debug)]
pub(crate) struct LivePolicy {
    current: Mutex<Arc<Policy>>,
    /// Starts at 1, and changes only while `current` is locked.
    version: AtomicU64,
    /// Whether the cluster has ever had tenants, users or rules, and so rights that can be revoked.
    is_in_use: AtomicBool,
    /// Until this monotonic time, no other node is believed to be serving clients, so this node
    /// accepts publishes even though its lease has expired and its policy may be outdated.
    outage_until_ms: AtomicU64,
}

impl LivePolicy {
    pub(crate) fn new() -> Self {
        Self {
            current: Mutex::default(),
            version: AtomicU64::new(1),
            is_in_use: AtomicBool::new(false),
            outage_until_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn set(&self, policy: &Policy) {
        let settings = policy.settings();
        let is_in_use = settings.has_had_users
            || settings.denies_by_default
            || policy.revoked_user_count() > 0
            || policy.tenants().are_in_use();
        self.is_in_use.store(is_in_use, Ordering::Release);
        let mut current = self.current.lock();
        // Dropped after the lock is released, because freeing a large policy is slow.
        let _previous = std::mem::replace(&mut *current, Arc::new(policy.clone()));
        self.version.fetch_add(1, Ordering::Release);
        drop(current);
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self) -> Arc<Policy> {
        self.get_with_version().0
    }

    pub(crate) fn get_with_version(&self) -> (Arc<Policy>, u64) {
        let current = self.current.lock();
        (Arc::clone(&current), self.version())
    }

    #[inline]
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    pub(super) fn set_outage(&self, until: MonotonicTime) {
        self.outage_until_ms
            .store(until.millis(), Ordering::Release);
    }

    pub(crate) fn is_outage_at(&self, now: MonotonicTime) -> bool {
        now.millis() < self.outage_until_ms.load(Ordering::Acquire)
    }
}
