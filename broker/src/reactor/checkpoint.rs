//! Checkpoints persistent sessions: commits their cursors and in-flight QoS 2 state to the cluster
//! state, so that they can resume on another node. Each `Reactor` (event-loop thread) does this for
//! its own sessions.
//!
//! Persistent sessions read their messages from the replicated *message log*, which is split into
//! *shards*. In each shard, a session's *read offset* is how far messages have been passed to it,
//! and its *cursor* is how far the client has acknowledged them. A node *claims* a client ID to
//! become the session's owner under a new *epoch*. Commands carry that epoch, and the cluster
//! rejects them if it is outdated.
//!
//! `self.log` is the reactor's state for the message log. Its `dispatched` field is the read
//! offset, per shard, of the sessions that have caught up. Each command is proposed with a
//! `Continuation`, which says how to handle its reply.
//!
//! `self.sessions` has an entry per session. An entry's `session` field is the MQTT state machine,
//! and its `persistent` field tracks log reads and checkpoints. The `SessionKey` of an entry can be
//! reused after its session ends, so deferred work also records the session's number, which is
//! never reused.

use quorate_model::mutant::Mutant;
use quorate_model::session::{Cursor, SessionCheckpoint};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, Input, LogPosition};

use super::Reactor;
use crate::deadlines::Timer;
use crate::persistent_session::{PendingPubcomp, PersistentSession, ReadState};
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// How often sessions with new progress are checkpointed. Messages delivered since the last
/// checkpoint are delivered again if this node fails.
const CHECKPOINT_INTERVAL_MS: u64 = 500;
/// How often all sessions are checked against `MAX_IDLE_CURSOR_LAG`.
const IDLE_CHECKPOINT_INTERVAL_MS: u64 = 10_000;
/// A session that receives nothing is checkpointed once its committed cursor lags this many
/// messages behind its read offset, which also advances past messages for other sessions. The log
/// cannot be trimmed past the committed cursor.
const MAX_IDLE_CURSOR_LAG: u64 = 65_536;

impl Reactor {
    /// Includes the session in the next periodic checkpoint.
    pub(super) fn schedule_checkpoint(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        let session_number = entry.session.number();
        if let Some(persistent) = &mut entry.persistent
            && !std::mem::replace(&mut persistent.is_checkpoint_scheduled, true)
        {
            self.log
                .scheduled_checkpoints
                .push((session, session_number));
        }
        self.arm_checkpoint_timer();
    }

    fn arm_checkpoint_timer(&mut self) {
        if !std::mem::replace(&mut self.log.is_checkpoint_timer_armed, true) {
            let deadline = self.now.plus_millis(CHECKPOINT_INTERVAL_MS);
            self.deadlines.add(deadline, Timer::Checkpoint);
        }
    }

    /// Checkpoints the session in this iteration of the event loop, because a PUBREL to its client
    /// is held back until a checkpoint has recorded the client's PUBREC.
    pub(super) fn schedule_urgent_checkpoint(&mut self, session: SessionKey) {
        let session_number = self.sessions.session_number(session);
        self.log.urgent_checkpoints.push((session, session_number));
    }

    pub(super) fn run_urgent_checkpoints(&mut self) {
        for (session, session_number) in std::mem::take(&mut self.log.urgent_checkpoints) {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == session_number) {
                self.checkpoint_session(session);
            }
        }
    }

    pub(super) fn on_checkpoint_timer(&mut self) {
        self.log.is_checkpoint_timer_armed = false;
        for (session, session_number) in std::mem::take(&mut self.log.scheduled_checkpoints) {
            let entry = self.sessions.get_mut(session);
            let entry = entry.filter(|entry| entry.session.number() == session_number);
            let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
                continue;
            };
            persistent.is_checkpoint_scheduled = false;
            // While messages remain unacknowledged, checkpoint the session again in the next
            // period.
            if self.checkpoint_session(session) {
                self.schedule_checkpoint(session);
            }
        }
    }

    /// Checkpoints sessions whose committed cursors are far behind, or unknown because a checkpoint
    /// failed or the epoch changed. Also sets the timer for the next run.
    pub(super) fn checkpoint_idle_sessions(&mut self) {
        let deadline = self.now.plus_millis(IDLE_CHECKPOINT_INTERVAL_MS);
        self.deadlines.add(deadline, Timer::IdleCheckpoint);
        for session in self.sessions.keys() {
            let Some(persistent) = &self.sessions[session].persistent else {
                continue;
            };
            let read_offsets = persistent.next_offsets(&self.log.dispatched);
            let is_far_behind = |cursor: &Cursor| {
                let read_offset = read_offsets[usize::from(cursor.shard)];
                read_offset.get().saturating_sub(cursor.next.get()) > MAX_IDLE_CURSOR_LAG
            };
            let committed = &persistent.last_checkpoint.cursors;
            if committed.is_empty() || committed.iter().any(is_far_behind) {
                self.checkpoint_session(session);
            }
        }
    }

    /// Proposes a checkpoint if the session's state has changed since the last one. Returns whether
    /// a cursor still trails the read offset, so that another checkpoint will be needed.
    fn checkpoint_session(&mut self, session: SessionKey) -> bool {
        let entry = &mut self.sessions[session];
        let session_number = entry.session.number();
        let (client, epoch) = (entry.session.client_id().clone(), entry.epoch);
        let Some(persistent) = &mut entry.persistent else {
            return false;
        };
        let read_offsets = persistent.next_offsets(&self.log.dispatched);
        let (checkpoint_seq, mut cursors) = entry.session.checkpoint(&read_offsets);
        // Each cursor also records how far messages may have been sent to the client. Include those
        // that earlier nodes may have sent, so that the next node resends them with the DUP flag.
        persistent.carry_over_sent_offsets(&mut cursors);
        for (cursor, read_offset) in cursors.iter_mut().zip(&read_offsets) {
            // Mutants are deliberate bugs that tests enable.
            if self.shared.is_mutant(Mutant::EarlyCheckpoint) {
                cursor.next = read_offset.next();
            }
            if self.shared.is_mutant(Mutant::OmitQos2Receipts) {
                cursor.received.clear();
            }
        }
        let mut cursor_offsets = cursors.iter().zip(&read_offsets);
        let has_unacked = cursor_offsets.any(|(cursor, read_offset)| cursor.next < *read_offset);
        // The packet IDs of the QoS 2 publishes from the client that await its PUBREL.
        let awaiting_rel = entry.session.awaiting_rel();
        let checkpoint = SessionCheckpoint {
            cursors,
            awaiting_rel: awaiting_rel.into_iter().map(PacketId::get).collect(),
        };
        if checkpoint != persistent.last_checkpoint {
            persistent.last_checkpoint.clone_from(&checkpoint);
            persistent.last_checkpoint_seq = checkpoint_seq;
            let command = Command::CommitCursors {
                client,
                epoch,
                checkpoint,
            };
            let continuation = Continuation::Checkpoint {
                session,
                session_number,
                checkpoint_seq,
            };
            self.propose(command, continuation);
        }
        has_unacked
    }

    /// Sends the PUBCOMPs and PUBRELs that waited for this checkpoint, or schedules a new
    /// checkpoint if this one failed. `reply` is `None` if the outcome is unknown.
    pub(super) fn on_checkpoint_result(
        &mut self,
        session: SessionKey,
        session_number: SessionNumber,
        checkpoint_seq: u32,
        reply: Option<&Reply>,
    ) {
        let entry = self.sessions.get_mut(session);
        let entry = entry.filter(|entry| entry.session.number() == session_number);
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
            return;
        };
        if reply != Some(&Reply::Done) {
            // The session's epoch has changed, or this node has rejoined the cluster. Clearing the
            // last checkpoint forces a new one.
            persistent.last_checkpoint.cursors.clear();
            return self.schedule_checkpoint(session);
        }
        // Each waiting PUBCOMP records the sequence number of the checkpoint that it needs.
        let is_committed = |release: &mut PendingPubcomp| release.checkpoint_seq <= checkpoint_seq;
        let released: Vec<PendingPubcomp> = persistent
            .pending_pubcomps
            .extract_if(.., is_committed)
            .collect();
        // For QoS 2 messages going to the client, the session now sends the PUBRELs that it held
        // back until the client's PUBRECs were checkpointed.
        let output = self.drive_session(session, Input::CheckpointCommitted(checkpoint_seq));
        self.on_session_output(session, output);
        for PendingPubcomp {
            ack_token, reason, ..
        } in released
        {
            // Handling the session's output, or an earlier PUBCOMP, may have ended the session.
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == session_number) {
                self.release_in_log(session, ack_token, reason);
            }
        }
    }

    /// Handles a PUBREL, whose PUBCOMP is identified by `ack_token`.
    ///
    /// If the last checkpoint lists the packet ID as awaiting its PUBREL, a new checkpoint must
    /// commit before the PUBCOMP is sent. Otherwise the client could reuse the ID on another node,
    /// which would mistake the new message for a duplicate.
    ///
    /// The message log also detects duplicates by packet ID. As the last step, `release_in_log`
    /// removes the ID there and then sends the PUBCOMP.
    pub(super) fn on_pubrel(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        reason: ReasonCode,
    ) {
        let is_checkpointed = |persistent: &PersistentSession| {
            persistent
                .last_checkpoint
                .awaiting_rel
                .contains(&ack_token.packet_id().get())
        };
        if !self.sessions[session]
            .persistent
            .as_deref()
            .is_some_and(is_checkpointed)
        {
            return self.release_in_log(session, ack_token, reason);
        }
        self.checkpoint_session(session);
        if let Some(persistent) = &mut self.sessions[session].persistent {
            persistent.pending_pubcomps.push(PendingPubcomp {
                checkpoint_seq: persistent.last_checkpoint_seq,
                ack_token,
                reason,
            });
        }
    }

    /// Stops reading the message log for a client that has disconnected, and checkpoints its
    /// session. `deferred` holds, per shard, the first message that was removed unsent from the
    /// session's queue. Reading will resume from there.
    pub(super) fn stop_log_reads(&mut self, session: SessionKey, deferred: &[LogPosition]) {
        let entry = &mut self.sessions[session];
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        let read_offsets = persistent.next_offsets(&self.log.dispatched);
        for (shard, read_offset) in read_offsets.into_iter().enumerate() {
            let mut deferred = deferred.iter();
            let deferred = deferred.find(|position| usize::from(position.shard) == shard);
            let next = deferred.map_or(read_offset, |position| position.offset.min(read_offset));
            persistent.read_states[shard] = ReadState::catching_up(next);
        }
        // Drop any messages that were being collected from several shards to be sorted after a
        // reconnect.
        persistent.resume_merge = None;
        // Take the session out of the queue for reading older messages.
        self.log.cancel_catch_up(session);
        persistent.is_going_offline = true;
        self.checkpoint_session(session);
        self.mark_offline_if_settled(session);
    }

    /// If the session has `is_going_offline` set and no connection, marks it as offline in the
    /// cluster. Does nothing while a QoS 2 publish from its client has yet to be accepted or
    /// rejected, because the next node to serve the session must know whether each was delivered.
    pub(super) fn mark_offline_if_settled(&mut self, session: SessionKey) {
        if let Some(entry) = self.sessions.get_mut(session)
            && entry.connection.is_none()
            && !entry.session.has_pending_qos2()
            && let Some(persistent) = &mut entry.persistent
            && std::mem::take(&mut persistent.is_going_offline)
        {
            self.checkpoint_session(session);
            self.propose_leave_session(session);
        }
    }

    /// Tells the cluster that the client has disconnected, which starts the session's expiry
    /// interval. This node remains the owner.
    fn propose_leave_session(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        let leave = Command::LeaveSession {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            expiry_s: Some(entry.session.session_expiry_s()),
        };
        self.propose_for_session(session, leave, Continuation::Nothing);
    }

    /// Marks the session as offline again if it has no connection. Called after this node has
    /// claimed the client ID again, because every claim marks the client as connected in the
    /// cluster state.
    pub(super) fn leave_session_after_reclaim(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        if let Some(persistent) = &mut entry.persistent {
            persistent.is_going_offline = true;
            self.mark_offline_if_settled(session);
        }
    }
}
