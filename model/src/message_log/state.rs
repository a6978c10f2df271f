//! The replicated state machine of one shard of the message log.
//!
//! The state machine gives every message an *offset*, its position in the shard, and deduplicates
//! requests and QoS 2 messages. The messages themselves stay in the Raft log. Every decodable
//! message in an entry consumes an offset, even if it is discarded.

use std::ops::Range;

use crate::ids::{
    Digest, Incarnation, NodeId, Offset, Revision, Sequence, SessionId, ShardIndex, Timestamp,
};
use crate::limits::MAX_PUBLISH_ID_AGE_MS;
use crate::message_log::addressed::Addressed;
use crate::message_log::compaction::Runs;
use crate::message_log::objects::{Appended, ObjectTables};
use crate::message_log::schema::{LastRequest, Publishers, ShardRequests, Unreleased};
use crate::message_log::snapshot;
use crate::message_log::{
    Compaction, PublishId, Run, RunSource, ShardCommand, ShardOutcome, ShardReply, ShardSnapshot,
    UnreleasedId, read_messages,
};
use crate::state::RestoreError;
use crate::state::apply::admission::check_command_count;
use crate::state::command::{Batch, Request};
use crate::state::reply::RequestRejection;
use crate::table::Table;

/// The metadata of a shard. Cloning takes constant time and yields an independent copy.
#[derive(Clone, Debug, Default)]
pub struct ShardState {
    pub(super) last_applied: ShardIndex,
    /// Hash chained over all entries up to `last_applied`.
    pub(super) chain_hash: Digest,
    /// The latest time carried by any entry. It never goes back, even though leaders' clocks
    /// differ.
    pub(super) time: Timestamp,
    pub(super) next_offset: Offset,
    pub(super) trim_offset: Offset,
    /// The messages before this offset are trimmed or in `runs`. Never below `trim_offset`.
    pub(super) compacted_to: Offset,
    /// See [`ShardCommand::MarkCounted`].
    pub(super) counted_through: Revision,
    pub(super) addressed: Table<Addressed>,
    pub(super) runs: Table<Runs>,
    /// The last request applied for each node, with its replies, to deduplicate retries.
    pub(super) requests: Table<ShardRequests>,
    /// The IDs of QoS 2 messages that were appended and still await PUBREL.
    pub(super) unreleased: Table<Unreleased>,
    /// The highest epoch seen for each session that publishes at QoS 2. A lower epoch marks a late
    /// command from a former owner.
    pub(super) publishers: Table<Publishers>,
    /// Empty in a session shard.
    pub(super) objects: ObjectTables,
}

/// The result of applying one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardApplied {
    /// One outcome per request, in batch order.
    pub outcomes: Vec<ShardOutcome>,
    /// The offset of the entry's first message. The others follow consecutively.
    pub first_offset: Offset,
    /// Offsets of messages that must not be delivered, because they are duplicates or were
    /// rejected.
    pub discarded: Vec<Offset>,
}

impl ShardState {
    /// Rebuilds a state from a snapshot. Fails unless all chunks are present and in order, and the
    /// rows match the snapshot's digest.
    pub fn restore(
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, RestoreError> {
        snapshot::restore(chunks)
    }

    /// The state at `index` of a shard whose messages, all before `end`, follow in `Compact`
    /// commands.
    pub fn awaiting_messages(index: ShardIndex, end: Offset, objects: ObjectTables) -> Self {
        let mut state = Self {
            objects,
            next_offset: end,
            ..Self::default()
        };
        state.skip(index);
        state
    }

    /// Applies `batch`, the Raft entry at `index`. `entry` is its encoded form.
    pub fn apply(
        &mut self,
        index: ShardIndex,
        batch: &Batch<ShardCommand>,
        entry: &[u8],
    ) -> ShardApplied {
        self.advance(index, entry);
        self.time = self.time.max(batch.time);
        let mut applied = ShardApplied {
            outcomes: Vec::with_capacity(batch.requests.len()),
            first_offset: self.next_offset,
            discarded: Vec::new(),
        };
        let mut source = RunSource {
            entry: index,
            command: 0,
        };
        for request in &batch.requests {
            let outcome = self.apply_request(request, source, &mut applied.discarded);
            source.command += request.commands.len() as u32;
            applied.outcomes.push(outcome);
        }
        applied
    }

    /// Advances past an entry that contains no batch.
    pub fn skip(&mut self, index: ShardIndex) {
        self.advance(index, &[]);
    }

    fn advance(&mut self, index: ShardIndex, entry: &[u8]) {
        let previous = self.last_applied;
        assert!(
            index > previous,
            "entry {index} cannot follow entry {previous}"
        );
        self.last_applied = index;
        self.chain_hash = self.chain_hash.chained(index.get(), entry);
    }

    fn apply_request(
        &mut self,
        request: &Request<ShardCommand>,
        first: RunSource,
        discarded: &mut Vec<Offset>,
    ) -> ShardOutcome {
        let mut early_outcome = self.check_request(request).transpose();
        if early_outcome.is_none() && self.is_outdated(&request.commands) {
            early_outcome = Some(Err(RequestRejection::Outdated));
        }
        // A retry or a rejected request is not executed, but its messages still consume offsets.
        if let Some(outcome) = early_outcome {
            for command in &request.commands {
                if let ShardCommand::Append { messages, .. } = command {
                    self.discard_all(messages, discarded);
                }
            }
            return outcome;
        }
        let sources = (first.command..).map(|command| RunSource { command, ..first });
        let commands = request.commands.iter().zip(sources);
        // All appends fail together, or a publisher's later message could be stored alone.
        let is_late = request.commands.iter().any(|command| match command {
            ShardCommand::Append { messages, .. } => self.objects.has_sealed_key(messages),
            _ => false,
        });
        let replies = commands.map(|(command, source)| match command {
            ShardCommand::Append { messages, .. } if is_late => {
                self.discard_all(messages, discarded);
                let end = self.next_offset;
                ShardReply::Sealed { end }
            }
            _ => self.execute(command, source, discarded),
        });
        let replies: Vec<ShardReply> = replies.collect();
        let last = LastRequest {
            incarnation: request.origin.incarnation,
            sequence: request.sequence,
            replies: replies.clone(),
        };
        self.requests.insert(request.origin.node, last);
        Ok(replies)
    }

    /// Returns the cached replies if the request is a retry, `None` if it is new, and an error if
    /// it is stale or too large.
    fn check_request(
        &self,
        request: &Request<ShardCommand>,
    ) -> Result<Option<Vec<ShardReply>>, RequestRejection> {
        check_command_count(request)?;
        let node = request.origin.node;
        let incarnation = request.origin.incarnation;
        let Some(last) = self.requests.get(&node) else {
            return Ok(None);
        };
        let current = last.incarnation;
        if incarnation < current {
            return Err(RequestRejection::OldIncarnation {
                node,
                found: incarnation,
                current,
            });
        }
        // Sequence numbers are comparable only within one incarnation.
        match request.sequence {
            _ if incarnation > current => Ok(None),
            sequence if sequence > last.sequence => Ok(None),
            sequence if sequence == last.sequence => Ok(Some(last.replies.clone())),
            sequence => Err(RequestRejection::StaleSequence {
                found: sequence,
                last: last.sequence,
            }),
        }
    }

    /// Whether `commands` may have the QoS 2 ID of a session that this shard has forgotten.
    fn is_outdated(&self, commands: &[ShardCommand]) -> bool {
        let is_old = |command: &ShardCommand| match command {
            ShardCommand::ReceivedAt { time } => {
                self.time.millis_since(*time) > MAX_PUBLISH_ID_AGE_MS
            }
            _ => false,
        };
        // A session ends after each of its epochs, and is forgotten only once it has been counted.
        let may_be_forgotten = |id: PublishId| {
            id.epoch.revision() <= self.counted_through
                && !self.publishers.contains(&id.unreleased.session)
        };
        let has_doubtful_id = |command: &ShardCommand| match command {
            ShardCommand::Append { messages, .. } => {
                let messages = read_messages(messages).flatten();
                messages
                    .filter_map(|message| message.id)
                    .any(may_be_forgotten)
            }
            ShardCommand::ReleaseIds { ids } => ids.iter().copied().any(may_be_forgotten),
            ShardCommand::LookUpId { id } => may_be_forgotten(*id),
            _ => false,
        };
        commands.iter().any(is_old) && commands.iter().any(has_doubtful_id)
    }

    fn execute(
        &mut self,
        command: &ShardCommand,
        source: RunSource,
        discarded: &mut Vec<Offset>,
    ) -> ShardReply {
        match command {
            ShardCommand::Append {
                view_revision,
                messages,
            } => match self.sealed_end() {
                Some(end) => self.append_after_seal(end, messages, discarded),
                None => self.append(*view_revision, messages, discarded),
            },
            ShardCommand::Seal => self.seal(),
            ShardCommand::ReleaseIds { ids } => {
                // The publishers will not resend these QoS 2 messages, so their packet IDs may be
                // reused. Ignore a former owner's release: the ID may belong to a new message by
                // now.
                for id in ids {
                    if self.accept_epoch(*id) {
                        self.release(id.unreleased);
                    }
                }
                ShardReply::Done
            }
            ShardCommand::LookUpId { id } => {
                self.accept_epoch(*id);
                let session = id.unreleased.session;
                if self.sealed_end().is_some() && self.unreleased_of(session).next().is_none() {
                    return ShardReply::NoIdsLeft;
                }
                let is_stored = self.unreleased.get(&id.unreleased).is_some();
                match self.objects.routed_at(id.unreleased) {
                    Some(revision) => ShardReply::RoutedAt { revision },
                    None => ShardReply::LookedUp { is_stored },
                }
            }
            ShardCommand::Trim {
                before,
                removed_nodes,
                ended_sessions,
            } => {
                let before = (*before).min(self.next_offset);
                self.trim_offset = self.trim_offset.max(before);
                self.advance_compacted_to(before);
                self.runs.clear(Offset::default(), self.trim_offset);
                for node in removed_nodes {
                    self.requests.remove(node);
                    self.addressed.remove(node);
                }
                ended_sessions
                    .iter()
                    .for_each(|session| self.remove_session(*session));
                ShardReply::Done
            }
            ShardCommand::Compact(compaction) => {
                self.compact(compaction, source);
                ShardReply::Done
            }
            ShardCommand::Object(id, command) => {
                match self.objects.execute(*id, command, self.time) {
                    Some((count, next)) => ShardReply::Resolved { count, next },
                    None => ShardReply::Done,
                }
            }
            ShardCommand::ReceivedAt { .. } => ShardReply::Done,
            ShardCommand::MarkCounted { through } => {
                self.counted_through = self.counted_through.max(*through);
                ShardReply::Done
            }
        }
    }

    /// Ignores a range that is empty, or that would leave uncompacted messages before it.
    fn compact(&mut self, Compaction { from, kept }: &Compaction, source: RunSource) {
        let start = self.trim_offset.max(*from);
        let end = kept.next.min(self.next_offset);
        if start >= end || start > self.compacted_to {
            return;
        }
        self.advance_compacted_to(end);
        self.runs.clear(start, end);
        if !kept.is_empty() {
            let messages = kept.count() as u64;
            self.runs.insert(
                end,
                Run {
                    start,
                    end,
                    source,
                    messages,
                },
            );
        }
    }

    fn advance_compacted_to(&mut self, offset: Offset) {
        self.compacted_to = self.compacted_to.max(offset);
        self.addressed.record_removal(self.compacted_to);
    }

    /// Assigns offsets to `messages`. If any is malformed, all are discarded.
    fn append(
        &mut self,
        revision: Revision,
        messages: &[u8],
        discarded: &mut Vec<Offset>,
    ) -> ShardReply {
        if let Some(Err(error)) = read_messages(messages).find(Result::is_err) {
            self.discard_all(messages, discarded);
            let position = error.position as u64;
            return ShardReply::MalformedMessage { position };
        }
        let mut appended = Appended::default();
        for message in read_messages(messages).flatten() {
            let is_discarded = message.id.is_some_and(|id| !self.register_publish(id));
            let offset = self.next_offset;
            self.next_offset = offset.next();
            if is_discarded {
                discarded.push(offset);
                continue;
            }
            if let Some(id) = message.id
                && revision != Revision::default()
                && message.filters.object_keys().next().is_some()
            {
                self.objects.set_routed_at(id.unreleased, Some(revision));
            }
            for addressee in message.addressees.iter() {
                self.addressed.record_append(addressee.node, offset);
            }
            self.objects
                .append(&mut appended, &message, offset, self.time);
        }
        self.objects.finish_append(appended);
        ShardReply::Appended {
            end: self.next_offset,
        }
    }

    /// The seal is kept as the reply to a request of the log itself, because the other tables and
    /// the header have the format of cluster version 3.
    pub fn seal(&mut self) -> ShardReply {
        let end = self.sealed_end().unwrap_or(self.next_offset);
        let reply = ShardReply::Sealed { end };
        let seal = LastRequest {
            incarnation: Incarnation::default(),
            sequence: Sequence::default(),
            replies: vec![reply],
        };
        self.requests.insert(NodeId::LOG, seal);
        reply
    }

    /// `None` unless the shard is sealed.
    pub fn sealed_end(&self) -> Option<Offset> {
        match self.requests.get(&NodeId::LOG)?.replies[..] {
            [ShardReply::Sealed { end }] => Some(end),
            _ => None,
        }
    }

    /// Succeeds only for retransmissions of the QoS 2 messages that the shard already has.
    fn append_after_seal(
        &mut self,
        end: Offset,
        messages: &[u8],
        discarded: &mut Vec<Offset>,
    ) -> ShardReply {
        self.discard_all(messages, discarded);
        let is_stored = |id: PublishId| self.unreleased.contains(&id.unreleased);
        let mut messages = read_messages(messages);
        if messages.all(|message| message.is_ok_and(|message| message.id.is_some_and(is_stored))) {
            ShardReply::Appended { end }
        } else {
            ShardReply::Sealed { end }
        }
    }

    /// Records a QoS 2 message. Returns `false` if it is a duplicate or comes from a former owner.
    fn register_publish(&mut self, id: PublishId) -> bool {
        self.accept_epoch(id) && self.unreleased.insert(id.unreleased, ()).is_none()
    }

    /// Records the epoch of `id` if it is the session's highest so far. Returns `false` if a higher
    /// epoch has been seen, which means that `id` comes from a former owner.
    fn accept_epoch(&mut self, id: PublishId) -> bool {
        let session = id.unreleased.session;
        match self.publishers.get(&session) {
            Some(latest) if id.epoch <= *latest => id.epoch == *latest,
            _ => {
                self.publishers.insert(session, id.epoch);
                true
            }
        }
    }

    /// Removes the deduplication state of a session that has ended.
    fn remove_session(&mut self, session: SessionId) {
        // A session without a recorded epoch has no unreleased IDs either.
        if self.publishers.remove(&session).is_none() {
            return;
        }
        let unreleased: Vec<_> = self.unreleased_of(session).collect();
        for id in unreleased {
            self.release(id);
        }
    }

    fn unreleased_of(&self, session: SessionId) -> impl Iterator<Item = UnreleasedId> {
        let [first, last] = [0, u16::MAX].map(|packet_id| UnreleasedId { session, packet_id });
        self.unreleased.range(first..=last).map(|(id, ())| *id)
    }

    fn release(&mut self, id: UnreleasedId) {
        self.unreleased.remove(&id);
        self.objects.set_routed_at(id, None);
    }

    /// Discards `messages`. They are part of the entry, so each still consumes an offset.
    fn discard_all(&mut self, messages: &[u8], discarded: &mut Vec<Offset>) {
        for _ in read_messages(messages).flatten() {
            discarded.push(self.next_offset);
            self.next_offset = self.next_offset.next();
        }
    }

    pub const fn objects(&self) -> &ObjectTables {
        &self.objects
    }

    pub fn last_applied(&self) -> ShardIndex {
        self.last_applied
    }

    pub fn chain_hash(&self) -> Digest {
        self.chain_hash
    }

    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// The offset that the next message will get.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Messages below this offset are no longer needed.
    pub fn trim_offset(&self) -> Offset {
        self.trim_offset
    }

    /// Messages from this offset on are in the entries that appended them.
    pub fn compacted_to(&self) -> Offset {
        self.compacted_to
    }

    /// Covers the addressed messages that are still in the entries that appended them.
    pub fn addressed(&self) -> Range<Offset> {
        self.addressed.remaining()
    }

    /// Whether messages from `offset` on that were addressed to `node` may have been removed.
    pub fn may_lack_addressed_from(&self, node: NodeId, offset: Offset) -> bool {
        self.addressed.may_have_removed(node, offset)
    }

    pub fn counted_through(&self) -> Revision {
        self.counted_through
    }

    /// The runs that end after `offset`, in order.
    pub fn runs_after(&self, offset: Offset) -> impl Iterator<Item = Run> {
        self.runs.after(offset)
    }

    /// Approximately how many messages the shard stores.
    pub fn message_count(&self) -> u64 {
        let compacted: u64 = self.runs.iter().map(|(_, run)| run.messages).sum();
        compacted + self.next_offset.get() - self.compacted_to.get()
    }

    /// The nodes that have a row in a table. A node can occur twice.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let requesters = self.requests.iter().map(|(node, _)| *node);
        let addressees = self.addressed.iter().map(|(node, _)| *node);
        let nodes = requesters.chain(addressees);
        nodes.filter(|node| *node != NodeId::LOG)
    }

    /// The sessions that have QoS 2 deduplication state.
    pub fn publishers(&self) -> impl Iterator<Item = SessionId> {
        self.publishers.iter().map(|(session, _)| *session)
    }

    pub fn unreleased_count(&self) -> usize {
        self.unreleased.len()
    }

    /// A hash of the tables, equal on all replicas at the same index.
    pub fn digest(&self) -> Digest {
        let requests = self.requests.digest();
        requests
            .with(self.unreleased.digest())
            .with(self.publishers.digest())
            .with(self.runs.digest())
            .with(self.addressed.digest())
            .with(self.objects.digest())
    }

    pub fn snapshot(&self) -> ShardSnapshot {
        ShardSnapshot::new(self)
    }

    /// Asserts all invariants of the state.
    pub fn validate(&self) {
        self.requests.validate();
        self.unreleased.validate();
        self.publishers.validate();
        self.runs.validate();
        self.addressed.validate();
        self.objects.validate();
        assert!([self.trim_offset, self.compacted_to, self.next_offset].is_sorted());
    }
}
