//! An in-memory stand-in for the replicated log that stores messages for persistent sessions. The
//! real log is split into shards; this one has a single shard.
//!
//! Writes commit immediately. A read that finds no messages waits for the next write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use quorate_broker::LogCallback;
use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{
    AddresseesBuf, Assignment, CatchUpBatch, CatchUpRead, FetchedMessage, GroupDelivery,
    GroupFetch, LogRead, LoggedForBuf, MessageBatch, MessageBatchWriter, SessionProgress,
    ShardCommand, ShardReply, ShardState, TailMessages, delivery_cost, read_messages,
};
use quorate_model::protocol::wire;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::SessionsSnapshot;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_transport::LogError;

use super::local_control_plane::single_request;

type ReadCallback = LogCallback<TailMessages>;

#[derive(Default)]
pub(crate) struct LocalLog(Mutex<State>);

#[derive(Default)]
struct State {
    /// The real state machine of a shard, which assigns offsets and detects duplicates.
    shard: ShardState,
    /// Sequence number of the last write request.
    sequence: u64,
    /// Whether reads wait for the next write even if there are messages to return.
    is_stalled: bool,
    /// Whether the tail's reads stay unanswered even after a write.
    is_tail_paused: bool,
    /// Whether the next write is reported as failed, although it commits.
    loses_next_reply: bool,
    /// Number of QoS 2 packet IDs that the log no longer needs to remember for deduplication.
    released_id_count: usize,
    messages: Vec<StoredMessage>,
    /// Reads that wait for the next write.
    pending_reads: Vec<(LogRead, ReadCallback)>,
    pending_catch_ups: Vec<(CatchUpRead, SessionsSnapshot, LogCallback<CatchUpBatch>)>,
    groups: BTreeMap<TopicFilter, Group>,
}

#[derive(Default)]
struct Group {
    /// The reactor that consumes the group, and the limit that it has reported.
    reactor: u8,
    limit: u64,
    acked: BTreeSet<Offset>,
    /// The assigned messages and their cost.
    held: BTreeMap<Offset, u64>,
    /// The messages that the only consumer has reported as too large.
    oversized: BTreeSet<Offset>,
}

struct StoredMessage {
    offset: Offset,
    /// The revision of the cluster state at publish time. Subscriptions made after it do not
    /// receive the message.
    view_revision: Revision,
    topic: String,
    filters: LoggedForBuf,
    addressees: AddresseesBuf,
    body: Vec<u8>,
}

impl LocalLog {
    pub(crate) fn next_offset(&self) -> Offset {
        self.0.lock().unwrap().shard.next_offset()
    }

    pub(crate) fn messages(&self) -> MessageBatch {
        self.0.lock().unwrap().read_batch(Offset::default())
    }

    /// Leaves all reads unanswered until the next write.
    pub(crate) fn stall_until_next_write(&self) {
        self.0.lock().unwrap().is_stalled = true;
    }

    pub(crate) fn pause_tail(&self) {
        super::wait_until(|| !self.0.lock().unwrap().pending_reads.is_empty());
        self.0.lock().unwrap().is_tail_paused = true;
    }

    pub(crate) fn resume_tail(&self) {
        let mut state = self.0.lock().unwrap();
        state.is_tail_paused = false;
        let reads = std::mem::take(&mut state.pending_reads);
        drop(state);
        for (read, done) in reads {
            self.read(read, done);
        }
    }

    pub(crate) fn lose_next_reply(&self) {
        self.0.lock().unwrap().loses_next_reply = true;
    }

    /// Tells the waiting tail that messages addressed to its node have been removed.
    pub(crate) fn report_lost_addressed(&self) {
        super::wait_until(|| self.pending_read_count() > 0);
        let (read, done) = self.0.lock().unwrap().pending_reads.remove(0);
        done(Ok(TailMessages {
            batch: MessageBatch::empty(read.from),
            may_lack_addressed: true,
        }));
    }

    /// Waits for a stalled catch-up read, makes it fail, and returns it.
    pub(crate) fn fail_catch_up(&self) -> CatchUpRead {
        super::wait_until(|| !self.0.lock().unwrap().pending_catch_ups.is_empty());
        let (read, _, done) = self.0.lock().unwrap().pending_catch_ups.remove(0);
        let reason = "read failed by the test".to_owned();
        done(Err(LogError::Unavailable(reason)));
        read
    }

    pub(crate) fn pending_read_count(&self) -> usize {
        let state = self.0.lock().unwrap();
        state.pending_reads.len() + state.pending_catch_ups.len()
    }

    pub(crate) fn released_id_count(&self) -> usize {
        self.0.lock().unwrap().released_id_count
    }

    pub(crate) fn write(&self, commands: Vec<ShardCommand>, done: LogCallback<Vec<ShardReply>>) {
        let (replies, completed_reads) = self.0.lock().unwrap().write(commands);
        let is_lost = std::mem::take(&mut self.0.lock().unwrap().loses_next_reply);
        let reason = "reply dropped by the test".to_owned();
        done(if is_lost {
            Err(LogError::Unavailable(reason))
        } else {
            Ok(replies)
        });
        for (batch, done) in completed_reads {
            done(Ok(batch.into()));
        }
        let catch_ups = std::mem::take(&mut self.0.lock().unwrap().pending_catch_ups);
        for (read, sessions, done) in catch_ups {
            self.catch_up(read, sessions, done);
        }
    }

    pub(crate) fn catch_up(
        &self,
        read: CatchUpRead,
        sessions: SessionsSnapshot,
        done: LogCallback<CatchUpBatch>,
    ) {
        let mut state = self.0.lock().unwrap();
        if state.is_stalled {
            return state.pending_catch_ups.push((read, sessions, done));
        }
        let batch = state.catch_up_batch(&read, &sessions);
        drop(state);
        done(Ok(batch));
    }

    /// Applies a report, or responds to a poll without waiting. Assumes that each group has existed
    /// since the log was empty. No cursor is ever committed.
    pub(crate) fn fetch_for_group(&self, request: &GroupFetch, done: LogCallback<Vec<Assignment>>) {
        let mut state = self.0.lock().unwrap();
        let Some(report) = &request.report else {
            let assignment = state.assign(request.reactor);
            drop(state);
            return done(Ok(vec![assignment]));
        };
        for entry in &report.groups {
            let group = state.groups.entry(entry.group.clone()).or_default();
            group.reactor = request.reactor;
            group.limit = entry.limit;
            group.acked.extend(&entry.acked);
            for offset in entry.acked.iter().chain(&entry.returned) {
                group.held.remove(offset);
            }
            for attempt in &entry.failed {
                group.held.remove(&attempt.offset);
                group.oversized.insert(attempt.offset);
            }
            if let Some(held) = &entry.held {
                group.held = held.iter().copied().collect();
            }
        }
        drop(state);
        done(Ok(Vec::new()));
    }

    pub(crate) fn read(&self, read: LogRead, done: ReadCallback) {
        let mut state = self.0.lock().unwrap();
        let batch = state.read_batch(read.from);
        // A read from `LogRead::END` asks only for the end offset, so it never waits.
        if (state.is_stalled || batch.is_empty()) && read.from != LogRead::END {
            return state.pending_reads.push((read, done));
        }
        drop(state);
        done(Ok(batch.into()));
    }
}

impl StoredMessage {
    fn as_fetched(&self) -> FetchedMessage<'_> {
        FetchedMessage {
            offset: self.offset,
            view_revision: self.view_revision,
            time: Timestamp::new(1_000),
            topic: &self.topic,
            filters: self.filters.get(),
            addressees: self.addressees.get(),
            body: &self.body,
        }
    }
}

impl State {
    /// Applies `commands`. Also returns the pending reads with their results, for the caller to
    /// complete after releasing the lock.
    fn write(
        &mut self,
        commands: Vec<ShardCommand>,
    ) -> (Vec<ShardReply>, Vec<(MessageBatch, ReadCallback)>) {
        self.sequence += 1;
        self.is_stalled = false;
        let batch = single_request(1, self.sequence, commands.clone());
        let index = self.shard.last_applied().next();
        let entry = wire::encode_batch(&batch);
        let applied = self.shard.apply(index, &batch, &entry);
        let mut offset = applied.first_offset;
        for command in &commands {
            let (view_revision, messages) = match command {
                ShardCommand::Append {
                    view_revision,
                    messages,
                } => (view_revision, messages),
                ShardCommand::ReleaseIds { ids } => {
                    self.released_id_count += ids.len();
                    continue;
                }
                _ => continue,
            };
            for message in read_messages(messages).flatten() {
                // Duplicate and rejected messages use up an offset, but are not delivered.
                if !applied.discarded.contains(&offset) {
                    self.messages.push(StoredMessage {
                        offset,
                        view_revision: *view_revision,
                        topic: message.topic.to_owned(),
                        filters: message.filters.into(),
                        addressees: message.addressees.into(),
                        body: message.body.to_owned(),
                    });
                }
                offset = offset.next();
            }
        }
        let outcome = applied.outcomes.into_iter().next().unwrap();
        let replies = outcome.unwrap();
        if self.is_tail_paused {
            return (replies, Vec::new());
        }
        let pending_reads = std::mem::take(&mut self.pending_reads).into_iter();
        let completed_reads = pending_reads.map(|(read, done)| (self.read_batch(read.from), done));
        let completed_reads = completed_reads.collect();
        (replies, completed_reads)
    }

    fn assign(&mut self, reactor: u8) -> Assignment {
        let mut batch = MessageBatchWriter::default();
        let mut deliveries = Vec::new();
        for stored in &self.messages {
            let offset = stored.offset;
            let topic = TopicName::stored(stored.topic.as_str()).unwrap();
            let count = deliveries.len();
            for (index, (filter, group)) in (0..).zip(&mut self.groups) {
                let is_unassigned =
                    !group.acked.contains(&offset) && !group.held.contains_key(&offset);
                let has_room = group.held.values().sum::<u64>() < group.limit;
                if group.reactor == reactor && is_unassigned && has_room && filter.matches(&topic) {
                    group
                        .held
                        .insert(offset, delivery_cost(&stored.as_fetched()));
                    deliveries.push(GroupDelivery {
                        offset,
                        group: index,
                        is_redelivery: false,
                        failed_attempts: u32::from(group.oversized.contains(&offset)),
                    });
                }
            }
            if deliveries.len() > count {
                batch.add(&stored.as_fetched());
            }
        }
        Assignment {
            batch: batch.finish(self.shard.next_offset()),
            deliveries,
            groups: self.groups.keys().cloned().collect(),
            cursors: Vec::new(),
            committed_report: None,
            // Report numbers are not modelled, so no assignment counts as taken back.
            applied_report: u64::MAX,
        }
    }

    fn catch_up_batch(&self, read: &CatchUpRead, sessions: &SessionsSnapshot) -> CatchUpBatch {
        let end = self.shard.next_offset();
        let mut progress = vec![
            SessionProgress {
                next: end,
                ..SessionProgress::default()
            };
            read.sessions.len()
        ];
        let mut batch = MessageBatchWriter::default();
        for stored in &self.messages {
            let topic = TopicName::stored(stored.topic.as_str()).unwrap();
            let mut is_needed = false;
            for ((client, next), progress) in read.sessions.iter().zip(&mut progress) {
                let reader = ReaderId::Session(client.clone());
                let is_subscribed = sessions.positions(&reader, 0).any(|(filter, position)| {
                    filter.matches(&topic) && position.since <= stored.view_revision
                });
                if is_subscribed && stored.offset >= *next {
                    progress.offsets.push(stored.offset);
                    is_needed = true;
                }
            }
            if is_needed {
                batch.add(&stored.as_fetched());
            }
        }
        CatchUpBatch {
            messages: batch.finish(end),
            sessions: progress,
        }
    }

    fn read_batch(&self, from: Offset) -> MessageBatch {
        let mut batch = MessageBatchWriter::default();
        for stored in self.messages.iter().filter(|stored| stored.offset >= from) {
            batch.add(&stored.as_fetched());
        }
        batch.finish(self.shard.next_offset())
    }
}
