//! Caches the batches of requests that this node has written to the Raft log as leader, until they
//! are applied.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::protocol::wire::{self, RaftCommand};
use quorate_model::state::command::Batch;
use quorate_raft_store::MachineError;

/// Lets the leader apply its own entries without decoding them. Decoding would allocate all of an
/// entry's strings, such as topic filters, again; with the original batch, the state machine shares
/// them with the code that proposed them.
#[derive(Debug)]
pub(crate) struct BatchCache<C> {
    /// Encoded entries and their batches, in write order.
    pending: Mutex<VecDeque<(Bytes, Batch<C>)>>,
    /// The most batches kept. Equals the limit on Raft entries in flight.
    capacity: usize,
}

impl<C: RaftCommand> BatchCache<C> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            pending: Mutex::default(),
            capacity,
        }
    }

    pub(crate) fn put(&self, encoded: Bytes, batch: Batch<C>) {
        let mut pending = self.pending.lock();
        if pending.len() >= self.capacity {
            pending.pop_front();
        }
        pending.push_back((encoded, batch));
    }

    /// Removes and returns the batch that was encoded as `encoded`. Older batches are dropped:
    /// entries are applied in order, so any that are still here were never committed.
    fn take(&self, encoded: &[u8]) -> Option<Batch<C>> {
        let mut pending = self.pending.lock();
        let index = pending.iter().position(|(bytes, _)| bytes == encoded)?;
        pending.drain(..=index).next_back().map(|(_, batch)| batch)
    }

    /// Returns the batch in entry `index`, decoding `payload` unless the batch is cached.
    pub(crate) fn take_or_decode(
        &self,
        index: u64,
        payload: &[u8],
    ) -> Result<Batch<C>, MachineError> {
        let batch = self
            .take(payload)
            .map_or_else(|| wire::decode_batch(payload), Ok);
        batch.map_err(|error| MachineError::new(format!("entry {index}: {error}")))
    }

    pub(crate) fn clear(&self) {
        self.pending.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Timestamp;

    use super::*;

    fn batch(time: u64) -> Batch {
        Batch {
            time: Timestamp::new(time),
            requests: Vec::new(),
        }
    }

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn take_removes_batch_and_all_older_ones() {
        let cache = BatchCache::new(3);
        for (text, time) in [("a", 1), ("b", 2), ("c", 3)] {
            cache.put(bytes(text), batch(time));
        }
        assert_eq!(cache.take(b"x"), None);
        assert_eq!(cache.take(b"b"), Some(batch(2)));
        assert_eq!(cache.take(b"b"), None);
        assert_eq!(cache.take(b"a"), None);
        assert_eq!(cache.take(b"c"), Some(batch(3)));
    }

    #[test]
    fn oldest_batch_is_evicted_at_capacity() {
        let cache = BatchCache::new(2);
        for (text, time) in [("a", 1), ("b", 2), ("c", 3)] {
            cache.put(bytes(text), batch(time));
        }
        assert_eq!(cache.take(b"a"), None);
        cache.clear();
        assert_eq!(cache.take(b"c"), None);
    }
}
