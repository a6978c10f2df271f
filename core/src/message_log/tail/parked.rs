//! The tail reads that wait at the end of a shard.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Offset, Revision};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Holds one entry for each request that is being served, so the transport's limits bound it.
#[derive(Debug, Default)]
pub(crate) struct ParkedReads {
    state: Mutex<State>,
    arrived: Notify,
}

/// A node has several reads while one that it has given up has yet to be cancelled.
type Key = (NodeId, u64);

#[derive(Debug, Default)]
struct State {
    /// Invariant: no parked read has a message between its `from` and this offset, by the routes
    /// as of its `min_revision` or later.
    next: Offset,
    /// No read has had a higher `min_revision`.
    max_revision: Revision,
    reads: BTreeMap<Key, ParkedRead>,
    last_id: u64,
}

#[derive(Debug)]
struct ParkedRead {
    from: Offset,
    min_revision: Revision,
    /// Takes the offset at which the read is to continue.
    wake: oneshot::Sender<Offset>,
}

/// Removes a read, also if its request is cancelled.
struct Unpark<'a> {
    parked: &'a ParkedReads,
    key: Key,
}

impl Drop for Unpark<'_> {
    fn drop(&mut self) {
        self.parked.state.lock().wake(self.key);
    }
}

impl State {
    fn wake(&mut self, key: Key) {
        if let Some(read) = self.reads.remove(&key) {
            // The request may have been cancelled.
            let _ = read.wake.send(read.from.max(self.next));
        }
    }
}

impl ParkedReads {
    /// Waits until `node` may have a message at `from` or later, or until `deadline`. Returns an
    /// offset before which it has none.
    pub(super) async fn wait(
        &self,
        node: NodeId,
        from: Offset,
        min_revision: Revision,
        deadline: Instant,
    ) -> Offset {
        let (wake, mut woken) = oneshot::channel();
        let read = ParkedRead {
            from,
            min_revision,
            wake,
        };
        let key = self.park(node, read);
        let unpark = Unpark { parked: self, key };
        if let Ok(next) = tokio::time::timeout_at(deadline, &mut woken).await {
            return next.unwrap_or(from);
        }
        drop(unpark);
        woken.try_recv().unwrap_or(from)
    }

    fn park(&self, node: NodeId, read: ParkedRead) -> Key {
        let mut state = self.state.lock();
        if state.reads.is_empty() || read.from < state.next {
            state.next = read.from;
            self.arrived.notify_one();
        }
        state.max_revision = state.max_revision.max(read.min_revision);
        state.last_id += 1;
        let key = (node, state.last_id);
        state.reads.insert(key, read);
        key
    }

    /// Resolves once a read has changed the `position`.
    pub(super) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// The next offset to route, and a revision whose routes suit all reads. `None` without reads.
    pub(super) fn position(&self) -> Option<(Offset, Revision)> {
        let state = self.state.lock();
        (!state.reads.is_empty()).then_some((state.next, state.max_revision))
    }

    /// Records that only `readers` have messages at `offsets`, by the routes as of `revision` or
    /// later, and wakes their reads. Does nothing unless `offsets` start at the `position`.
    pub(super) fn advance(
        &self,
        offsets: Range<Offset>,
        revision: Revision,
        readers: impl Iterator<Item = NodeId>,
    ) {
        let mut state = self.state.lock();
        if offsets.start != state.next {
            return;
        }
        let mut keys = Vec::new();
        for node in readers {
            let reads = state.reads.range((node, 0)..=(node, u64::MAX));
            let behind = reads.filter(|(_, read)| read.from < offsets.end);
            keys.extend(behind.map(|(key, _)| *key));
        }
        if revision < state.max_revision {
            // These reads have arrived since the messages were routed, and need newer routes.
            let reads = state.reads.iter();
            let newer = reads.filter(|(_, read)| read.min_revision > revision);
            keys.extend(newer.map(|(key, _)| *key));
        }
        for key in keys {
            state.wake(key);
        }
        state.next = offsets.end;
    }

    pub(super) fn wake_all(&self) {
        let mut state = self.state.lock();
        while let Some((&key, _)) = state.reads.first_key_value() {
            state.wake(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn park(parked: &ParkedReads, node: u64, from: u64, revision: u64) -> BoxFuture<'_, u64> {
        let node = NodeId::new(node);
        let deadline = Instant::now() + TIMEOUT;
        let wait = parked.wait(node, Offset::new(from), Revision::new(revision), deadline);
        let mut wait = wait.map(Offset::get).boxed();
        assert_eq!((&mut wait).now_or_never(), None);
        wait
    }

    fn advance(parked: &ParkedReads, offsets: Range<u64>, revision: u64, readers: &[u64]) {
        let offsets = Offset::new(offsets.start)..Offset::new(offsets.end);
        let readers = readers.iter().copied().map(NodeId::new);
        parked.advance(offsets, Revision::new(revision), readers);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_node_with_messages_is_woken_and_the_others_skip_them() {
        let parked = ParkedReads::default();
        let reader = park(&parked, 1, 10, 0);
        let mut bystander = park(&parked, 2, 10, 0);
        advance(&parked, 10..20, 0, &[3]);
        advance(&parked, 20..30, 0, &[1]);
        assert_eq!(reader.now_or_never(), Some(20));
        assert_eq!((&mut bystander).now_or_never(), None);
        assert_eq!(bystander.await, 30);
        assert_eq!(parked.position(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn read_does_not_skip_messages_that_were_routed_without_it() {
        let parked = ParkedReads::default();
        let first = park(&parked, 1, 10, 0);
        advance(&parked, 10..20, 0, &[2]);
        let late = park(&parked, 2, 10, 0);
        advance(&parked, 20..30, 0, &[]);
        advance(&parked, 10..20, 0, &[2]);
        assert_eq!(late.now_or_never(), Some(10));

        let with_new_session = park(&parked, 2, 20, 5);
        advance(&parked, 20..30, 4, &[]);
        assert_eq!(with_new_session.now_or_never(), Some(20));
        drop(first);
        assert_eq!(parked.position(), None);
    }
}
