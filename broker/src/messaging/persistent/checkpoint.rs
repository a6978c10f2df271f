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

use std::{mem, vec};

use quorate_model::ids::{Offset, Timestamp};
use quorate_model::protocol::feed::HEARTBEAT_INTERVAL;
use quorate_model::session::hold::Withholding;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_mqtt::session::Input;

use crate::internode::proposals::Continuation;
use crate::state::connection::Connections;
use crate::state::session::{Progress, Sessions};
use crate::state::turn::{Effect, Timer, Turn};
use crate::util::ids::{SessionHandle, SessionKey};

/// How often sessions with new progress are checkpointed. Messages delivered since the last
/// checkpoint are delivered again if this node fails.
const CHECKPOINT_INTERVAL_MS: u64 = HEARTBEAT_INTERVAL.as_millis() as u64;
/// The shortest period, in which a client that keeps up can acknowledge what it had been sent.
const MIN_CHECKPOINT_DELAY_MS: u64 = 50;
/// A period ends this long before a heartbeat of the feed, which carries a replicant's cursors.
const HEARTBEAT_LEAD_MS: u64 = 20;

/// The sessions that are due for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// For the next periodic checkpoint.
    scheduled: Vec<SessionHandle>,
    /// For this turn.
    urgent: Vec<SessionHandle>,
    is_timer_armed: bool,
    /// `dispatched` at the previous periodic checkpoint. A session that has not consumed the
    /// messages before it would delay the reactor's cursor, and so stops following.
    previously_dispatched: Vec<Offset>,
    /// A follower has made progress that the reactor's cursor may not show yet.
    is_reactor_cursor_due: bool,
    period: Option<PeriodEnd>,
}

/// A periodic checkpoint in progress, which can take several turns.
#[derive(Debug)]
struct PeriodEnd {
    remaining: vec::IntoIter<SessionHandle>,
    /// `previously_dispatched`, as it was when this began.
    previous: Vec<Offset>,
    /// The reactor's cursor, as far as the sessions so far allow.
    offsets: Vec<Offset>,
}

impl Checkpoints {
    /// Includes the session in the next periodic checkpoint.
    pub(crate) fn schedule(
        &mut self,
        session: SessionKey,
        sessions: &mut Sessions,
        turn: &mut Turn,
    ) {
        if let Some(persistent) = &mut sessions[session].persistent
            && persistent.checkpoints().schedule()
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
        let persistent = sessions[session].persistent.as_mut();
        if persistent.is_some_and(|persistent| persistent.checkpoints().may_follow()) {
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
        let earliest_ms = cluster_time.get() + MIN_CHECKPOINT_DELAY_MS + HEARTBEAT_LEAD_MS;
        let heartbeat_ms = earliest_ms.next_multiple_of(CHECKPOINT_INTERVAL_MS);
        let delay_ms = heartbeat_ms - HEARTBEAT_LEAD_MS - cluster_time.get();
        turn.set_exact_timer(turn.now().plus_millis(delay_ms), Timer::Checkpoint);
    }

    /// Checkpoints the session in this turn, because a packet waits for that: a PUBREL, so that no
    /// node resends the PUBLISH, or a retained message, so that every node uses its packet ID.
    pub(crate) fn schedule_urgent(&mut self, session: SessionHandle) {
        if self.urgent.last() != Some(&session) {
            self.urgent.push(session);
        }
    }

    /// Like [`Self::schedule_urgent`], but a large checkpoint waits for the one in flight.
    pub(crate) fn schedule_for_pubrec(&mut self, session: SessionKey, sessions: &mut Sessions) {
        let persistent = sessions[session].persistent.as_mut();
        if !persistent.is_some_and(|persistent| persistent.checkpoints().defer_if_busy()) {
            self.schedule_urgent(sessions.handle(session));
        }
    }

    pub(crate) const fn has_work(&self) -> bool {
        !self.urgent.is_empty() || self.period.is_some()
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
            if self.sessions.contains(session) {
                self.checkpoint_now(session.key);
            }
        }
        for session in self.sessions.take_due_announcements() {
            let entry = self.sessions.resolve(session);
            if entry.is_some_and(|entry| entry.session.needs_announcement()) {
                self.checkpoint_now(session.key);
            }
        }
    }

    fn checkpoint_now(&mut self, session: SessionKey) {
        if self.checkpoint(session) {
            self.checkpoints.schedule(session, self.sessions, self.turn);
        }
    }

    pub(crate) fn on_timer(&mut self) {
        self.checkpoints.is_timer_armed = false;
        if self.checkpoints.period.is_some() {
            return self.checkpoints.arm_timer(self.turn);
        }
        let dispatched = self.dispatched.to_vec();
        self.checkpoints.period = Some(PeriodEnd {
            remaining: mem::take(&mut self.checkpoints.scheduled).into_iter(),
            previous: mem::replace(
                &mut self.checkpoints.previously_dispatched,
                dispatched.clone(),
            ),
            // A follower that is not scheduled has consumed everything that was dispatched.
            offsets: dispatched,
        });
    }

    /// Continues the periodic checkpoint for up to `max_sessions`.
    pub(crate) fn advance_period(&mut self, max_sessions: usize) {
        let Some(mut period) = self.checkpoints.period.take() else {
            return;
        };
        for _ in 0..max_sessions {
            let Some(session) = period.remaining.next() else {
                break;
            };
            self.end_period(session, &mut period);
        }
        if period.remaining.len() > 0 {
            self.checkpoints.period = Some(period);
        } else if mem::take(&mut self.checkpoints.is_reactor_cursor_due) {
            let command = Command::CommitReactorCursor {
                reactor: self.turn.reactor().0,
                offsets: period.offsets,
            };
            self.turn.propose(command, Continuation::ReactorCursor);
        }
    }

    fn end_period(&mut self, session: SessionHandle, period: &mut PeriodEnd) {
        let dispatched = self.dispatched;
        let Some(entry) = self.sessions.resolve_mut(session) else {
            return;
        };
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        let mut cursors = entry
            .session
            .cursor_offsets(persistent.next_offsets(dispatched));
        // The reactor's cursor can commit ahead of the checkpoint that has a new hold.
        let has_uncommitted_holds = persistent.has_uncommitted_holds();
        if has_uncommitted_holds {
            persistent.open_withheld().lower_to_holds(&mut cursors);
        }
        let follows = persistent.is_tailing()
            && !has_uncommitted_holds
            && cursors
                .iter()
                .zip(&period.previous)
                .all(|(next, previous)| next >= previous);
        persistent.checkpoints().end_period(follows);
        let has_unacked = self.checkpoint(session.key);
        let persistent = self.sessions[session.key].persistent.as_mut();
        let may_follow = persistent.is_some_and(|state| state.checkpoints().may_follow());
        if may_follow {
            self.checkpoints.is_reactor_cursor_due = true;
            for (offset, next) in period.offsets.iter_mut().zip(cursors) {
                *offset = next.min(*offset);
            }
        }
        if self.sessions[session.key].is_release_due() {
            self.turn.emit(Effect::ReleaseWithheld(session));
        }
        if has_unacked || may_follow && !follows {
            self.checkpoints
                .schedule(session.key, self.sessions, self.turn);
        }
    }

    /// Commits the reactor's cursor again in the next period, because that has failed.
    pub(crate) fn retry_reactor_cursor(&mut self) {
        self.checkpoints.is_reactor_cursor_due = true;
        self.checkpoints.arm_timer(self.turn);
    }

    /// Sends the packets that waited for this checkpoint, or schedules a new one if it has failed.
    /// `reply` is `None` if the outcome is unknown.
    pub(crate) fn on_result(
        &mut self,
        session: SessionHandle,
        checkpoint_seq: u32,
        reply: Option<&Reply>,
    ) {
        let entry = self.sessions.resolve_mut(session);
        let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut()) else {
            return;
        };
        if persistent.checkpoints().take_deferred(checkpoint_seq) {
            self.checkpoints.schedule_urgent(session);
        }
        if reply != Some(&Reply::Done) {
            // The session's epoch has changed, or this node has rejoined the cluster.
            persistent.checkpoints().invalidate();
            return self
                .checkpoints
                .schedule(session.key, self.sessions, self.turn);
        }
        persistent.on_checkpoint_committed(checkpoint_seq);
        let input = Input::CheckpointCommitted(checkpoint_seq);
        self.sessions
            .notify(session.key, input, self.connections, self.turn);
    }
}

/// Proposes a checkpoint if the session's state has changed since the last one. Returns whether
/// deliveries are unfinished, so that another checkpoint will be needed.
pub(super) fn checkpoint(
    key: SessionKey,
    sessions: &mut Sessions,
    dispatched: &[Offset],
    turn: &mut Turn,
) -> bool {
    let session = sessions.handle(key);
    let entry = &mut sessions[key];
    let replay = entry.replay_checkpoint();
    let Some(persistent) = &mut entry.persistent else {
        return false;
    };
    let read_offsets = persistent.next_offsets(dispatched);
    let (checkpoint_seq, cursors) = entry.session.checkpoint(&read_offsets);
    let mut cursor_offsets = cursors.iter().zip(&read_offsets);
    let has_unacked = cursor_offsets.any(|(cursor, read_offset)| {
        cursor.next < *read_offset || entry.connection.is_some() && !cursor.unconfirmed.is_empty()
    });
    let progress = Progress {
        seq: checkpoint_seq,
        cursors,
        replay,
        is_awaited: entry.session.has_announced_in(checkpoint_seq),
    };
    if let Some(checkpoint) = persistent.next_checkpoint(progress, turn.reactor()) {
        let client = entry.session.client_id().clone();
        let epoch = entry.epoch;
        let withholding = persistent.withholding();
        let command = if withholding == Withholding::default() {
            Command::CommitCursors {
                client,
                epoch,
                checkpoint,
            }
        } else {
            Command::CommitCursorsWithHolds {
                client,
                checkpoint,
                epoch,
                withholding: Box::new(withholding),
            }
        };
        let continuation = Continuation::Checkpoint {
            session,
            checkpoint_seq,
        };
        turn.propose(command, continuation);
    }
    has_unacked
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::packet_id::PacketId;
    use quorate_mqtt::session::LogPosition;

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
                handler.on_result(session, 1, None);
            }
            handler.on_timer();
            handler.advance_period(usize::MAX);
            assert_eq!(fixture.proposed().len(), proposals);
        }
    }

    #[test]
    fn pubrecs_add_one_large_checkpoint_to_each_commit() {
        for (listed, pipelined, after_commit) in [(10, 5, 0), (1_000, 1, 1)] {
            let mut fixture = Fixture::new();
            let mut checkpoints = Checkpoints::default();
            let key = fixture.persistent_session("a");
            let session = fixture.sessions.handle(key);
            let mut offsets = (0..).map(Offset::new);
            let mut list_message = |sessions: &mut Sessions| {
                let offset = offsets.next().unwrap();
                let packet_id = PacketId::FIRST;
                let position = LogPosition {
                    shard: 0,
                    offset,
                    packet_id,
                };
                sessions[key].session.restore_unconfirmed(position);
            };
            (0..listed).for_each(|_| list_message(&mut fixture.sessions));
            let mut turn = |has_pubrec: bool| {
                let mut handler = CheckpointHandler {
                    turn: &mut fixture.turn,
                    connections: &mut fixture.connections,
                    sessions: &mut fixture.sessions,
                    dispatched: &[Offset::new(0)],
                    checkpoints: &mut checkpoints,
                };
                if has_pubrec {
                    list_message(handler.sessions);
                    handler
                        .checkpoints
                        .schedule_for_pubrec(key, handler.sessions);
                } else {
                    handler.on_result(session, 1, Some(&Reply::Done));
                }
                handler.run_urgent();
                fixture.proposed().len()
            };
            assert_eq!((0..5).map(|_| turn(true)).sum::<usize>(), pipelined);
            assert_eq!(turn(false), after_commit);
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
            persistent.set_read_state(0, read_state);
            let seq = persistent.checkpoints().last_seq();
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
                handler.on_result(session, seq, Some(&Reply::Done));
            }
            handler.on_timer();
            handler.advance_period(usize::MAX);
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
