//! Checkpoints persistent sessions: commits their cursors and in-flight QoS 2 state to the cluster
//! state, so that they can resume on another node.
//!
//! In each shard, a session's *read offset* is how far messages have been passed to it, and its
//! *cursor* is how far the client has acknowledged them. `dispatched` is the read offset, per
//! shard, of the sessions that have caught up.
//!
//! A session that keeps up *follows* the reactor's cursor, which one command commits for all such
//! sessions. It needs a checkpoint of its own only when it falls behind or disconnects, or when its
//! QoS 2 state changes. The reactor's cursor never passes that of a session which the cluster may
//! regard as a follower.

use std::collections::BTreeMap;
use std::mem;

use quorate_model::ids::{Epoch, Offset, Timestamp};
use quorate_model::session::SessionCheckpoint;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, Input};

use crate::internode::proposals::Continuation;
use crate::state::connection::Connections;
use crate::state::session::{PendingPubcomp, Sessions};
use crate::state::turn::{Effect, Timer, Turn};
use crate::util::ids::{SessionHandle, SessionKey};

/// How often sessions with new progress are checkpointed. Messages delivered since the last
/// checkpoint are delivered again if this node fails.
const CHECKPOINT_INTERVAL_MS: u64 = 500;
/// The shortest period, in which a client that keeps up can acknowledge what it had been sent.
const MIN_CHECKPOINT_DELAY_MS: u64 = 50;
/// Limits a session's waiting PUBCOMPs to one per packet ID. Only a client that repeats its PUBRELs
/// can exceed this, and it is disconnected.
const MAX_PENDING_PUBCOMPS: usize = u16::MAX as usize;

/// The sessions that are due for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// For the next periodic checkpoint.
    scheduled: Vec<SessionHandle>,
    /// For this turn.
    urgent: Vec<SessionHandle>,
    /// Sessions whose PUBRELs in this turn need a checkpoint. Each gets one for all of them.
    releasing: BTreeMap<SessionKey, SessionHandle>,
    is_timer_armed: bool,
    /// `dispatched` at the previous periodic checkpoint. A session that has not consumed the
    /// messages before it would delay the reactor's cursor, and so stops following.
    previously_dispatched: Vec<Offset>,
    /// A follower has made progress that the reactor's cursor may not show yet.
    is_reactor_cursor_due: bool,
}

impl Checkpoints {
    /// Includes the session in the next periodic checkpoint.
    pub(super) fn schedule(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        turn: &mut Turn,
    ) {
        if let Some(persistent) = &mut sessions[session].persistent
            && !mem::replace(&mut persistent.is_checkpoint_scheduled, true)
        {
            self.scheduled.push(sessions.handle(session));
        }
        self.arm_timer(turn);
    }

    /// A session that has stopped reading holds the reactor's cursor back until it has left it.
    pub(crate) fn schedule_if_following(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        turn: &mut Turn,
    ) {
        let persistent = sessions[session].persistent.as_ref();
        if persistent.is_some_and(|persistent| persistent.followed_until.is_some()) {
            self.schedule(session, sessions, turn);
        }
    }

    fn arm_timer(&mut self, turn: &mut Turn) {
        if !mem::replace(&mut self.is_timer_armed, true) {
            turn.emit(Effect::SetCheckpointTimer);
        }
    }

    /// The periods end at the same cluster times on all reactors of all nodes, so that their
    /// commands share Raft entries.
    pub(crate) fn set_timer(cluster_time: Timestamp, turn: &mut Turn) {
        let earliest_ms = cluster_time.get() + MIN_CHECKPOINT_DELAY_MS;
        let delay_ms = earliest_ms.next_multiple_of(CHECKPOINT_INTERVAL_MS) - cluster_time.get();
        turn.set_exact_timer(turn.now().plus_millis(delay_ms), Timer::Checkpoint);
    }

    /// Checkpoints the session in this turn, because a packet waits for that: a PUBREL, so that no
    /// node resends the PUBLISH, or a retained message, so that every node uses its packet ID.
    pub(crate) fn schedule_urgent(&mut self, session: SessionHandle) {
        if self.urgent.last() != Some(&session) {
            self.urgent.push(session);
        }
    }

    pub(crate) const fn has_urgent(&self) -> bool {
        !self.urgent.is_empty()
    }
}

pub(crate) struct CheckpointHandler<'a> {
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) dispatched: &'a [Offset],
    pub(crate) checkpoints: &'a mut Checkpoints,
}

impl CheckpointHandler<'_> {
    fn checkpoint(&mut self, session: SessionKey) -> bool {
        checkpoint(session, self.sessions, self.dispatched, self.turn)
    }

    pub(crate) fn run_urgent(&mut self) {
        for session in mem::take(&mut self.checkpoints.urgent) {
            if self.sessions.contains(session) && self.checkpoint(session.key) {
                self.checkpoints
                    .schedule(session.key, self.sessions, self.turn);
            }
        }
        for session in mem::take(&mut self.checkpoints.releasing).into_values() {
            self.checkpoint_releases(session);
        }
    }

    /// Proposes the checkpoint that the session's newest PUBCOMPs wait for.
    fn checkpoint_releases(&mut self, session: SessionHandle) {
        let entry = self.sessions.resolve_mut(session);
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
            return;
        };
        // Forces a proposal, because only its result sends the PUBCOMPs.
        persistent.last_checkpoint.cursors.clear();
        let sessions = &mut *self.sessions;
        let turn = &mut *self.turn;
        propose(
            session.key,
            Unreleased::AlreadyListed,
            sessions,
            self.dispatched,
            turn,
        );
        if let Some(persistent) = &mut self.sessions[session.key].persistent {
            for pubcomp in &mut persistent.pending_pubcomps {
                pubcomp
                    .checkpoint_seq
                    .get_or_insert(persistent.last_checkpoint_seq);
            }
        }
    }

    pub(crate) fn on_timer(&mut self) {
        self.checkpoints.is_timer_armed = false;
        let dispatched = self.dispatched;
        let previous = mem::replace(
            &mut self.checkpoints.previously_dispatched,
            dispatched.to_vec(),
        );
        // A follower that is not scheduled has consumed everything that was dispatched.
        let mut offsets = dispatched.to_vec();
        for session in mem::take(&mut self.checkpoints.scheduled) {
            let Some(entry) = self.sessions.resolve_mut(session) else {
                continue;
            };
            let Some(persistent) = &mut entry.persistent else {
                continue;
            };
            persistent.is_checkpoint_scheduled = false;
            let cursors = entry
                .session
                .cursor_offsets(persistent.next_offsets(dispatched));
            persistent.follows = persistent.is_tailing()
                && cursors
                    .iter()
                    .zip(&previous)
                    .all(|(next, previous)| next >= previous);
            let follows = persistent.follows;
            let has_unacked = self.checkpoint(session.key);
            let persistent = self.sessions[session.key].persistent.as_ref();
            let may_follow = persistent.is_some_and(|state| state.followed_until.is_some());
            if may_follow {
                self.checkpoints.is_reactor_cursor_due = true;
                for (offset, next) in offsets.iter_mut().zip(cursors) {
                    *offset = next.min(*offset);
                }
            }
            if has_unacked || may_follow && !follows {
                self.checkpoints
                    .schedule(session.key, self.sessions, self.turn);
            }
        }
        if mem::take(&mut self.checkpoints.is_reactor_cursor_due) {
            let reactor = self.turn.reactor().0;
            let command = Command::CommitReactorCursor { reactor, offsets };
            self.turn.propose(command, Continuation::ReactorCursor);
        }
    }

    /// Commits the reactor's cursor again in the next period, because that has failed.
    pub(crate) fn retry_reactor_cursor(&mut self) {
        self.checkpoints.is_reactor_cursor_due = true;
        self.checkpoints.arm_timer(self.turn);
    }

    /// Sends the PUBRELs that waited for this checkpoint and returns the PUBCOMPs that did, or
    /// schedules a new checkpoint if this one failed. `reply` is `None` if the outcome is unknown.
    pub(crate) fn on_result(
        &mut self,
        session: SessionHandle,
        checkpoint_seq: u32,
        dedup_since: Epoch,
        reply: Option<&Reply>,
    ) -> Vec<PendingPubcomp> {
        let entry = self.sessions.resolve_mut(session);
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
            return Vec::new();
        };
        if reply != Some(&Reply::Done) {
            // The session's epoch has changed, or this node has rejoined the cluster. Clearing the
            // last checkpoint forces a new one.
            persistent.last_checkpoint.cursors.clear();
            self.checkpoints
                .schedule(session.key, self.sessions, self.turn);
            return Vec::new();
        }
        persistent.forwarded.on_checkpoint_committed(dedup_since);
        persistent
            .followed_until
            .take_if(|seq| *seq < checkpoint_seq);
        if checkpoint_seq == persistent.last_checkpoint_seq {
            persistent.is_checkpoint_committed = true;
        }
        if let Some(window) = &mut persistent.replay {
            window.on_checkpoint_committed(checkpoint_seq);
        }
        let is_committed = |release: &mut PendingPubcomp| {
            release
                .checkpoint_seq
                .is_some_and(|seq| seq <= checkpoint_seq)
        };
        let released: Vec<PendingPubcomp> = persistent
            .pending_pubcomps
            .extract_if(.., is_committed)
            .collect();
        let input = Input::CheckpointCommitted(checkpoint_seq);
        self.sessions
            .notify(session.key, input, self.connections, self.turn);
        released
    }

    /// Handles a PUBREL, and returns whether its PUBCOMP has to wait for a checkpoint.
    ///
    /// A new checkpoint must commit first if the last one lists the packet ID as awaiting its
    /// PUBREL, or if `dedup_since` has advanced. Otherwise the client could reuse the ID on another
    /// node, and the new message would be mistaken for a duplicate.
    pub(crate) fn hold_pubcomp(
        &mut self,
        session: SessionKey,
        ack_token: AckToken,
        reason: ReasonCode,
    ) -> bool {
        let entry = &mut self.sessions[session];
        let packet_id = ack_token.packet_id();
        let Some(persistent) = &mut entry.persistent else {
            return false;
        };
        if persistent.pending_pubcomps.len() >= MAX_PENDING_PUBCOMPS {
            self.sessions
                .disconnect(session, ReasonCode::ServerBusy, self.connections, self.turn);
            return true;
        }
        persistent.forwarded.on_id_freed(packet_id, entry.epoch);
        let forwarded = &persistent.forwarded;
        let last = &persistent.last_checkpoint;
        let is_outdated = last.awaiting_rel.binary_search(&packet_id.get()).is_ok()
            || last.dedup_since != forwarded.dedup_since();
        if !is_outdated && !forwarded.needs_checkpoint() {
            return false;
        }
        persistent.pending_pubcomps.push(PendingPubcomp {
            checkpoint_seq: (!is_outdated).then_some(persistent.last_checkpoint_seq),
            ack_token,
            reason,
        });
        if is_outdated {
            let releasing = &mut self.checkpoints.releasing;
            releasing.insert(session, self.sessions.handle(session));
        }
        true
    }
}

/// Proposes a checkpoint if the session's state has changed since the last one. Returns whether
/// deliveries are unfinished, so that another checkpoint will be needed.
pub(crate) fn checkpoint(
    session: SessionKey,
    sessions: &mut Sessions,
    dispatched: &[Offset],
    turn: &mut Turn,
) -> bool {
    propose(session, Unreleased::All, sessions, dispatched, turn)
}

/// Checkpoints a session whose `dedup_since` has advanced because of an error PUBREC.
pub(super) fn checkpoint_after_rejection(
    session: SessionKey,
    sessions: &mut Sessions,
    dispatched: &[Offset],
    turn: &mut Turn,
) {
    if let Some(persistent) = sessions
        .get(session)
        .and_then(|entry| entry.persistent.as_ref())
        && persistent.forwarded.dedup_since() != persistent.last_checkpoint.dedup_since
    {
        propose(
            session,
            Unreleased::AlreadyListed,
            sessions,
            dispatched,
            turn,
        );
    }
}

/// Which of the packet IDs that await the client's PUBREL a checkpoint lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unreleased {
    All,
    /// Only IDs that the last checkpoint lists too. The PUBREL for a listed ID causes a checkpoint,
    /// so adding IDs to that one would keep a busy publisher checkpointing indefinitely.
    AlreadyListed,
}

fn propose(
    key: SessionKey,
    unreleased: Unreleased,
    sessions: &mut Sessions,
    dispatched: &[Offset],
    turn: &mut Turn,
) -> bool {
    let session = sessions.handle(key);
    let entry = &mut sessions[key];
    let client = entry.session.client_id().clone();
    let epoch = entry.epoch;
    let replay = entry.replay_checkpoint();
    let Some(persistent) = &mut entry.persistent else {
        return false;
    };
    let read_offsets = persistent.next_offsets(dispatched);
    let (checkpoint_seq, mut cursors) = entry.session.checkpoint(&read_offsets);
    // Each cursor also records how far messages may have been sent to the client. Include those
    // that earlier nodes may have sent, so that the next node resends them with the DUP flag.
    persistent.carry_over_sent_offsets(&mut cursors);
    let mut cursor_offsets = cursors.iter().zip(&read_offsets);
    let has_unacked = cursor_offsets.any(|(cursor, read_offset)| {
        cursor.next < *read_offset || entry.connection.is_some() && !cursor.unconfirmed.is_empty()
    });
    let mut awaiting_rel = entry.session.awaiting_rel();
    if unreleased == Unreleased::AlreadyListed {
        let listed = &persistent.last_checkpoint.awaiting_rel;
        awaiting_rel.retain(|id| listed.binary_search(&id.get()).is_ok());
    }
    let dedup_since = persistent.forwarded.dedup_since();
    let checkpoint = SessionCheckpoint {
        cursors,
        awaiting_rel: awaiting_rel.into_iter().map(PacketId::get).collect(),
        dedup_since,
        replay,
        follows: (persistent.follows && persistent.is_tailing()).then_some(turn.reactor().0),
    };
    let window = persistent.replay.as_mut();
    let is_awaited = window.is_some_and(|window| window.on_checkpoint_built(checkpoint_seq));
    let has_changed = match checkpoint.follows {
        Some(_) => !checkpoint.differs_only_in_offsets(&persistent.last_checkpoint),
        None => checkpoint != persistent.last_checkpoint,
    };
    if is_awaited || has_changed {
        if checkpoint.follows.is_some() {
            persistent.followed_until = Some(checkpoint_seq);
        }
        persistent.is_checkpoint_committed = false;
        persistent.last_checkpoint.clone_from(&checkpoint);
        persistent.last_checkpoint_seq = checkpoint_seq;
        let command = Command::CommitCursors {
            client,
            epoch,
            checkpoint,
        };
        let continuation = Continuation::Checkpoint {
            session,
            checkpoint_seq,
            dedup_since,
        };
        turn.propose(command, continuation);
    }
    has_unacked
}

/// Tells the cluster that the session's client has disconnected, if that is still to be done. This
/// starts the session's expiry interval; this node remains the owner.
///
/// Does nothing while a QoS 2 publish from the client has yet to be accepted or rejected, because
/// the next node to serve the session must know whether each was delivered.
pub(super) fn mark_offline_if_settled(
    session: SessionKey,
    sessions: &mut Sessions,
    dispatched: &[Offset],
    turn: &mut Turn,
) {
    let entry = &mut sessions[session];
    if entry.connection.is_none()
        && !entry.session.has_pending_qos2()
        && let Some(persistent) = &mut entry.persistent
        && mem::take(&mut persistent.is_going_offline)
    {
        checkpoint(session, sessions, dispatched, turn);
        let entry = &mut sessions[session];
        let leave = Command::LeaveSession {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            expiry_s: Some(entry.session.session_expiry_s()),
        };
        entry.propose(leave, Continuation::Nothing, turn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::Fixture;
    use crate::state::session::ReadState;

    #[test]
    fn unchanged_checkpoint_is_proposed_again_only_after_a_failure() {
        let mut fixture = Fixture::new();
        let mut checkpoints = Checkpoints::default();
        let key = fixture.persistent_session("a");
        let session = fixture.sessions.handle(key);
        for (has_failed, proposals) in [(false, 1), (false, 0), (true, 1)] {
            checkpoints.schedule(key, &mut fixture.sessions, &mut fixture.turn);
            let mut handler = CheckpointHandler {
                turn: &mut fixture.turn,
                connections: &mut fixture.connections,
                sessions: &mut fixture.sessions,
                dispatched: &[Offset::new(5)],
                checkpoints: &mut checkpoints,
            };
            if has_failed {
                handler.on_result(session, 1, Epoch::default(), None);
            }
            handler.on_timer();
            assert_eq!(fixture.proposed().len(), proposals);
        }
    }

    #[test]
    fn a_session_that_keeps_up_needs_only_the_reactors_cursor() {
        let mut fixture = Fixture::new();
        let mut checkpoints = Checkpoints::default();
        let key = fixture.persistent_session("a");
        // Returns the `follows` of the session's checkpoint, if any, and the reactor's cursor.
        let mut period = |read_state, dispatched, is_committed| {
            let persistent = fixture.sessions[key].persistent.as_mut().unwrap();
            persistent.read_states[0] = read_state;
            let seq = persistent.last_checkpoint_seq;
            let session = fixture.sessions.handle(key);
            checkpoints.schedule(key, &mut fixture.sessions, &mut fixture.turn);
            let mut handler = CheckpointHandler {
                turn: &mut fixture.turn,
                connections: &mut fixture.connections,
                sessions: &mut fixture.sessions,
                dispatched: &[Offset::new(dispatched)],
                checkpoints: &mut checkpoints,
            };
            if is_committed {
                handler.on_result(session, seq, Epoch::default(), Some(&Reply::Done));
            }
            handler.on_timer();
            let mut result = (None, None);
            for command in fixture.proposed() {
                match command {
                    Command::CommitCursors { checkpoint, .. } => {
                        result.0 = Some(checkpoint.follows);
                    }
                    Command::CommitReactorCursor { offsets, .. } => {
                        result.1 = Some(offsets[0].get());
                    }
                    other => panic!("{other:?}"),
                }
            }
            result
        };
        assert_eq!(
            period(ReadState::tailing(), 5, false),
            (Some(Some(0)), Some(5))
        );
        assert_eq!(period(ReadState::tailing(), 9, true), (None, Some(9)));
        // A lagging session limits the reactor's cursor until its own checkpoint has committed.
        let behind = ReadState::catching_up(Offset::new(12));
        assert_eq!(period(behind, 20, false), (Some(None), Some(12)));
        assert_eq!(period(behind, 30, false), (None, Some(12)));
        assert_eq!(period(behind, 40, true), (None, None));
    }
}
