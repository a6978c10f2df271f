//! The node-local state of a persistent session. The session itself is stored in the replicated
//! cluster state, so that any node can resume it.
//!
//! This state tracks how far the session has read each shard, what has been checkpointed, and which
//! messages a previous node may already have sent to the client. It is a state machine without
//! I/O: each method is an event or a query, and the caller sends what it returns.
//!
//! A checkpoint holds one `Cursor` per shard. The client has consumed all messages before the
//! cursor's `next` offset, and may already have been sent those from `next` up to `sent`. If a node
//! failed while it served the session, `sent` is unknown and is stored as `Offset::MAX`.

use std::collections::BTreeSet;
use std::mem;

use quorate_model::ids::{ObjectId, Offset, Revision, SessionId, Timestamp};
use quorate_model::limits::MAX_SHARDS;
use quorate_model::message_log::MessageId;
use quorate_model::message_log::objects::StreamPosition;
use quorate_model::session::hold::{LoginRights, Withholding};
use quorate_model::session::replay::ReplayCheckpoint;
use quorate_model::session::{Cursor, SessionCheckpoint, StreamCursor};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::LogPosition;

use super::checkpoint_state::CheckpointState;
use super::read_state::{ReadState, Reading};
use super::replay_window::ReplayWindow;
use super::withheld::Withheld;
use crate::internode::proposals::Continuation;
use crate::util::content_hash;
use crate::util::ids::{ConnectionKey, LogGeneration, ReactorNumber};

/// The assumed maximum difference between two cores' estimates of cluster time.
const MAX_CLOCK_SKEW_MS: u64 = 10_000;

/// Remembers the packet ID of a client's QoS 2 message, to recognise a retransmission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdHolder {
    Shard(u8),
    /// Only for a retained message.
    ClusterState,
}

/// Asks the shards that the client may have used in earlier generations whether they have its next
/// retransmission.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) connection: ConnectionKey,
    pub(crate) packet_id: PacketId,
    /// See `SessionEntry::generation`.
    pub(crate) generation: LogGeneration,
    /// The lookups that have yet to end.
    pub(crate) outstanding: u8,
    /// The shards that have it. For an object shard, the revision as of which it was routed there.
    pub(crate) found: Vec<(u8, Revision)>,
}

/// Has a bit for each closed shard. A log that has been resized has at most `MAX_SHARDS` in all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClosedShards(u64);

const _: () = assert!(MAX_SHARDS as u32 <= u64::BITS);

impl ClosedShards {
    pub(crate) const fn insert(&mut self, shard: u8) {
        self.0 |= 1 << shard;
    }

    pub(crate) const fn contains(self, shard: u8) -> bool {
        self.0 & (1 << shard) != 0
    }
}

#[derive(Debug)]
pub(crate) struct PersistentSession {
    /// Distinguishes this session from earlier and later ones with the same client ID.
    id: SessionId,
    /// The read position in each shard of the message log.
    read_states: Vec<ReadState>,
    reading: Reading,
    /// The messages that catch-up reads have brought since the session last tailed or was stopped.
    caught_up_messages: u32,
    /// The calls of [`Self::count_missed`] since the session was stopped. Wraps around.
    missed_messages: u8,
    /// Per shard, the offset below which a previous node may have sent messages to the client. It
    /// starts as the cursor's `sent`. When the session reaches the tail, the reactor caps it at the
    /// end of the shard, because later messages cannot have been sent yet. That end is reported by
    /// the core node that served the read, and is too low if that node lags behind the others.
    maybe_sent: Vec<Offset>,
    /// The initial value of `maybe_sent`. It is never lowered, so it serves as a fallback if
    /// `maybe_sent` has been capped too low.
    checkpointed_sent: Vec<Offset>,
    /// No previous node has sent the client a message published after this time.
    last_served_at: Timestamp,
    /// Packet IDs of the client's QoS 2 publishes that may be in the log. The log remembers each ID
    /// in order to discard duplicates, until the client's PUBREL *releases* it.
    /// Each is listed with whatever remembers it.
    unreleased: BTreeSet<(PacketId, IdHolder)>,
    pub(crate) probe: Option<Box<Probe>>,
    /// The sealed shards in which a probe has found none of the session's packet IDs.
    pub(crate) vacated_shards: ClosedShards,
    /// Like `SessionEntry::passed_broadcast`, for the broadcasts from the log.
    pub(crate) passed_broadcast: u64,
    /// As in `SessionCheckpoint`.
    streams: Vec<StreamCursor>,
    /// Present while retained messages for new subscriptions are unsent or unacknowledged.
    replay: Option<Box<ReplayWindow>>,
    /// Present while messages are withheld, or are being read again.
    withheld: Option<Box<Withheld>>,
    /// The default until cluster version 4, which the checkpoints would otherwise need.
    login: LoginRights,
    checkpoints: CheckpointState,
    /// Commands to the cluster state, each with what to do with its reply. They are held back while
    /// this node claims ownership of the client ID again, for example after rejoining the cluster,
    /// because they must carry the new claim's epoch.
    deferred_commands: Vec<(Command, Continuation)>,
}

/// What the other parts of a session contribute to a checkpoint.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) seq: u32,
    pub(crate) cursors: Vec<Cursor>,
    pub(crate) replay: Option<Box<ReplayCheckpoint>>,
    /// A message waits for this checkpoint, so it is needed even if nothing has changed.
    pub(crate) is_awaited: bool,
}

/// A message's position in the log and the time at which it was appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStamp {
    pub(crate) position: LogPosition,
    pub(crate) time: Timestamp,
}

impl PersistentSession {
    /// Resumes from the stored `checkpoint`. `shards` is the number of shards in the log.
    pub(crate) fn new(
        id: SessionId,
        checkpoint: SessionCheckpoint,
        last_served_at: Timestamp,
        shards: usize,
    ) -> Self {
        let mut read_states = vec![ReadState::catching_up(Offset::default()); shards];
        // A lost owner may have sent messages of shards that were added after its last checkpoint.
        let mut all_sent = checkpoint.cursors.iter().map(|cursor| cursor.sent);
        let unknown_sent = all_sent.find(|sent| *sent == Offset::MAX);
        let mut maybe_sent = vec![unknown_sent.unwrap_or_default(); shards];
        for cursor in &checkpoint.cursors {
            let shard = usize::from(cursor.shard);
            if shard < shards {
                read_states[shard] = ReadState::catching_up(cursor.next);
                maybe_sent[shard] = cursor.sent;
            }
        }
        Self {
            id,
            read_states,
            reading: Reading::Stopped,
            caught_up_messages: 0,
            missed_messages: 0,
            checkpointed_sent: maybe_sent.clone(),
            maybe_sent,
            last_served_at,
            unreleased: BTreeSet::new(),
            probe: None,
            vacated_shards: ClosedShards::default(),
            passed_broadcast: 0,
            streams: checkpoint.streams.clone(),
            replay: None,
            withheld: None,
            login: LoginRights::default(),
            checkpoints: CheckpointState::new(checkpoint),
            deferred_commands: Vec::new(),
        }
    }

    pub(crate) const fn id(&self) -> SessionId {
        self.id
    }

    // Reading the log.

    /// Extends the session's positions to `count` shards, from their beginning. If it follows the
    /// tail of all others, it follows theirs too, because the node delivers the generations in order.
    pub(crate) fn add_shards(&mut self, count: usize) {
        let state = if self.reading == Reading::Active && self.is_tailing() {
            ReadState::tailing()
        } else {
            ReadState::catching_up(Offset::default())
        };
        self.read_states.resize(count, state);
        self.maybe_sent.resize(count, Offset::default());
        self.checkpointed_sent.resize(count, Offset::default());
        if let Some(withheld) = &mut self.withheld {
            withheld.add_shards(count);
        }
    }

    pub(crate) fn next_offset(&self, shard: usize, dispatched: Offset) -> Offset {
        self.read_states[shard].next_offset(dispatched)
    }

    pub(crate) const fn reading(&self) -> Reading {
        self.reading
    }

    /// Starts or continues to read, and returns the previous state.
    pub(crate) const fn resume(&mut self) -> Reading {
        mem::replace(&mut self.reading, Reading::Active)
    }

    /// Stops reading until the session's queue has room. `dispatched` is as for `next_offsets`.
    pub(crate) fn pause(&mut self, dispatched: &[Offset]) {
        if self.reading != Reading::Active {
            return;
        }
        self.reading = Reading::Paused;
        for (state, dispatched) in self.read_states.iter_mut().zip(dispatched) {
            state.leave_tail(*dispatched);
        }
    }

    /// Stops reading. `deferred` holds, per shard, the first message that must be read again.
    pub(crate) fn stop(&mut self, dispatched: &[Offset], deferred: &[LogPosition]) {
        for (shard, read_offset) in self.next_offsets(dispatched).into_iter().enumerate() {
            let mut deferred = deferred.iter();
            let deferred = deferred.find(|position| usize::from(position.shard) == shard);
            let next = deferred.map_or(read_offset, |position| position.offset.min(read_offset));
            self.read_states[shard] = ReadState::catching_up(next);
            if let Some(withheld) = &mut self.withheld {
                withheld.rewind(shard as u8, next);
            }
        }
        if let Some(window) = &mut self.replay {
            window.rewind(deferred);
        }
        self.reading = Reading::Stopped;
        self.caught_up_messages = 0;
        self.missed_messages = 0;
        self.checkpoints.fall_behind();
    }

    pub(crate) fn is_tailing(&self) -> bool {
        self.read_states.iter().all(|state| state.is_tailing())
    }

    /// Whether the session may have a message that only a catch-up read can bring.
    pub(crate) fn has_gap(&self) -> bool {
        self.read_states.iter().any(|state| state.has_gap())
    }

    /// The next message to read in each shard that the session does not tail.
    pub(crate) fn lagging_positions(&self) -> Vec<MessageId> {
        let states = (0..).zip(&self.read_states);
        let lagging = states.filter(|(_, state)| !state.is_tailing());
        let positions = lagging.map(|(shard, state)| MessageId {
            shard,
            offset: state.next_offset(Offset::default()),
        });
        positions.collect()
    }

    /// Records that the tail has all of the session's messages in `shard` from offset `from` on.
    pub(crate) fn cover(&mut self, shard: usize, from: Offset) {
        self.read_states[shard].cover(from);
    }

    /// Returns whether the session is to get this message from the tail.
    pub(crate) fn on_tail_message(&mut self, position: LogPosition) -> bool {
        self.read_states[usize::from(position.shard)].on_tail_message(position.offset)
    }

    /// Records that the session has taken a message of the tail.
    pub(crate) fn on_tail_delivery(&mut self, position: LogPosition) {
        self.read_states[usize::from(position.shard)].pass(position.offset);
    }

    /// Counts a message that this and many other offline sessions have missed. Returns the count.
    pub(crate) const fn count_missed(&mut self) -> u8 {
        self.missed_messages = self.missed_messages.wrapping_add(1);
        self.missed_messages
    }

    pub(crate) const fn caught_up_messages(&self) -> u32 {
        self.caught_up_messages
    }

    pub(crate) const fn count_caught_up(&mut self, messages: usize) {
        self.caught_up_messages = self.caught_up_messages.saturating_add(messages as u32);
    }

    /// Records that catch-up reads have brought all messages of `shard` before `next`.
    pub(crate) fn advance(&mut self, shard: u8, next: Offset) {
        self.read_states[usize::from(shard)].advance(next);
    }

    #[cfg(test)]
    pub(crate) fn set_read_state(&mut self, shard: usize, state: ReadState) {
        self.read_states[shard] = state;
    }

    /// Starts tailing `shard`, if that leaves no gap. The session must have read to its end.
    pub(crate) fn try_join_tail(&mut self, shard: usize, dispatched: Offset) {
        let state = &mut self.read_states[shard];
        if state.try_join_tail() {
            // Later messages cannot be duplicates.
            let end = state.next_offset(dispatched);
            self.maybe_sent[shard] = self.maybe_sent[shard].min(end);
            self.caught_up_messages = 0;
        }
    }

    /// Returns whether another node may already have sent this message to the client, in which case
    /// it is delivered with the DUP flag.
    pub(crate) fn may_have_been_sent(
        &self,
        position: LogPosition,
        published_at: Timestamp,
    ) -> bool {
        if position.shard == LogPosition::REPLAY_SHARD {
            let window = self.replay.as_ref();
            return window.is_some_and(|window| window.may_have_been_sent(position.offset));
        }
        let is_before = |maybe_sent: &[Offset]| {
            let maybe_sent = maybe_sent.get(usize::from(position.shard));
            maybe_sent.is_some_and(|maybe_sent| position.offset < *maybe_sent)
        };
        // A message counts if it is below `maybe_sent` and was published by `last_served_at`,
        // allowing for clock skew. Because `maybe_sent` may have been capped too low, a message
        // below `checkpointed_sent` counts too, but without the allowance for skew.
        is_before(&self.checkpointed_sent) && published_at <= self.last_served_at
            || is_before(&self.maybe_sent)
                && published_at <= self.last_served_at.plus_millis(MAX_CLOCK_SKEW_MS)
    }

    /// Treats every message that the session has read as possibly sent, like a node that resumes
    /// it. `dispatched` is as for `next_offsets`.
    pub(crate) fn assume_sent(&mut self, dispatched: &[Offset], now: Timestamp) {
        for (shard, next) in self.next_offsets(dispatched).into_iter().enumerate() {
            self.maybe_sent[shard] = self.maybe_sent[shard].max(next);
            self.checkpointed_sent[shard] = self.checkpointed_sent[shard].max(next);
        }
        self.last_served_at = self.last_served_at.max(now);
        if let Some(window) = &mut self.replay {
            window.assume_sent();
        }
    }

    /// Raises `sent` to `maybe_sent` in the cursors of a new checkpoint, so that the next node to
    /// serve the session also learns what earlier nodes may have sent.
    fn carry_over_sent_offsets(&self, cursors: &mut [Cursor]) {
        for (cursor, maybe_sent) in cursors.iter_mut().zip(&self.maybe_sent) {
            // Once the client has consumed everything below `maybe_sent`, none of it is resent.
            if cursor.next < *maybe_sent {
                cursor.sent = cursor.sent.max(*maybe_sent);
            }
        }
    }

    /// Returns the offset of the next message to read in each shard. `dispatched` holds, per shard,
    /// the offset up to which the reactor has dispatched the tail.
    pub(crate) fn next_offsets(&self, dispatched: &[Offset]) -> Vec<Offset> {
        let shards = self.read_states.iter().zip(dispatched);
        shards
            .map(|(state, dispatched)| state.next_offset(*dispatched))
            .collect()
    }

    // Withheld messages.

    pub(crate) fn withheld(&self) -> Option<&Withheld> {
        self.withheld.as_deref()
    }

    pub(crate) fn open_withheld(&mut self) -> &mut Withheld {
        let shards = self.read_states.len();
        let empty = || Box::new(Withheld::new(Vec::new(), vec![Offset::default(); shards]));
        self.withheld.get_or_insert_with(empty)
    }

    /// Records the login of the `claim` that has attached a connection. `stored_since` is later
    /// than the session knows if that has changed its user. Returns whether a checkpoint is needed.
    pub(crate) fn set_login(
        &mut self,
        fingerprint: u64,
        claim: Revision,
        stored_since: Revision,
    ) -> bool {
        self.login.since = self.login.since.max(stored_since);
        if fingerprint == self.login.fingerprint {
            return false;
        }
        self.login = LoginRights {
            fingerprint,
            since: claim,
        };
        self.checkpoints.invalidate();
        true
    }

    /// Whether a message was stored while the client may have had a login with other rights.
    pub(crate) fn predates_login(&self, view_revision: Revision) -> bool {
        view_revision < self.login.since
    }

    /// What goes with the latest checkpoint.
    pub(crate) fn withholding(&self) -> Withholding {
        let holds = self.withheld().map(Withheld::checkpointed);
        Withholding {
            holds: holds.unwrap_or_default().to_vec(),
            login: self.login,
        }
    }

    /// Adds what came with the checkpoint from which the session has just been created.
    pub(crate) fn restore_withholding(&mut self, Withholding { holds, login }: Withholding) {
        self.login = login;
        if holds.is_empty() {
            return;
        }
        let cursors = self.lagging_positions().into_iter().map(|id| id.offset);
        self.withheld = Some(Box::new(Withheld::new(holds, cursors.collect())));
        self.seek_to_released();
    }

    /// Goes back to the first withheld message. The client must have finished all that was read.
    pub(crate) fn release_holds(&mut self, dispatched: &[Offset]) {
        let read_offsets = self.next_offsets(dispatched);
        self.open_withheld().release(&read_offsets);
        self.seek_to_released();
    }

    fn seek_to_released(&mut self) {
        assert_eq!(self.reading, Reading::Stopped, "a read may be in flight");
        let offsets = self.open_withheld().read_offsets();
        self.read_states = offsets.into_iter().map(ReadState::catching_up).collect();
    }

    /// Whether the cluster may lack a hold, so that only a checkpoint may move the session's
    /// cursor.
    pub(crate) fn has_uncommitted_holds(&self) -> bool {
        self.withheld()
            .is_some_and(|withheld| !withheld.is_checkpointed() || !self.checkpoints.is_committed())
    }

    // The client's QoS 2 publishes.

    pub(crate) fn mark_unreleased(&mut self, packet_id: PacketId, holder: IdHolder) {
        self.unreleased.insert((packet_id, holder));
    }

    /// Removes and returns the shards that may hold the packet ID.
    pub(crate) fn take_unreleased_shards(&mut self, packet_id: PacketId) -> Vec<u8> {
        let [first, last] = [0, u8::MAX].map(|shard| (packet_id, IdHolder::Shard(shard)));
        let marks: Vec<_> = self.unreleased.range(first..=last).copied().collect();
        let mut shards = Vec::with_capacity(marks.len());
        for mark in marks {
            self.unreleased.remove(&mark);
            if let (_, IdHolder::Shard(shard)) = mark {
                shards.push(shard);
            }
        }
        shards
    }

    pub(crate) fn is_marked_unreleased(&self, packet_id: PacketId, holder: IdHolder) -> bool {
        self.unreleased.contains(&(packet_id, holder))
    }

    /// Returns whether the packet ID was marked.
    pub(crate) fn take_unreleased(&mut self, packet_id: PacketId, holder: IdHolder) -> bool {
        self.unreleased.remove(&(packet_id, holder))
    }

    // Streams.

    /// The stream that the subscription has been reading, and where it resumes.
    pub(crate) fn stream_position(
        &self,
        filter: &TopicFilter,
    ) -> Option<(ObjectId, StreamPosition)> {
        let StreamCursor {
            stream,
            offset,
            shard_offset,
            ..
        } = self.streams[self.find_stream(filter).ok()?];
        Some((
            stream,
            StreamPosition {
                offset,
                shard_offset,
            },
        ))
    }

    pub(crate) fn set_stream_position(
        &mut self,
        filter: &TopicFilter,
        stream: ObjectId,
        position: StreamPosition,
    ) {
        let cursor = StreamCursor {
            subscription: content_hash(filter.as_str().as_bytes()),
            stream,
            offset: position.offset,
            shard_offset: position.shard_offset,
        };
        match self.find_stream(filter) {
            Ok(index) => self.streams[index] = cursor,
            Err(index) => self.streams.insert(index, cursor),
        }
    }

    /// Returns whether the subscription had a position.
    pub(crate) fn remove_stream_position(&mut self, filter: &TopicFilter) -> bool {
        let found = self.find_stream(filter);
        found.map(|index| self.streams.remove(index)).is_ok()
    }

    fn find_stream(&self, filter: &TopicFilter) -> Result<usize, usize> {
        let hash = content_hash(filter.as_str().as_bytes());
        self.streams
            .binary_search_by_key(&hash, |cursor| cursor.subscription)
    }

    // Replays.

    pub(crate) fn replay_window(&self) -> Option<&ReplayWindow> {
        self.replay.as_deref()
    }

    pub(super) fn replay_window_mut(&mut self) -> Option<&mut ReplayWindow> {
        self.replay.as_deref_mut()
    }

    pub(crate) fn open_replay_window(&mut self) -> &mut ReplayWindow {
        self.replay.get_or_insert_default()
    }

    /// Frees an empty window, and returns whether the replays need a checkpoint now.
    pub(crate) fn settle_replays(&mut self, has_scans: bool) -> bool {
        self.replay.take_if(|window| {
            // A scan would otherwise release the same packet IDs again and again.
            let keeps_releases = has_scans && window.released_ahead().next().is_some();
            window.is_empty() && !keeps_releases
        });
        match &self.replay {
            Some(window) => window.needs_checkpoint(),
            // The replays have finished, and must not be resumed.
            None => !has_scans && self.stored_replay().is_some(),
        }
    }

    pub(super) fn stored_replay(&self) -> Option<&ReplayCheckpoint> {
        self.checkpoints.last().replay.as_deref()
    }

    // The cluster state.

    pub(crate) const fn checkpoints(&mut self) -> &mut CheckpointState {
        &mut self.checkpoints
    }

    /// Returns the checkpoint to propose, or `None` if the cluster needs none.
    pub(crate) fn next_checkpoint(
        &mut self,
        mut progress: Progress,
        reactor: ReactorNumber,
    ) -> Option<SessionCheckpoint> {
        let mut have_holds_changed = false;
        if let Some(withheld) = &mut self.withheld {
            let is_finished = withheld.is_finished(&progress.cursors);
            have_holds_changed = withheld.checkpoint(&mut progress.cursors);
            if is_finished {
                self.withheld = None;
            }
        }
        self.carry_over_sent_offsets(&mut progress.cursors);
        let follows = self.checkpoints.keeps_up() && self.is_tailing();
        let checkpoint = SessionCheckpoint {
            cursors: progress.cursors,
            replay: progress.replay,
            follows: follows.then_some(reactor.0),
            streams: self.streams.clone(),
        };
        let mut is_needed =
            progress.is_awaited || have_holds_changed || self.checkpoints.has_changed(&checkpoint);
        if let Some(window) = &mut self.replay {
            is_needed |= window.on_checkpoint_built(progress.seq);
        }
        if !is_needed {
            return None;
        }
        self.checkpoints.on_proposed(progress.seq, &checkpoint);
        Some(checkpoint)
    }

    pub(crate) fn on_checkpoint_committed(&mut self, seq: u32) {
        self.checkpoints.on_committed(seq);
        if let Some(window) = &mut self.replay {
            window.on_checkpoint_committed(seq);
        }
    }

    /// Whether the cluster has all of this state.
    pub(crate) fn is_stored(&self) -> bool {
        self.checkpoints.is_settled()
    }

    pub(super) fn defer_command(&mut self, command: Command, continuation: Continuation) {
        self.deferred_commands.push((command, continuation));
    }

    pub(super) fn take_deferred_commands(&mut self) -> Vec<(Command, Continuation)> {
        mem::take(&mut self.deferred_commands)
    }
}

/// Returns the log positions of the QoS 2 messages in one `list` of each cursor.
pub(crate) fn qos2_positions(
    cursors: &[Cursor],
    list: fn(&Cursor) -> &[Offset],
    position: impl Fn(u8, Offset) -> LogPosition,
) -> Vec<LogPosition> {
    let mut positions = Vec::new();
    for cursor in cursors {
        let offsets = list(cursor).iter();
        positions.extend(offsets.map(|offset| position(cursor.shard, *offset)));
    }
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(next: u64, sent: u64) -> Cursor {
        Cursor {
            next: Offset::new(next),
            sent: Offset::new(sent),
            ..Cursor::default()
        }
    }

    /// A session whose client may have been sent the messages from `next` up to offset 8.
    fn resumed(next: u64, last_served_at: Timestamp) -> PersistentSession {
        let checkpoint = SessionCheckpoint {
            cursors: vec![cursor(next, 8)],
            ..SessionCheckpoint::default()
        };
        PersistentSession::new(SessionId::new(1), checkpoint, last_served_at, 1)
    }

    #[test]
    fn messages_published_while_served_elsewhere_may_have_been_sent() {
        let last_served_at = Timestamp::new(50_000);
        let mut session = resumed(0, last_served_at);
        // A lagging core node reported that the shard ends at offset 6.
        session.maybe_sent[0] = Offset::new(6);
        for (offset, published_at, expected) in [
            (5, 50_000 + MAX_CLOCK_SKEW_MS, true),
            (5, 50_001 + MAX_CLOCK_SKEW_MS, false),
            (7, 50_000, true),
            (7, 50_001, false),
            (8, 50_000, false),
        ] {
            let offset = Offset::new(offset);
            let position = LogPosition {
                shard: 0,
                offset,
                packet_id: PacketId::for_log_message(0, 1, offset),
            };
            assert_eq!(
                session.may_have_been_sent(position, Timestamp::new(published_at)),
                expected
            );
        }
    }

    #[test]
    fn unchanged_checkpoint_is_proposed_only_if_a_message_waits_for_it() {
        let mut session = resumed(3, Timestamp::default());
        for (seq, is_awaited) in [(1, false), (2, true)] {
            let progress = Progress {
                seq,
                cursors: vec![cursor(3, 3)],
                replay: None,
                is_awaited,
            };
            let checkpoint = session.next_checkpoint(progress, ReactorNumber::new(0));
            assert_eq!(checkpoint.is_some(), is_awaited);
            assert_eq!(session.is_stored(), !is_awaited);
        }
        session.on_checkpoint_committed(2);
        assert!(session.is_stored());
    }

    #[test]
    fn sent_offset_is_carried_over_until_cursor_passes_it() {
        let session = resumed(3, Timestamp::default());
        for (next, sent) in [(3, 8), (7, 8), (8, 8), (9, 9)] {
            let mut cursors = [cursor(next, next)];
            session.carry_over_sent_offsets(&mut cursors);
            assert_eq!(cursors[0].sent, Offset::new(sent), "{next}");
        }
    }
}
