//! Keeps a worker's concurrent upserts from deadlocking on their keys.
//!
//! A request waits for each earlier one with which it shares a key, unless both are sorted. Only
//! sorted requests then compete for a row in the server. Neither kind of waiting can form a cycle.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::contract::{Fault, SendError};

/// The keys that one request writes.
pub(super) struct Keys {
    pub(super) hashes: BTreeSet<u64>,
    /// Whether it writes them in ascending order.
    pub(super) is_sorted: bool,
}

pub(super) struct KeyLocks {
    max_wait: Duration,
    /// Includes those that wait, so that later ones cannot starve them. A token is cancelled when
    /// its request ends, and the next request removes it, so the sink's concurrency bounds this.
    requests: Mutex<Vec<(Keys, CancellationToken)>>,
}

impl Keys {
    fn may_deadlock_with(&self, other: &Self) -> bool {
        let are_sorted = self.is_sorted && other.is_sorted;
        !are_sorted && !self.hashes.is_disjoint(&other.hashes)
    }
}

impl KeyLocks {
    pub(super) fn new(max_wait: Duration) -> Self {
        Self {
            max_wait,
            requests: Mutex::default(),
        }
    }

    /// Fails like the server's lock timeout, which splits the request and blames no message.
    pub(super) async fn acquire(&self, keys: Keys) -> Result<DropGuard, SendError> {
        let deadline = Instant::now() + self.max_wait;
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        for earlier in self.enqueue(keys, ended) {
            if timeout_at(deadline, earlier.cancelled()).await.is_err() {
                let reason = "an earlier request for the same keys is slow, or waits for a lock";
                return Err(SendError {
                    may_be_partial: true,
                    ..SendError::new(Fault::Unavailable, reason)
                });
            }
        }
        Ok(guard)
    }

    /// Returns the tokens of the requests that must end first.
    fn enqueue(&self, keys: Keys, ended: CancellationToken) -> Vec<CancellationToken> {
        let mut requests = self.requests.lock();
        requests.retain(|(_, token)| !token.is_cancelled());
        let mut earlier = Vec::new();
        for (other, token) in requests.iter() {
            if keys.may_deadlock_with(other) {
                earlier.push(token.clone());
            }
        }
        requests.push((keys, ended));
        earlier
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    const MAX_WAIT: Duration = Duration::from_secs(10);

    fn keys(order: &[u64]) -> Keys {
        Keys {
            hashes: order.iter().copied().collect(),
            is_sorted: order.is_sorted(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_only_if_it_could_deadlock() {
        for (first, second, waits) in [
            ([1, 2], [2, 1], true),
            ([2, 1], [1, 2], true),
            ([1, 2], [1, 2], false),
            ([2, 1], [4, 3], false),
        ] {
            let locks = KeyLocks::new(MAX_WAIT);
            let _guard = locks.acquire(keys(&first)).await.unwrap();
            let acquired = locks.acquire(keys(&second)).now_or_never();
            assert_eq!(acquired.is_none(), waits, "{first:?} {second:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_request_is_not_overtaken() {
        let locks = KeyLocks::new(MAX_WAIT);
        let first = locks.acquire(keys(&[1, 2])).await.unwrap();
        let mut second = pin!(locks.acquire(keys(&[2, 1])));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(locks.acquire(keys(&[1, 2])).now_or_never().is_none());
        drop(first);
        assert!(second.await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_waits_too_long_blames_no_message_and_frees_its_keys() {
        let locks = KeyLocks::new(MAX_WAIT);
        let _guard = locks.acquire(keys(&[1])).await.unwrap();
        let error = locks.acquire(keys(&[2, 1])).await.unwrap_err();
        assert_eq!(error.fault, Fault::Unavailable);
        assert!(error.may_be_partial);
        assert!(locks.acquire(keys(&[2])).now_or_never().is_some());
    }
}
