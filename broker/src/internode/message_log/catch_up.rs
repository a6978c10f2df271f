//! Batches the reads of persistent sessions that lag behind the newest messages.
//!
//! The sessions at the front of a queue share a *round*: one catch-up read for each shard in which
//! any of them lags. A round ends when all its reads have, so that the messages of the shards can
//! be merged in the order in which they were appended. A queue has one round in flight at a time.
//!
//! A read has room for only some of its sessions, so their order matters. Most rounds prefer
//! those that have received the fewest messages, which lets a small backlog finish ahead of large
//! ones without anything being measured. The other rounds prefer those that have waited longest.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{
    CatchUpBatch, CatchUpRead, MessageId, ReadDepth, SessionProgress,
};
use quorate_model::session::client_id::ClientId;

/// Bounds the size of a read request, which lists the client ID of each session. No more sessions
/// are added once the IDs total this many bytes.
const MAX_CLIENT_ID_BYTES: usize = 256 * 1024;
/// One in this many rounds prefers the longest wait. The stragglers of a fleet must get more rounds
/// than its leaders, or it stays spread over the log, and each block is loaded many times.
const LONGEST_WAIT_PERIOD: u64 = 4;

/// A session's position in the log.
#[derive(Debug)]
pub(crate) struct CatchUpCursor {
    pub(crate) client: ClientId,
    /// For each shard in which the session lags, the first message that it has not seen.
    pub(crate) next: Vec<MessageId>,
    /// The revision at which the cluster state recorded this node as the session's owner. A core
    /// returns messages only for sessions that the requester owns, so it must apply this first.
    pub(crate) claim_revision: Revision,
    /// The number of messages that the session has received since it fell behind.
    pub(crate) caught_up_messages: u32,
}

/// Numbers the entries in order of arrival, so the lowest ID has waited longest.
type EntryId = u64;

/// Lagging sessions of one reactor: at most one entry per session key `K`.
#[derive(Debug)]
pub(crate) struct CatchUpQueue<K> {
    depth: ReadDepth,
    /// Includes the entries of the round.
    entries: BTreeMap<EntryId, (K, CatchUpCursor)>,
    by_session: BTreeMap<K, EntryId>,
    /// The entries by [`CatchUpCursor::caught_up_messages`].
    by_messages: BTreeSet<(u32, EntryId)>,
    started_rounds: u64,
    next_id: EntryId,
    round: Option<Round>,
}

#[derive(Debug, Default)]
struct Round {
    /// Each entry, with its position in the request to each of its shards. Oldest first.
    entries: Vec<(EntryId, Vec<(u8, usize)>)>,
    /// The number of reads that are still in flight.
    awaited: usize,
    /// The responses by shard. That of a failed read is missing.
    batches: BTreeMap<u8, CatchUpBatch>,
}

/// The result of a round.
#[derive(Debug)]
pub(crate) struct FinishedRound<K> {
    pub(crate) batches: BTreeMap<u8, CatchUpBatch>,
    /// The result for each session that was still queued when the round ended, and now is not.
    /// Those that got nothing come first, so that they are queued again ahead of the others.
    pub(crate) sessions: Vec<(K, MergedReads)>,
}

/// What one session gets from a round.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MergedReads {
    /// The messages to deliver, oldest first.
    pub(crate) messages: Vec<MessageId>,
    /// For each shard that has responded, the session's next offset once it has these messages.
    pub(crate) next: Vec<MessageId>,
    /// Whether the session has reached the end of each of these shards.
    pub(crate) is_at_end: bool,
    pub(crate) has_failed_read: bool,
}

impl<K: Copy + Ord> CatchUpQueue<K> {
    pub(crate) const fn new(depth: ReadDepth) -> Self {
        Self {
            depth,
            entries: BTreeMap::new(),
            by_session: BTreeMap::new(),
            by_messages: BTreeSet::new(),
            started_rounds: 0,
            next_id: 0,
            round: None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn contains(&self, session: K) -> bool {
        self.by_session.contains_key(&session)
    }

    /// Queues a session, which must lag in some shard and must not be in the queue.
    pub(crate) fn push(&mut self, session: K, cursor: CatchUpCursor) {
        assert!(!cursor.next.is_empty(), "a session lags in no shard");
        let id = self.next_id;
        self.next_id += 1;
        let previous = self.by_session.insert(session, id);
        assert!(previous.is_none(), "a session is queued twice");
        self.by_messages.insert((cursor.caught_up_messages, id));
        self.entries.insert(id, (session, cursor));
    }

    /// If the session is part of the round in flight, it gets nothing from that round.
    pub(crate) fn remove(&mut self, session: K) {
        if let Some(&id) = self.by_session.get(&session) {
            self.remove_entry(id);
        }
    }

    fn remove_entry(&mut self, id: EntryId) -> Option<K> {
        let (session, cursor) = self.entries.remove(&id)?;
        self.by_session.remove(&session);
        self.by_messages.remove(&(cursor.caught_up_messages, id));
        Some(session)
    }

    /// The entries for the next round, in the order in which they are to be served.
    fn next_entries(&self) -> Vec<EntryId> {
        if (self.started_rounds + 1).is_multiple_of(LONGEST_WAIT_PERIOD) {
            let ids = self.entries.keys().copied();
            ids.take(CatchUpRead::MAX_SESSIONS).collect()
        } else {
            let ids = self.by_messages.iter().map(|(_, id)| *id);
            ids.take(CatchUpRead::MAX_SESSIONS).collect()
        }
    }

    pub(crate) fn is_round_due(&self) -> bool {
        self.round.is_none() && !self.entries.is_empty()
    }

    /// Returns the reads of the next round, unless one is in flight or the queue is empty. `ends`
    /// has an offset that each shard is known to have reached.
    pub(crate) fn start_round(
        &mut self,
        ends: &[Offset],
        max_session_kib: Option<NonZeroU16>,
    ) -> Vec<CatchUpRead> {
        if !self.is_round_due() {
            return Vec::new();
        }
        let mut round = Round::default();
        let mut reads = BTreeMap::new();
        let mut bytes = 0;
        for id in self.next_entries() {
            let (_, cursor) = &self.entries[&id];
            let mut positions = Vec::with_capacity(cursor.next.len());
            for &MessageId { shard, offset } in &cursor.next {
                let read = reads.entry(shard).or_insert_with(|| CatchUpRead {
                    shard,
                    min_revision: Revision::default(),
                    min_end: ends[usize::from(shard)],
                    depth: self.depth,
                    max_session_kib,
                    sessions: Vec::new(),
                });
                read.min_revision = read.min_revision.max(cursor.claim_revision);
                positions.push((shard, read.sessions.len()));
                read.sessions.push((cursor.client.clone(), offset));
            }
            round.entries.push((id, positions));
            bytes += cursor.client.as_str().len();
            if bytes >= MAX_CLIENT_ID_BYTES {
                break;
            }
        }
        round.entries.sort_unstable_by_key(|(id, _)| *id);
        round.awaited = reads.len();
        self.started_rounds += 1;
        self.round = Some(round);
        reads.into_values().collect()
    }

    /// Records the response of one shard, which is `None` if the read has failed. Returns the round
    /// once it is complete.
    pub(crate) fn on_response(
        &mut self,
        shard: u8,
        response: Option<CatchUpBatch>,
    ) -> Option<FinishedRound<K>> {
        let round = self.round.as_mut()?;
        round.batches.extend(response.map(|batch| (shard, batch)));
        round.awaited -= 1;
        let round = self.round.take_if(|round| round.awaited == 0)?;
        let times = message_times(&round.batches);
        let mut sessions = Vec::new();
        for (id, positions) in round.entries {
            let Some(session) = self.remove_entry(id) else {
                continue;
            };
            let progress = positions.iter().filter_map(|&(shard, position)| {
                Some((shard, round.batches.get(&shard)?.sessions.get(position)?))
            });
            let progress: Vec<_> = progress.collect();
            let mut merged = merge(&progress, &times);
            merged.has_failed_read = progress.len() < positions.len();
            sessions.push((session, merged));
        }
        sessions.sort_by_key(|(_, reads)| !reads.messages.is_empty());
        Some(FinishedRound {
            batches: round.batches,
            sessions,
        })
    }
}

/// When each message was appended. The times never decrease within a shard, so that sorting by them
/// keeps the shard's order.
fn message_times(batches: &BTreeMap<u8, CatchUpBatch>) -> BTreeMap<MessageId, Timestamp> {
    let mut times = Vec::new();
    for (&shard, batch) in batches {
        let mut latest = Timestamp::default();
        for message in batch.messages.messages() {
            latest = latest.max(message.time);
            let offset = message.offset;
            times.push((MessageId { shard, offset }, latest));
        }
    }
    BTreeMap::from_iter(times)
}

/// Merges one session's messages from several shards. A message is held back, and read again later,
/// if another shard may have an older one that has not been read yet.
fn merge(
    progress: &[(u8, &SessionProgress)],
    times: &BTreeMap<MessageId, Timestamp>,
) -> MergedReads {
    let unread = progress.iter();
    let unread = unread.filter_map(|(shard, progress)| Some((progress.oldest_unread?, *shard)));
    let oldest_unread = unread.min();
    let mut messages = Vec::new();
    let mut next = Vec::with_capacity(progress.len());
    for &(shard, progress) in progress {
        let mut offset = progress.next;
        for id in progress
            .offsets
            .iter()
            .map(|&offset| MessageId { shard, offset })
        {
            // A missing message has been removed from the log.
            let Some(&time) = times.get(&id) else {
                continue;
            };
            if oldest_unread.is_some_and(|(unread, other)| other != shard && time > unread) {
                offset = id.offset;
                break;
            }
            messages.push((time, id));
        }
        next.push(MessageId { shard, offset });
    }
    messages.sort_unstable();
    MergedReads {
        messages: messages.into_iter().map(|(_, id)| id).collect(),
        next,
        is_at_end: oldest_unread.is_none(),
        has_failed_read: false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::message_log::{Addressees, FetchedMessage, LoggedFor, MessageBatchWriter};

    use super::*;

    const END: Offset = Offset::new(100);

    fn id(shard: u8, offset: u64) -> MessageId {
        let offset = Offset::new(offset);
        MessageId { shard, offset }
    }

    /// A queue of sessions that lag in two shards.
    fn queue(sessions: usize, client: &str) -> CatchUpQueue<usize> {
        let mut queue = CatchUpQueue::new(ReadDepth::All);
        for session in 0..sessions {
            let cursor = CatchUpCursor {
                client: ClientId::new(client).unwrap(),
                next: vec![id(0, 0), id(1, 0)],
                claim_revision: Revision::new(session as u64),
                caught_up_messages: 100,
            };
            queue.push(session, cursor);
        }
        queue
    }

    /// A response for one session, whose messages have their offsets as their times. `unread` is the
    /// first message that did not fit.
    fn response(offsets: &[u64], unread: Option<u64>) -> Option<CatchUpBatch> {
        let mut messages = MessageBatchWriter::default();
        for &offset in offsets {
            messages.add(&FetchedMessage {
                offset: Offset::new(offset),
                view_revision: Revision::default(),
                time: Timestamp::new(offset),
                topic: "t",
                filters: LoggedFor::default(),
                body: b"",
                addressees: Addressees::default(),
            });
        }
        let progress = SessionProgress {
            offsets: offsets.iter().copied().map(Offset::new).collect(),
            next: unread.map_or(END, Offset::new),
            oldest_unread: unread.map(Timestamp::new),
        };
        Some(CatchUpBatch {
            messages: messages.finish(END),
            sessions: vec![progress],
        })
    }

    fn round(first: Option<CatchUpBatch>, second: Option<CatchUpBatch>) -> MergedReads {
        let mut queue = queue(1, "client");
        assert_eq!(queue.start_round(&[END; 2], None).len(), 2);
        assert!(queue.on_response(0, first).is_none());
        let mut round = queue.on_response(1, second).unwrap();
        assert!(!queue.contains(0));
        round.sessions.remove(0).1
    }

    #[test]
    fn messages_of_all_shards_are_merged_by_time() {
        let merged = round(response(&[2, 5], None), response(&[1, 3], None));
        assert_eq!(merged.messages, [id(1, 1), id(0, 2), id(1, 3), id(0, 5)]);
        assert_eq!(merged.next, [id(0, 100), id(1, 100)]);
        assert!(merged.is_at_end);
    }

    #[test]
    fn message_does_not_overtake_an_older_one_that_is_yet_to_be_read() {
        let merged = round(response(&[2, 5], None), response(&[1], Some(3)));
        assert_eq!(merged.messages, [id(1, 1), id(0, 2)]);
        assert_eq!(merged.next, [id(0, 5), id(1, 3)]);
        assert!(!merged.is_at_end);
    }

    #[test]
    fn shard_that_cannot_be_read_does_not_hold_back_the_others() {
        let merged = round(None, response(&[1], None));
        assert_eq!(merged.messages, [id(1, 1)]);
        assert_eq!(merged.next, [id(1, 100)]);
        assert!(merged.has_failed_read);
    }

    #[test]
    fn session_that_is_queued_again_gets_nothing_from_the_earlier_round() {
        let mut queue = queue(1, "client");
        queue.start_round(&[END; 2], None);
        queue.remove(0);
        let cursor = CatchUpCursor {
            client: ClientId::new("client").unwrap(),
            next: vec![id(1, 7)],
            claim_revision: Revision::default(),
            caught_up_messages: 0,
        };
        queue.push(0, cursor);
        assert!(queue.start_round(&[END; 2], None).is_empty());
        queue.on_response(0, None);
        assert!(queue.on_response(1, None).unwrap().sessions.is_empty());
        assert_eq!(queue.start_round(&[END; 2], None).len(), 1);
    }

    #[test]
    fn new_session_overtakes_a_draining_fleet_in_three_of_four_rounds() {
        const FLEET: usize = 10_000;
        let mut queue = queue(FLEET, "fleet");
        for expected in ["new", "new", "new", "fleet", "new"] {
            let cursor = CatchUpCursor {
                client: ClientId::new("new").unwrap(),
                next: vec![id(0, 0)],
                claim_revision: Revision::default(),
                caught_up_messages: 0,
            };
            queue.remove(FLEET);
            queue.push(FLEET, cursor);
            let reads = queue.start_round(&[END; 2], None);
            assert_eq!(reads[0].sessions[0].0.as_str(), expected);
            queue.on_response(0, None);
            queue.on_response(1, None);
        }
    }

    #[test]
    fn round_is_bounded_by_sessions_and_by_their_client_ids() {
        let reads = queue(8_000, "client").start_round(&[END; 2], None);
        assert_eq!(reads[0].sessions.len(), CatchUpRead::MAX_SESSIONS);
        assert_eq!(reads[0].min_revision, Revision::new(2_047));
        // The fifth ID takes the total past `MAX_CLIENT_ID_BYTES`.
        let reads = queue(100, &"x".repeat(60_000)).start_round(&[END; 2], None);
        assert_eq!(reads[0].sessions.len(), 5);
    }
}
