//! The node-local state of a persistent session. The session itself is stored in the replicated
//! cluster state, so that any node can resume it.
//!
//! This state tracks how far the session has read each shard, what has been checkpointed, and which
//! messages a previous node may already have sent to the client.
//!
//! A checkpoint holds one `Cursor` per shard. The client has consumed all messages before the
//! cursor's `next` offset, and may already have been sent those from `next` up to `sent`. If a node
//! failed while it served the session, `sent` is unknown and is stored as `Offset::MAX`.

use std::collections::BTreeSet;

use quorate_model::ids::{Offset, SessionId, Timestamp};
use quorate_model::session::{Cursor, SessionCheckpoint};
use quorate_model::state::command::Command;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, LogPosition};

use super::forwarded_qos2::ForwardedQos2;
use super::read_state::{ReadState, Reading};
use super::replay_window::ReplayWindow;
use crate::internode::proposals::Continuation;

/// The assumed maximum difference between two cores' estimates of cluster time.
const MAX_CLOCK_SKEW_MS: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct PersistentSession {
    /// Distinguishes this session from earlier and later ones with the same client ID.
    pub(crate) id: SessionId,
    /// The read position in each shard of the message log.
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) reading: Reading,
    /// Per shard, the offset below which a previous node may have sent messages to the client. It
    /// starts as the cursor's `sent`. When the session reaches the tail, the reactor caps it at the
    /// end of the shard, because later messages cannot have been sent yet. That end is reported by
    /// the core node that served the read, and is too low if that node lags behind the others.
    pub(crate) maybe_sent: Vec<Offset>,
    /// The initial value of `maybe_sent`. It is never lowered, so it serves as a fallback if
    /// `maybe_sent` has been capped too low.
    checkpointed_sent: Vec<Offset>,
    /// No previous node has sent the client a message published after this time.
    last_served_at: Timestamp,
    /// Packet IDs of the client's QoS 2 publishes that may be in the log. The log remembers each ID
    /// in order to discard duplicates, until the client's PUBREL *releases* it.
    pub(crate) unreleased: BTreeSet<PacketId>,
    /// The client's QoS 2 publishes that nodes remember in order to discard retransmissions.
    pub(crate) forwarded: ForwardedQos2,
    /// Present while retained messages for new subscriptions are unsent or unacknowledged.
    pub(crate) replay: Option<Box<ReplayWindow>>,
    /// The client has disconnected, but the cluster has not been notified yet.
    pub(crate) is_going_offline: bool,
    /// The session is on its reactor's list of sessions to checkpoint.
    pub(crate) is_checkpoint_scheduled: bool,
    /// The checkpoint most recently sent to the cluster. It may not have committed yet.
    pub(crate) last_checkpoint: SessionCheckpoint,
    /// The sequence number of `last_checkpoint`, by which a `PendingPubcomp` refers to it.
    pub(crate) last_checkpoint_seq: u32,
    pub(crate) is_checkpoint_committed: bool,
    /// The session kept up in the last checkpoint period, so it may follow its reactor's cursor.
    pub(crate) follows: bool,
    /// The last checkpoint that made the session a follower, until a later one has committed.
    pub(crate) followed_until: Option<u32>,
    /// Commands to the cluster state, each with what to do with its reply. They are held back while
    /// this node claims ownership of the client ID again, for example after rejoining the cluster,
    /// because they must carry the new claim's epoch.
    pub(crate) deferred_commands: Vec<(Command, Continuation)>,
    /// PUBCOMPs that wait for a checkpoint to commit.
    pub(crate) pending_pubcomps: Vec<PendingPubcomp>,
}

/// The response to a PUBREL, withheld until a checkpoint records that the packet ID is released.
/// Otherwise the client could reuse the ID on another node that still considers it in use.
#[derive(Debug)]
pub(crate) struct PendingPubcomp {
    /// The checkpoint that records the release. `None` until it is proposed at the end of the turn.
    pub(crate) checkpoint_seq: Option<u32>,
    pub(crate) ack_token: AckToken,
    pub(crate) reason: ReasonCode,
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
        let mut maybe_sent = vec![Offset::default(); shards];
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
            checkpointed_sent: maybe_sent.clone(),
            maybe_sent,
            last_served_at,
            unreleased: awaiting_pubrel(&checkpoint).collect(),
            forwarded: ForwardedQos2::new(checkpoint.dedup_since),
            replay: None,
            is_going_offline: false,
            is_checkpoint_scheduled: false,
            last_checkpoint: checkpoint,
            last_checkpoint_seq: 0,
            is_checkpoint_committed: true,
            follows: false,
            followed_until: None,
            deferred_commands: Vec::new(),
            pending_pubcomps: Vec::new(),
        }
    }

    pub(crate) fn is_tailing(&self) -> bool {
        self.read_states.iter().all(|state| state.is_tailing())
    }

    /// Starts tailing `shard`, if that leaves no gap. The session must have read to its end.
    pub(crate) fn try_join_tail(&mut self, shard: usize, dispatched: Offset) {
        let state = &mut self.read_states[shard];
        if state.try_join_tail() {
            // Later messages cannot be duplicates.
            let end = state.next_offset(dispatched);
            self.maybe_sent[shard] = self.maybe_sent[shard].min(end);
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
    pub(crate) fn carry_over_sent_offsets(&self, cursors: &mut [Cursor]) {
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
}

/// Returns the log positions of the QoS 2 messages in one `list` of each cursor. `shards` is the
/// number of shards in the log.
pub(crate) fn qos2_positions(
    cursors: &[Cursor],
    list: fn(&Cursor) -> &[Offset],
    shards: u8,
) -> Vec<LogPosition> {
    let positions = cursors.iter().flat_map(|cursor| {
        let shard = cursor.shard;
        list(cursor).iter().map(move |offset| LogPosition {
            shard,
            offset: *offset,
            // The packet ID is derived from the position, so every node uses the same one.
            packet_id: PacketId::for_log_message(shard, shards, *offset),
        })
    });
    positions.collect()
}

/// Returns the packet IDs of the QoS 2 messages that the client published on a previous node and
/// has not released.
pub(crate) fn awaiting_pubrel(checkpoint: &SessionCheckpoint) -> impl Iterator<Item = PacketId> {
    checkpoint
        .awaiting_rel
        .iter()
        .copied()
        .filter_map(PacketId::new)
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
    fn sent_offset_is_carried_over_until_cursor_passes_it() {
        let session = resumed(3, Timestamp::default());
        for (next, sent) in [(3, 8), (7, 8), (8, 8), (9, 9)] {
            let mut cursors = [cursor(next, next)];
            session.carry_over_sent_offsets(&mut cursors);
            assert_eq!(cursors[0].sent, Offset::new(sent), "{next}");
        }
    }
}
