//! What the cluster is told of how far sessions are in the message log, so that they can go on at
//! another node.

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
use crate::kept_session::{PersistentSession, Reading, Release};
use crate::proposals::Continuation;
use crate::session_table::SessionKey;

/// What a session has had since it was last told, it gets again if this node dies.
const NOTE_MS: u64 = 500;
const LAGGARDS_MS: u64 = 10_000;
/// Of a session that wants none of them, it is told after so many messages: they are kept for it.
const FAR_BEHIND: u64 = 65_536;

impl Reactor {
    /// The session has got something.
    pub(super) fn note_soon(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        let number = entry.session.number();
        if let Some(kept) = &mut entry.kept
            && !std::mem::replace(&mut kept.is_noting, true)
        {
            self.log.noting.push((session, number));
        }
        self.arm_notes();
    }

    fn arm_notes(&mut self) {
        if !std::mem::replace(&mut self.log.is_armed, true) {
            let at = self.now.plus_millis(NOTE_MS);
            self.deadlines.add(at, Timer::Progress);
        }
    }

    /// Its client waits for that.
    pub(super) fn note_receipt(&mut self, session: SessionKey) {
        let number = self.sessions.number(session);
        self.log.urgent.push((session, number));
    }

    pub(super) fn note_urgent(&mut self) {
        for (session, number) in std::mem::take(&mut self.log.urgent) {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == number) {
                self.note(session);
            }
        }
    }

    pub(super) fn on_progress_deadline(&mut self) {
        self.log.is_armed = false;
        for (session, number) in std::mem::take(&mut self.log.noting) {
            let entry = self.sessions.get_mut(session);
            let entry = entry.filter(|entry| entry.session.number() == number);
            let Some(kept) = entry.and_then(|entry| entry.kept.as_mut()) else {
                continue;
            };
            kept.is_noting = false;
            if self.note(session) {
                self.note_soon(session);
            }
        }
    }

    /// Also of those that get nothing, now and then.
    pub(super) fn note_laggards(&mut self) {
        let at = self.now.plus_millis(LAGGARDS_MS);
        self.deadlines.add(at, Timer::Laggards);
        for session in self.sessions.keys() {
            let Some(kept) = &self.sessions[session].kept else {
                continue;
            };
            let ends = kept.ends(&self.log.reach);
            let is_far_behind = |told: &Cursor| {
                let end = ends[usize::from(told.shard)];
                end.get().saturating_sub(told.next.get()) > FAR_BEHIND
            };
            let told = &kept.told.positions;
            if told.is_empty() || told.iter().any(is_far_behind) {
                self.note(session);
            }
        }
    }

    /// Says whether the session is not done with all that it has got.
    fn note(&mut self, session: SessionKey) -> bool {
        let entry = &mut self.sessions[session];
        let number = entry.session.number();
        let (client, epoch) = (entry.session.client_id().clone(), entry.epoch);
        let Some(kept) = &mut entry.kept else {
            return false;
        };
        let ends = kept.ends(&self.log.reach);
        let (note, mut positions) = entry.session.note(&ends);
        kept.pass_doubts_on(&mut positions);
        for (position, end) in positions.iter_mut().zip(&ends) {
            if self.shared.is_mutant(Mutant::DoneTooEarly) {
                position.next = end.next();
            }
            if self.shared.is_mutant(Mutant::ReceiptUntold) {
                position.received.clear();
            }
        }
        let mut reached = positions.iter().zip(&ends);
        let is_open = reached.any(|(position, end)| position.next < *end);
        let taken = entry.session.taken();
        let progress = SessionCheckpoint {
            positions,
            taken: taken.into_iter().map(PacketId::get).collect(),
        };
        if progress != kept.told {
            kept.told.clone_from(&progress);
            kept.last_note = note;
            let command = Command::NoteProgress {
                client,
                epoch,
                progress,
            };
            let purpose = Continuation::Noted {
                session,
                number,
                note,
            };
            self.ask(command, purpose);
        }
        is_open
    }

    pub(super) fn on_noted(
        &mut self,
        session: SessionKey,
        number: SessionNumber,
        note: u32,
        reply: Option<&Reply>,
    ) {
        let entry = self.sessions.get_mut(session);
        let entry = entry.filter(|entry| entry.session.number() == number);
        let Some(kept) = entry.and_then(|entry| entry.kept.as_mut()) else {
            return;
        };
        if reply != Some(&Reply::Done) {
            // Under another epoch, or in another life of this node, it is told again.
            kept.told.positions.clear();
            return self.note_soon(session);
        }
        let is_known = |release: &mut Release| release.note <= note;
        let released: Vec<Release> = kept.releases.extract_if(.., is_known).collect();
        let output = self.handle(session, Input::Noted(note));
        self.on_output(session, output);
        for Release { ticket, reason, .. } in released {
            let entry = self.sessions.get(session);
            if entry.is_some_and(|entry| entry.session.number() == number) {
                self.release_in_log(session, ticket, reason);
            }
        }
    }

    /// A client is done with a message of QoS 2. Before it may use the id again, the cluster has to
    /// know, if it knows the message: the client could do so by way of another node.
    pub(super) fn on_release(&mut self, session: SessionKey, ticket: AckToken, reason: ReasonCode) {
        let is_told =
            |kept: &PersistentSession| kept.told.taken.contains(&ticket.packet_id().get());
        if !self.sessions[session].kept.as_deref().is_some_and(is_told) {
            return self.release_in_log(session, ticket, reason);
        }
        self.note(session);
        if let Some(kept) = &mut self.sessions[session].kept {
            kept.releases.push(Release {
                note: kept.last_note,
                ticket,
                reason,
            });
        }
    }

    /// Its client has gone. What it has not got stays in the log, from these messages on.
    pub(super) fn leave_log(&mut self, session: SessionKey, deferred: &[LogPosition]) {
        let entry = &mut self.sessions[session];
        let Some(kept) = &mut entry.kept else {
            return;
        };
        let ends = kept.ends(&self.log.reach);
        for (shard, end) in ends.into_iter().enumerate() {
            let mut deferred = deferred.iter();
            let deferred = deferred.find(|place| usize::from(place.shard) == shard);
            let next = deferred.map_or(end, |place| place.number.min(end));
            kept.reading[shard] = Reading::apart(next);
        }
        kept.returning = None;
        self.log.cancel_catch_up(session);
        kept.is_leaving = true;
        self.note(session);
        self.leave_when_decided(session);
    }

    /// Another node takes what the client has published for delivered, or for new. So the session
    /// is left when none of it is on its way any more.
    pub(super) fn leave_when_decided(&mut self, session: SessionKey) {
        if let Some(entry) = self.sessions.get_mut(session)
            && entry.connection.is_none()
            && !entry.session.has_undecided()
            && let Some(kept) = &mut entry.kept
            && std::mem::take(&mut kept.is_leaving)
        {
            self.note(session);
            self.say_left(session);
        }
    }

    fn say_left(&mut self, session: SessionKey) {
        let entry = &self.sessions[session];
        let leave = Command::LeaveSession {
            client: entry.session.client_id().clone(),
            epoch: entry.epoch,
            expiry_s: Some(entry.session.session_expiry_s()),
        };
        self.ask_of_kept(session, leave, Continuation::Nothing);
    }

    /// The cluster takes the client for connected, since its session was claimed again.
    pub(super) fn leave_again(&mut self, session: SessionKey) {
        let entry = &mut self.sessions[session];
        if let Some(kept) = &mut entry.kept {
            kept.is_leaving = true;
            self.leave_when_decided(session);
        }
    }
}
