//! Limits the memory that the bridges of one listener use for partially received packets.
//!
//! A bridge cannot save memory by leaving a stream unread. The client may spend the connection's
//! whole flow-control window on that stream, and then no other can complete its packet. All streams
//! are therefore read, and above the limit the connection with the most bytes is *evicted*.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Buffers count in whole steps, so that small packets never take the listener's lock.
const STEP_BYTES: usize = 16 * 1024;

pub(super) struct PartialPackets {
    limit_bytes: usize,
    next_id: AtomicU64,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    /// The sum over `accounts`.
    total_bytes: usize,
    /// The `eviction` of each account that has bytes and is not evicted, by its bytes and ID.
    accounts: BTreeMap<(usize, u64), Arc<Semaphore>>,
}

/// The buffers of one connection.
pub(super) struct Account {
    listener: Arc<PartialPackets>,
    id: u64,
    bytes: Mutex<usize>,
    /// Has no permits, and is closed when the connection is evicted.
    eviction: Arc<Semaphore>,
}

/// Counts the buffer of one stream until dropped.
pub(super) struct Charge<'a> {
    account: &'a Account,
    bytes: usize,
}

impl PartialPackets {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            next_id: AtomicU64::new(0),
            ledger: Mutex::default(),
        }
    }
}

impl Account {
    pub(super) fn new(listener: &Arc<PartialPackets>) -> Self {
        Self {
            listener: Arc::clone(listener),
            id: listener.next_id.fetch_add(1, Ordering::Relaxed),
            bytes: Mutex::new(0),
            eviction: Arc::new(Semaphore::new(0)),
        }
    }

    pub(super) const fn new_charge(&self) -> Charge<'_> {
        Charge {
            account: self,
            bytes: 0,
        }
    }

    /// An evicted connection no longer counts, so it must free its buffers at once.
    pub(super) fn is_evicted(&self) -> bool {
        self.eviction.is_closed()
    }

    pub(super) async fn wait_for_eviction(&self) {
        let _ = self.eviction.acquire().await;
    }

    fn replace(&self, old_bytes: usize, new_bytes: usize) {
        let mut ledger = self.listener.ledger.lock();
        if self.is_evicted() {
            return;
        }
        let mut bytes = self.bytes.lock();
        ledger.accounts.remove(&(*bytes, self.id));
        *bytes = *bytes - old_bytes + new_bytes;
        if *bytes > 0 {
            let eviction = Arc::clone(&self.eviction);
            ledger.accounts.insert((*bytes, self.id), eviction);
        }
        ledger.total_bytes = ledger.total_bytes - old_bytes + new_bytes;
        while ledger.total_bytes > self.listener.limit_bytes
            && let Some(((largest, _), eviction)) = ledger.accounts.pop_last()
        {
            ledger.total_bytes -= largest;
            eviction.close();
        }
    }
}

impl Charge<'_> {
    pub(super) fn set(&mut self, buffered_bytes: usize) {
        let bytes = buffered_bytes - buffered_bytes % STEP_BYTES;
        if bytes != self.bytes {
            self.account.replace(self.bytes, bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quic_connection_with_the_most_bytes_on_all_its_streams_is_evicted() {
        let listener = Arc::new(PartialPackets::new(10 * STEP_BYTES));
        let hoarding = Account::new(&listener);
        let modest = Account::new(&listener);
        let mut hoard = [(); 3].map(|()| hoarding.new_charge());
        for charge in &mut hoard {
            charge.set(2 * STEP_BYTES);
        }
        let mut charge = modest.new_charge();
        charge.set(4 * STEP_BYTES);
        assert!(!hoarding.is_evicted());
        charge.set(5 * STEP_BYTES);
        assert!(hoarding.is_evicted());

        hoard[0].set(9 * STEP_BYTES);
        charge.set(10 * STEP_BYTES);
        assert!(!modest.is_evicted());
        drop(hoard);
        drop(charge);
        let ledger = listener.ledger.lock();
        assert_eq!(ledger.total_bytes, 0);
        assert!(ledger.accounts.is_empty());
    }
}
