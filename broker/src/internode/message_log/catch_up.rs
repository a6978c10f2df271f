//! Batches the reads of persistent sessions that lag behind the newest messages.
//!
//! A lagging session fetches the messages that it has missed with *catch-up reads*, which are
//! requests to a node that stores the shard.
//!
//! A reactor has at most one such read in flight per shard, however many sessions lag. A read
//! starts at one session's offset and includes the sessions at higher offsets, so that they share
//! one scan of the log. Reads alternate between two starting points:
//!
//! - the lowest offset, so that the sessions furthest behind join the reads of the others;
//! - the session that has waited longest, so that a deep backlog cannot starve the others.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{LogRead, MessageBatch};
use quorate_model::session::client_id::ClientId;

/// Bounds the size of a read request, which lists the client ID of each session. No more sessions
/// are added once the IDs total this many bytes.
const MAX_CLIENT_ID_BYTES: usize = 256 * 1024;

/// A session's position in the shard.
#[derive(Debug)]
pub(crate) struct CatchUpCursor {
    pub(crate) client: ClientId,
    /// The first message that the session has not seen.
    pub(crate) offset: Offset,
    /// The revision at which the cluster state recorded this node as the session's owner. The node
    /// that stores the log returns messages only for sessions that the requester owns, so it must
    /// apply this revision before it answers.
    pub(crate) claim_revision: Revision,
}

/// Numbers the entries in order of arrival, so the lowest ID has waited longest.
type EntryId = u64;

/// The lagging sessions of one reactor in one shard: at most one entry per session key `K`.
#[derive(Debug)]
pub(crate) struct CatchUpQueue<K> {
    entries: BTreeMap<EntryId, (K, CatchUpCursor)>,
    by_session: BTreeMap<K, EntryId>,
    by_offset: BTreeSet<(Offset, EntryId)>,
    next_id: EntryId,
    /// The entries of the read in flight, in request order. Empty if there is none.
    in_flight: Vec<EntryId>,
    /// Whether the next read starts at the longest-waiting session instead of the lowest offset.
    start_at_oldest: bool,
}

impl<K: Copy + Ord> CatchUpQueue<K> {
    pub(crate) const fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_session: BTreeMap::new(),
            by_offset: BTreeSet::new(),
            next_id: 0,
            in_flight: Vec::new(),
            start_at_oldest: false,
        }
    }

    /// Queues a session, replacing its previous entry. If the session is part of the read in
    /// flight, that read's response will not advance it.
    pub(crate) fn push(&mut self, session: K, cursor: CatchUpCursor) {
        self.remove(session);
        let id = self.next_id;
        self.next_id += 1;
        self.by_session.insert(session, id);
        self.by_offset.insert((cursor.offset, id));
        self.entries.insert(id, (session, cursor));
    }

    pub(crate) fn remove(&mut self, session: K) {
        if let Some(id) = self.by_session.remove(&session)
            && let Some((_, cursor)) = self.entries.remove(&id)
        {
            self.by_offset.remove(&(cursor.offset, id));
        }
    }

    /// Returns the next read, unless one is in flight or the queue is empty.
    pub(crate) fn start_read(&mut self, shard: u8) -> Option<LogRead> {
        if !self.in_flight.is_empty() {
            return None;
        }
        let start = if self.start_at_oldest {
            let (id, (_, cursor)) = self.entries.first_key_value()?;
            (cursor.offset, *id)
        } else {
            *self.by_offset.first()?
        };
        self.start_at_oldest = !self.start_at_oldest;
        let mut read = LogRead {
            shard,
            from: start.0,
            min_revision: Revision::default(),
            sessions: Vec::new(),
            no_wait: false,
        };
        let mut bytes = 0;
        for (offset, id) in self.by_offset.range(start..).take(LogRead::MAX_SESSIONS) {
            let (_, cursor) = &self.entries[id];
            self.in_flight.push(*id);
            read.min_revision = read.min_revision.max(cursor.claim_revision);
            read.sessions.push((cursor.client.clone(), *offset));
            bytes += cursor.client.as_str().len();
            if bytes >= MAX_CLIENT_ID_BYTES {
                break;
            }
        }
        Some(read)
    }

    /// Completes the read in flight; `response` is `None` if it failed. Removes and returns the
    /// sessions that the response *advances*, meaning that it covers the session and scanned past
    /// its offset. Each is returned with the offset at which it was queued, and the caller queues
    /// it again if it still lags. The other sessions keep their place in the queue.
    pub(crate) fn finish_read(&mut self, response: Option<&MessageBatch>) -> BTreeMap<K, Offset> {
        let mut advanced = BTreeMap::new();
        // `response.skipped` lists the sessions that the response does not cover, by their index in
        // the request: this node no longer owns them, or the read reached the serving node's limit
        // on topic filters.
        for (index, id) in (0..).zip(std::mem::take(&mut self.in_flight)) {
            if let Some(response) = response
                && let Some(&(session, CatchUpCursor { offset, .. })) = self.entries.get(&id)
                && offset < response.next
                && response.skipped.binary_search(&index).is_err()
            {
                advanced.insert(session, offset);
                self.remove(session);
            }
        }
        advanced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(offset: u64) -> CatchUpCursor {
        CatchUpCursor {
            client: ClientId::new("client").unwrap(),
            offset: Offset::new(offset),
            claim_revision: Revision::new(offset),
        }
    }

    fn queue(offsets: impl IntoIterator<Item = u64>) -> CatchUpQueue<usize> {
        let mut queue = CatchUpQueue::new();
        for (session, offset) in offsets.into_iter().enumerate() {
            queue.push(session, cursor(offset));
        }
        queue
    }

    /// Completes the read in flight with a response that ends at offset `next`, and returns the
    /// sessions that it advances.
    fn finish(queue: &mut CatchUpQueue<usize>, next: u64, skipped: &[u32]) -> Vec<usize> {
        let mut response = MessageBatch::empty(Offset::new(next));
        response.skipped = skipped.to_vec();
        queue.finish_read(Some(&response)).into_keys().collect()
    }

    #[test]
    fn thousands_of_sessions_share_a_few_sequential_reads() {
        let mut queue = queue((0..8_000).rev());
        let mut reads = 0;
        let mut advanced = 0;
        while queue.start_read(0).is_some() {
            assert_eq!(queue.start_read(0), None);
            reads += 1;
            advanced += finish(&mut queue, 10_000, &[]).len();
        }
        assert_eq!(advanced, 8_000);
        // A read holds up to 2,048 sessions, so four reads from the lowest offset are enough. They
        // alternate with reads from the longest-waiting session, which advance only that session
        // because it has the highest offset here.
        assert!(reads <= 8, "{reads} reads");
    }

    #[test]
    fn deep_backlog_does_not_starve_other_sessions() {
        let mut queue = queue([0, 1_000_000]);
        assert_eq!(queue.start_read(0).unwrap().from.get(), 0);
        assert_eq!(finish(&mut queue, 100, &[]), [0]);
        queue.push(0, cursor(100));
        assert_eq!(queue.start_read(0).unwrap().from.get(), 1_000_000);
    }

    #[test]
    fn response_does_not_advance_skipped_requeued_or_removed_sessions() {
        let mut queue = queue([1, 2, 3, 4]);
        assert_eq!(queue.start_read(0).unwrap().min_revision, Revision::new(4));
        queue.push(1, cursor(2));
        queue.remove(2);
        assert_eq!(finish(&mut queue, 100, &[0]), [3]);
        queue.start_read(0).unwrap();
        assert_eq!(finish(&mut queue, 100, &[]), [0, 1]);
    }

    #[test]
    fn failed_read_is_repeated() {
        let mut queue = queue([1, 2]);
        let read = queue.start_read(0);
        assert!(queue.finish_read(None).is_empty());
        assert_eq!(queue.start_read(0), read);
    }

    #[test]
    fn long_client_ids_are_spread_over_several_reads() {
        let mut queue = CatchUpQueue::new();
        for session in 0..100 {
            let client = ClientId::new("x".repeat(60_000)).unwrap();
            let mut cursor = cursor(0);
            cursor.client = client;
            queue.push(session, cursor);
        }
        // The fifth ID takes the total past `MAX_CLIENT_ID_BYTES`.
        assert_eq!(queue.start_read(0).unwrap().sessions.len(), 5);
    }
}
