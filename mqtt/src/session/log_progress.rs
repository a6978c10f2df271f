//! Tracks a persistent session's progress through the message log, and builds its checkpoints.
//!
//! A node that resumes the session resends unacknowledged messages under the same packet IDs, which
//! are derived from their offsets and repeat periodically. For a QoS 2 message that the checkpoint
//! lists as *received* (the client has sent PUBREC), it sends only the PUBREL.
//!
//! A checkpoint also lists the QoS 2 messages that are *unconfirmed*: the client may hold their
//! packet IDs, but has not sent PUBREC. Such a message is resent at QoS 2 even if its subscription
//! has been downgraded. If it is not read from the log again, because the client has unsubscribed
//! or a quota has dropped it, it is *abandoned* and gets a PUBREL. Otherwise the client would take
//! the next message with that packet ID for a duplicate.
//!
//! For that list to be complete, a QoS 2 message is first *announced*: a checkpoint lists it as
//! unconfirmed, and it is sent only once that checkpoint has committed.
//!
//! After a restore or recovery, the list is not complete. Such a *rolled back* session releases the
//! packet ID of each QoS 2 message, and announces the message once the PUBCOMP has arrived.
//!
//! A *withheld* message is still owed, so no checkpoint may suggest that the client has had it.
//!
//! The retained messages for the session's new subscriptions are tracked in the same way, as if
//! they were one more shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_model::ids::Offset;
use quorate_model::session::Cursor;

use crate::packet_id::PacketId;

/// Checkpoints list every QoS 2 message that the client has received since its oldest unfinished
/// message. With this many in a shard, no more are announced until it has finished that one.
pub(super) const MAX_RECEIVED: usize = 1_024;

/// The location of a message in the log, and its packet ID unless it takes a substitute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub shard: u8,
    pub offset: Offset,
    /// Derived from the shard and offset by [`PacketId::for_log_message`].
    pub packet_id: PacketId,
}

impl LogPosition {
    /// Stands for the session's replay of retained messages. No shard of the log has this number.
    pub const REPLAY_SHARD: u8 = u8::MAX;

    /// The position of the retained message that has the number `offset` in the session's replay.
    pub fn replayed(offset: Offset) -> Self {
        Self {
            shard: Self::REPLAY_SHARD,
            offset,
            packet_id: PacketId::for_replayed_message(offset),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct LogProgress {
    /// Messages that are queued or in flight.
    outstanding: BTreeSet<LogPosition>,
    /// QoS 2 messages for which the client has sent PUBREC. Kept until the cursor moves past them.
    received: BTreeSet<LogPosition>,
    /// Each of these is listed by a committed checkpoint, and by all later ones.
    unconfirmed: BTreeSet<LogPosition>,
    /// Queued messages of a rolled back session whose packet IDs have yet to get a PUBREL.
    needing_release: BTreeSet<LogPosition>,
    /// Queued messages, each with the sequence number of the first checkpoint that lists it.
    announced: BTreeMap<LogPosition, u32>,
    /// The sequence number of the latest checkpoint that is known to be committed.
    committed_seq: u32,
    /// Messages that the cluster may currently list as received or unconfirmed: those in the last
    /// checkpoint known to be committed, or in any later one.
    /// The value is the sequence number from which on the checkpoints omit the message, if they do.
    maybe_committed: BTreeMap<(PacketId, LogPosition), Option<u32>>,
    /// Unconfirmed messages that were withheld, and whose PUBCOMP is outstanding. They hold back
    /// the cursor, behind which the next node would take them for abandoned.
    releasing: BTreeMap<PacketId, LogPosition>,
    /// By shard, until the cursor has passed it.
    last_withheld: BTreeMap<u8, LastWithheld>,
}

#[derive(Debug)]
struct LastWithheld {
    offset: Offset,
    ids_per_shard: u16,
    /// The first shard of a later generation, whose packet IDs can be any of this one's.
    next_generation: u8,
}

impl LogProgress {
    pub(super) fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
            && self.received.is_empty()
            && self.unconfirmed.is_empty()
            && self.maybe_committed.is_empty()
    }

    /// Like `is_empty`, but ignores the replay of retained messages.
    pub(super) fn is_settled(&self) -> bool {
        // The replay's positions sort last.
        let firsts = [
            self.outstanding.first(),
            self.received.first(),
            self.unconfirmed.first(),
        ];
        let listed = self.maybe_committed.keys().map(|(_, listed)| listed);
        let mut positions = firsts.into_iter().flatten().chain(listed);
        positions.all(|position| position.shard == LogPosition::REPLAY_SHARD)
    }

    /// Whether a QoS 2 message is listed that the session has yet to read.
    pub(super) fn lists_unread(&self, end_offsets: &[Offset]) -> bool {
        self.received
            .iter()
            .chain(&self.unconfirmed)
            .any(|position| {
                let end = end_offsets.get(usize::from(position.shard));
                end.is_some_and(|end| position.offset >= *end)
            })
    }

    pub(super) fn require_release(&mut self, position: LogPosition) {
        assert!(
            !self.is_unconfirmed(position),
            "a PUBREL would make the client accept {position:?} twice"
        );
        self.needing_release.insert(position);
    }

    pub(super) fn needs_release(&self, position: LogPosition) -> bool {
        self.needing_release.contains(&position)
    }

    pub(super) fn on_release_scheduled(&mut self, position: LogPosition) {
        self.needing_release.remove(&position);
    }

    /// Whether a QoS 2 message has to be announced before it can be sent.
    pub(super) fn needs_announcement(&self, position: LogPosition) -> bool {
        // The replay of retained messages commits its own record of what it is about to send.
        position.shard != LogPosition::REPLAY_SHARD
            && !self.unconfirmed.contains(&position)
            && !self.announced.contains_key(&position)
    }

    /// Whether [`MAX_RECEIVED`] allows a queued QoS 2 message to be announced. Later messages do
    /// not count, because the cursor cannot pass them before this one has been sent.
    pub(super) fn is_below_received_limit(&self, position: LogPosition) -> bool {
        if self.received.len() < MAX_RECEIVED {
            return true;
        }
        let cursor = LogPosition {
            shard: position.shard,
            offset: self.resume_offset(position.shard, position.offset),
            packet_id: PacketId::FIRST,
        };
        self.received.range(cursor..position).count() < MAX_RECEIVED
    }

    pub(super) fn on_withheld(&mut self, position: LogPosition, generation: Range<u8>) {
        let last = LastWithheld {
            offset: position.offset,
            ids_per_shard: PacketId::ids_per_shard(generation.len() as u8),
            next_generation: generation.end,
        };
        self.last_withheld.insert(position.shard, last);
    }

    /// Whether listing this message could make a withheld one that the cursor has not passed seem
    /// finished. See [`Self::is_superseded`].
    pub(super) fn may_supersede_withheld(&self, position: LogPosition) -> bool {
        let in_same_shard = self.last_withheld.get(&position.shard).is_some_and(|last| {
            let cursor = self.resume_offset(position.shard, position.offset);
            let distance = position.offset.get() - cursor.get();
            cursor <= last.offset && distance >= u64::from(last.ids_per_shard)
        });
        let in_earlier_generation = self.last_withheld.iter().any(|(shard, last)| {
            (last.next_generation..LogPosition::REPLAY_SHARD).contains(&position.shard)
                && self.resume_offset(*shard, last.offset.next()) <= last.offset
        });
        in_same_shard || in_earlier_generation
    }

    pub(super) fn begin_withheld_release(&mut self, position: LogPosition) {
        self.releasing.insert(position.packet_id, position);
    }

    pub(super) fn on_pubcomp(&mut self, id: PacketId) {
        // A message that has been queued again stays listed, because it is about to be sent.
        if let Some(position) = self.releasing.remove(&id)
            && !self.outstanding.contains(&position)
        {
            self.unconfirmed.remove(&position);
        }
    }

    /// Lists a queued QoS 2 message from checkpoint `seq` on.
    pub(super) fn announce(&mut self, position: LogPosition, seq: u32) {
        assert!(
            self.outstanding.contains(&position),
            "{position:?} is not queued"
        );
        self.announced.insert(position, seq);
    }

    pub(super) fn has_announced_in(&self, seq: u32) -> bool {
        self.announced.values().any(|first| *first == seq)
    }

    /// Whether every node that resumes the session will know that the client may hold this QoS 2
    /// message.
    pub(super) fn may_send_qos2(&self, position: LogPosition) -> bool {
        match self.announced.get(&position) {
            Some(seq) => *seq <= self.committed_seq,
            None => !self.needs_announcement(position),
        }
    }

    pub(super) fn on_qos2_sent(&mut self, position: LogPosition) {
        assert!(
            self.may_send_qos2(position),
            "{position:?} was sent unannounced"
        );
        if self.announced.remove(&position).is_some() {
            self.unconfirmed.insert(position);
        }
    }

    /// Restores a message that a checkpoint lists as unconfirmed.
    pub(super) fn restore_unconfirmed(&mut self, position: LogPosition) {
        self.unconfirmed.insert(position);
        self.maybe_committed
            .insert((position.packet_id, position), None);
    }

    pub(super) fn is_unconfirmed(&self, position: LogPosition) -> bool {
        self.unconfirmed.contains(&position)
    }

    /// Whether the client may hold this QoS 2 message's packet ID. Always true for a replayed
    /// retained message, because checkpoints do not list those as unconfirmed.
    pub(super) fn may_client_hold(&self, position: LogPosition) -> bool {
        position.shard == LogPosition::REPLAY_SHARD || self.is_unconfirmed(position)
    }

    /// The unconfirmed messages that the session does not have, although it has read their shards
    /// beyond them.
    pub(super) fn abandoned(&self, end_offsets: &[Offset]) -> Vec<LogPosition> {
        let is_abandoned = |position: &LogPosition| {
            let end = end_offsets.get(usize::from(position.shard));
            end.is_some_and(|end| position.offset < *end) && !self.outstanding.contains(position)
        };
        self.unconfirmed
            .iter()
            .copied()
            .filter(is_abandoned)
            .collect()
    }

    pub(super) fn add_outstanding(&mut self, position: LogPosition) {
        self.outstanding.insert(position);
    }

    pub(super) fn remove_outstanding(&mut self, position: LogPosition) {
        self.outstanding.remove(&position);
        self.needing_release.remove(&position);
        self.announced.remove(&position);
    }

    pub(super) fn contains(&self, position: LogPosition) -> bool {
        self.received.contains(&position) || self.outstanding.contains(&position)
    }

    /// Whether a later message has taken this one's packet ID, which shows that this one was
    /// finished. The two would otherwise wait for each other when the shard is read again. The
    /// shards of one generation share no IDs, and a later generation has higher numbers.
    pub(super) fn is_superseded(&self, position: LogPosition) -> bool {
        // A new replay starts at offset zero again, and its window has no ID twice.
        if position.shard == LogPosition::REPLAY_SHARD {
            return false;
        }
        self.listed_with(position.packet_id)
            .any(|later| later > position && later.shard != LogPosition::REPLAY_SHARD)
    }

    /// The messages with this packet ID that the cluster may list.
    fn listed_with(&self, packet_id: PacketId) -> impl Iterator<Item = LogPosition> {
        let first = LogPosition {
            shard: 0,
            offset: Offset::new(0),
            packet_id,
        };
        let listed = self.maybe_committed.range((packet_id, first)..);
        listed
            .map(|((_, position), _)| *position)
            .take_while(move |position| position.packet_id == packet_id)
    }

    pub(super) fn mark_received(&mut self, position: LogPosition) {
        self.unconfirmed.remove(&position);
        self.received.insert(position);
    }

    /// Restores a message that a checkpoint lists as received but that still needs its PUBREL.
    pub(super) fn restore(&mut self, position: LogPosition) {
        self.outstanding.insert(position);
        self.mark_received(position);
        self.maybe_committed
            .insert((position.packet_id, position), None);
    }

    /// Whether the cluster may still list another message with the same packet ID. If
    /// so, this message must wait: after a failover, the PUBREL for the other message would release
    /// this one.
    pub(super) fn has_id_conflict(&self, position: LogPosition) -> bool {
        self.listed_with(position.packet_id)
            .any(|listed| listed != position)
    }

    /// Builds one cursor per shard for the checkpoint with sequence number `seq`. `end_offsets`
    /// holds the offset up to which each shard has been read for this session.
    pub(super) fn checkpoint(&mut self, seq: u32, end_offsets: &[Offset]) -> Vec<Cursor> {
        let shards = (0..).zip(end_offsets);
        let cursors: Vec<Cursor> = shards
            .map(|(shard, end_offset)| self.cursor(shard, *end_offset))
            .collect();
        // An unchanged checkpoint is not sent to the cluster, so keep the sequence number of the
        // first one that omits a message.
        for omitted_from in self.maybe_committed.values_mut() {
            omitted_from.get_or_insert(seq);
        }
        let sent = self.received.iter().chain(&self.unconfirmed);
        for listed in sent.chain(self.announced.keys()) {
            self.maybe_committed
                .insert((listed.packet_id, *listed), None);
        }
        cursors
    }

    /// The offset at which the session would resume `shard`: its oldest unfinished message, or
    /// else `end_offset`, where reading stopped.
    pub(super) fn resume_offset(&self, shard: u8, end_offset: Offset) -> Offset {
        let start = LogPosition {
            shard,
            offset: Offset::default(),
            packet_id: PacketId::FIRST,
        };
        let oldest = self.outstanding.range(start..).next();
        let unfinished = self.releasing.values().chain(oldest);
        let in_shard = unfinished.filter(|position| position.shard == shard);
        in_shard
            .map(|position| position.offset)
            .fold(end_offset, Ord::min)
    }

    /// Builds the cursor of a shard that has been read up to `end_offset`, and forgets the received
    /// messages before it.
    pub(super) fn cursor(&mut self, shard: u8, end_offset: Offset) -> Cursor {
        let offsets = |positions: &BTreeSet<LogPosition>| {
            let in_shard = positions.iter().filter(|position| position.shard == shard);
            in_shard.map(|position| position.offset).collect()
        };
        let next = self.resume_offset(shard, end_offset);
        self.received
            .retain(|position| position.shard != shard || position.offset >= next);
        self.last_withheld
            .retain(|other, last| *other != shard || last.offset >= next);
        let mut unconfirmed = self.unconfirmed.clone();
        unconfirmed.extend(self.announced.keys());
        Cursor {
            shard,
            next,
            // Any matching message before this offset may have been sent to the client.
            sent: end_offset,
            received: offsets(&self.received),
            unconfirmed: offsets(&unconfirmed),
        }
    }

    /// Forgets the messages that neither checkpoint `seq` nor any later one lists.
    pub(super) fn on_checkpoint_committed(&mut self, seq: u32) {
        self.committed_seq = self.committed_seq.max(seq);
        self.maybe_committed
            .retain(|_, omitted_from| omitted_from.is_none_or(|first| first > seq));
    }

    /// Returns the position with the lowest offset in each shard.
    pub(super) fn first_per_shard(
        positions: impl Iterator<Item = LogPosition>,
    ) -> Vec<LogPosition> {
        let mut first_by_shard = BTreeMap::<u8, LogPosition>::new();
        for position in positions {
            let earliest = first_by_shard.entry(position.shard).or_insert(position);
            *earliest = position.min(*earliest);
        }
        first_by_shard.into_values().collect()
    }
}
