//! One command: decide, then change. A rejected command has changed nothing.

use crate::cluster::event::{Event, EventKind};
use crate::ids::{NodeId, Origin, Revision, Timestamp};
use crate::limits::MAX_ROUTE_BYTES;
use crate::mutant::{ActiveMutant, Mutant};
use crate::retained::{Message, Retained, RetainedQuota};
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::core_tables::CoreTables;
use crate::state::notice::Notice;
use crate::state::reply::{CommandLimit, Rejection, Reply};
use crate::state::view::ClusterView;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// What the commands of one request may touch.
pub(in crate::state) struct Execution<'a> {
    pub(in crate::state) view: &'a mut ClusterView,
    pub(in crate::state) core: &'a mut CoreTables,
    pub(in crate::state) changes: &'a mut Vec<Change>,
    pub(in crate::state) notices: &'a mut Vec<(NodeId, Notice)>,
    pub(in crate::state) origin: Origin,
    pub(in crate::state) revision: Revision,
    pub(in crate::state) time: Timestamp,
    /// Bytes of wills and subscriptions that this request's claims returned, moved or deleted.
    pub(in crate::state) handed_bytes: usize,
    /// Of the whole entry.
    pub(in crate::state) sessions_begun: &'a mut u64,
    pub(in crate::state) planted: ActiveMutant,
    pub(in crate::state) hash_seed: u64,
}

pub(in crate::state) type Decision = Result<Reply, Rejection>;

impl Execution<'_> {
    pub(in crate::state) fn execute(&mut self, command: &Command) -> Reply {
        // A request can end its own origin's life; what follows in it is void.
        if !self.origin_may_act(command) {
            let node = self.origin.node;
            return Reply::Rejected(Rejection::NotAMember { node });
        }
        let decision = match command {
            Command::Form { id, name, founders } => self.form(*id, name, founders),
            Command::AddMember {
                candidate,
                admission,
            } => self.add_member(candidate, *admission),
            Command::MemberUp {
                incarnation,
                addresses,
                version,
            } => self.member_up(*incarnation, addresses, version),
            Command::MemberDown { node, incarnation } => self.member_down(*node, *incarnation),
            Command::GiveUp {
                node,
                incarnation,
                at,
            } => self.give_up(*node, *incarnation, *at),
            Command::RetireMember { node, asked_by } => self.retire_member(*node, *asked_by),
            Command::RemoveMember { node } => self.remove_member(*node),
            Command::CreateToken {
                id,
                role,
                key,
                lifetime_ms,
            } => self.create_token(*id, *role, key, *lifetime_ms),
            Command::RevokeToken { id } => self.revoke_token(*id),
            Command::AddAuthority {
                serial,
                certificate,
                key,
            } => self.add_authority(*serial, certificate, key),
            Command::RemoveAuthority { serial, renewed } => self.remove_authority(*serial, renewed),
            Command::AddRoute { filter } => self.add_route(filter),
            Command::RemoveRoute { filter } => self.remove_route(filter),
            Command::Claim { client, expected } => self.claim(client, *expected, None),
            Command::ClaimWithWill {
                client,
                will,
                expected,
            } => self.claim(client, *expected, Some(will)),
            Command::Release { client, epoch } => self.release(client, *epoch),
            Command::Retain {
                topic,
                message,
                within,
            } => self.retain(topic, message, *within),
            Command::ClearRetained { topic } => self.clear_retained(topic),
            Command::Ban { subject, ban } => self.ban(subject, ban),
            Command::Unban { subject } => self.unban(subject),
            Command::SetSetting { key, value } => self.set_setting(key, value),
            Command::RemoveSetting { key } => self.remove_setting(key),
            Command::TakeWill { client, epoch } => self.take_will(client, *epoch),
            Command::OfferWills { to } => self.offer_wills(*to),
            Command::Kick { client } => self.kick(client),
            Command::ClaimSession { client, wish } => self.claim_session(client, wish),
            Command::Subscribe { client, wish } => self.subscribe(client, wish),
            Command::Unsubscribe {
                client,
                epoch,
                filter,
            } => self.unsubscribe(client, *epoch, filter),
            Command::NoteProgress {
                client,
                epoch,
                progress,
            } => self.note_progress(client, *epoch, progress),
            Command::LeaveSession {
                client,
                epoch,
                expiry_s,
            } => self.leave_session(client, *epoch, *expiry_s),
            Command::EndSessions => self.end_sessions(),
            Command::PassOver {
                shard,
                sessions,
                is_loss,
            } => self.pass_over(*shard, sessions, *is_loss),
            Command::KeepMessages { .. }
            | Command::ReleaseIds { .. }
            | Command::FreeMessages { .. } => Err(Rejection::OtherLog),
        };
        decision.unwrap_or_else(Reply::Rejected)
    }

    pub(in crate::state) fn emit(&mut self, change: Change) {
        self.view.fold(&change);
        self.changes.push(change);
    }

    /// Adds to the membership log what the origin asked for.
    pub(in crate::state) fn record(&mut self, what: EventKind) {
        self.record_for(self.origin.node, what);
    }

    /// Adds to the membership log what that node asked for.
    pub(in crate::state) fn record_for(&mut self, asked_by: NodeId, what: EventKind) {
        let member = self.view.member(asked_by);
        let event = Event {
            time: self.time,
            by: member.map(|member| member.name.clone()),
            what,
        };
        self.core.record(self.revision, event);
    }

    fn origin_may_act(&self, command: &Command) -> bool {
        let begins_life = matches!(command, Command::Form { .. } | Command::MemberUp { .. });
        begins_life
            || self.view.member(self.origin.node).is_some_and(|member| {
                member.is_up() && member.incarnation == self.origin.incarnation
            })
    }

    /// Whether this node, unlike others, is to leave something out.
    pub(in crate::state) fn is_skewed(&self) -> bool {
        self.planted.is(Mutant::NondeterministicApply)
            && self.revision.get() % 7 == self.hash_seed % 7
    }

    pub(in crate::state) fn add_route(&mut self, filter: &TopicFilter) -> Decision {
        let origin = self.origin;
        if self.is_skewed() {
            return Ok(Reply::Done);
        }
        if !self.view.has_route(origin.node, filter) {
            if !self.view.has_room_for(filter) {
                return Err(too_large(CommandLimit::Routes, MAX_ROUTE_BYTES));
            }
            let filter = filter.clone();
            self.emit(Change::RouteAdded { origin, filter });
        }
        Ok(Reply::Done)
    }

    fn remove_route(&mut self, filter: &TopicFilter) -> Decision {
        let node = self.origin.node;
        if self.view.has_route(node, filter) {
            let filter = filter.clone();
            self.emit(Change::RouteRemoved { node, filter });
        }
        Ok(Reply::Done)
    }

    fn retain(&mut self, topic: &TopicName, message: &Message, within: RetainedQuota) -> Decision {
        self.view
            .check_retained(topic, message, within)
            .map_err(|(what, limit)| Rejection::TooLarge { what, limit })?;
        if self.planted.is(Mutant::RetainedByClock) {
            // By clocks that have nothing to do with the order.
            let time = |message: &Message| message.payload.last().copied();
            let kept = self.view.retained(topic);
            if kept.is_some_and(|kept| time(&kept.message) > time(message)) {
                return Ok(Reply::Done);
            }
        }
        let topic = topic.clone();
        let retained = Retained {
            revision: self.revision,
            message: message.clone(),
        };
        self.emit(Change::RetainedSet { topic, retained });
        Ok(Reply::Done)
    }

    fn clear_retained(&mut self, topic: &TopicName) -> Decision {
        if self.view.retained(topic).is_some() {
            let topic = topic.clone();
            self.emit(Change::RetainedCleared { topic });
        }
        Ok(Reply::Done)
    }
}

pub(in crate::state) fn too_large(what: CommandLimit, limit: usize) -> Rejection {
    let limit = limit as u64;
    Rejection::TooLarge { what, limit }
}
