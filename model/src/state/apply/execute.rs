//! Applies the commands of one node's request, taken from a committed Raft entry, to the cluster
//! state. This module dispatches each command to its handler, and contains the handlers for
//! retained messages and routes (a route says that a node has subscribers for a topic filter). Each
//! handler validates before it writes, so a rejected command changes nothing.

use crate::cluster::event::{Event, EventKind};
use crate::ids::{NodeId, Origin, Revision, Timestamp};
use crate::limits::MAX_ROUTE_BYTES;
use crate::retained::{Message, Retained, RetainedQuota};
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::core_tables::CoreTables;
use crate::state::notice::Notice;
use crate::state::reply::{CommandLimit, Rejection, Reply};
use crate::state::view::ClusterView;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// The context in which the commands of one request run.
pub(in crate::state) struct Execution<'a> {
    /// The tables that all nodes replicate. Modified only through `emit`.
    pub(in crate::state) view: &'a mut ClusterView,
    /// The tables that only cores (the Raft members) hold.
    pub(in crate::state) core: &'a mut CoreTables,
    /// The changes made to `view`, to be streamed to the nodes outside Raft.
    pub(in crate::state) changes: &'a mut Vec<Change>,
    /// Notifications for individual nodes, for example that a client was taken over.
    pub(in crate::state) notices: &'a mut Vec<(NodeId, Notice)>,
    /// The node that sent the request, and its incarnation (restart counter).
    pub(in crate::state) origin: Origin,
    /// The Raft log index of the entry being applied.
    pub(in crate::state) revision: Revision,
    /// The leader's wall clock time, taken from the Raft log so that all replicas use the same
    /// value.
    pub(in crate::state) time: Timestamp,
    /// The size of the wills and subscriptions that this request's claims of client IDs have
    /// returned, moved or deleted so far. Once it reaches a limit, further such claims are
    /// rejected, and the sender retries them in its next request.
    pub(in crate::state) claimed_bytes: usize,
    /// Persistent sessions created by the whole entry so far; used to derive unique session IDs.
    pub(in crate::state) sessions_created: &'a mut u64,
}

pub(in crate::state) type CommandResult = Result<Reply, Rejection>;

impl Execution<'_> {
    pub(in crate::state) fn execute(&mut self, command: &Command) -> Reply {
        // An earlier command in this request may have marked the sender down or removed it.
        if !self.origin_may_act(command) {
            let node = self.origin.node;
            return Reply::Rejected(Rejection::NotAMember { node });
        }
        let result = match command {
            // Creates the cluster, with `founders` as its first members.
            Command::Form { id, name, founders } => self.form(*id, name, founders),
            Command::AddMember {
                candidate,
                credential,
            } => self.add_member(candidate, *credential),
            Command::MemberUp {
                incarnation,
                addresses,
                version,
            } => self.member_up(*incarnation, addresses, version),
            Command::MemberDown { node, incarnation } => self.member_down(*node, *incarnation),
            // The node did not renew its lease with the leader in time, so it is marked down.
            Command::ExpireLease {
                node,
                incarnation,
                decided_at,
            } => self.expire_lease(*node, *incarnation, *decided_at),
            Command::RetireMember { node, requested_by } => {
                self.retire_member(*node, *requested_by)
            }
            Command::RemoveMember { node } => self.remove_member(*node),
            Command::CreateToken {
                id,
                role,
                key,
                lifetime_ms,
            } => self.create_token(*id, *role, key, *lifetime_ms),
            Command::RevokeToken { id } => self.revoke_token(*id),
            // An authority is a CA that signs node certificates.
            Command::AddAuthority {
                serial,
                certificate,
                key,
            } => self.add_authority(*serial, certificate, key),
            Command::RemoveAuthority { serial, renewed } => self.remove_authority(*serial, renewed),
            Command::AddRoute { filter } => self.add_route(filter),
            Command::RemoveRoute { filter } => self.remove_route(filter),
            // A claim makes the sender the owner of a client ID. Its epoch is the claim's Raft
            // index, which later commands carry to prove that they come from the current owner.
            Command::Claim {
                client,
                expected_epoch,
            } => self.claim(client, *expected_epoch, None),
            Command::ClaimWithWill {
                client,
                will,
                expected_epoch,
            } => self.claim(client, *expected_epoch, Some(will)),
            Command::Release { client, epoch } => self.release(client, *epoch),
            Command::Retain {
                topic,
                message,
                quota,
            } => self.retain(topic, message, *quota),
            Command::ClearRetained { topic } => self.clear_retained(topic),
            Command::Ban { subject, ban } => self.ban(subject, ban),
            Command::Unban { subject } => self.unban(subject),
            Command::SetSetting { key, value } => self.set_setting(key, value),
            Command::RemoveSetting { key } => self.remove_setting(key),
            // Removes a will, so that only the sender may publish or discard it.
            Command::TakeWill { client, epoch } => self.take_will(client, *epoch),
            // Notifies the node `to` of wills that are due, so that it takes and publishes them.
            Command::OfferWills { to } => self.offer_wills(*to),
            Command::Kick { client } => self.kick(client),
            Command::ClaimSession { client, request } => self.claim_session(client, request),
            Command::Subscribe { client, request } => self.subscribe(client, request),
            Command::Unsubscribe {
                client,
                epoch,
                filter,
            } => self.unsubscribe(client, *epoch, filter),
            // A cursor is a persistent session's read position in one shard of the message log.
            Command::CommitCursors {
                client,
                epoch,
                checkpoint,
            } => self.commit_cursors(client, *epoch, checkpoint),
            // The client has disconnected, so its persistent session starts to expire.
            Command::LeaveSession {
                client,
                epoch,
                expiry_s,
            } => self.leave_session(client, *epoch, *expiry_s),
            Command::ExpireSessions => self.expire_sessions(),
            Command::AdvanceCursors {
                shard,
                sessions,
                drops_messages,
            } => self.advance_cursors(*shard, sessions, *drops_messages),
            // These are for the message log, which stores the messages of persistent sessions and
            // has Raft groups of its own.
            Command::Append { .. } | Command::ReleaseIds { .. } | Command::Trim { .. } => {
                Err(Rejection::WrongRaftGroup)
            }
        };
        result.unwrap_or_else(Reply::Rejected)
    }

    /// Applies a change to the view and queues it for streaming to other nodes.
    pub(in crate::state) fn emit(&mut self, change: Change) {
        self.view.apply_change(&change);
        self.changes.push(change);
    }

    /// Adds an event to the cluster history, attributed to the sender.
    pub(in crate::state) fn record_event(&mut self, kind: EventKind) {
        self.record_event_by(self.origin.node, kind);
    }

    /// Adds an event to the cluster history, attributed to `requested_by`.
    pub(in crate::state) fn record_event_by(&mut self, requested_by: NodeId, kind: EventKind) {
        let member = self.view.member(requested_by);
        let event = Event {
            time: self.time,
            requested_by: member.map(|member| member.name.clone()),
            kind,
        };
        self.core.record_event(self.revision, event);
    }

    /// Whether the sender is up in the incarnation that sent the request. Commands that start an
    /// incarnation are exempt.
    fn origin_may_act(&self, command: &Command) -> bool {
        let starts_incarnation = matches!(command, Command::Form { .. } | Command::MemberUp { .. });
        starts_incarnation
            || self.view.member(self.origin.node).is_some_and(|member| {
                member.is_up() && member.incarnation == self.origin.incarnation
            })
    }

    pub(in crate::state) fn add_route(&mut self, filter: &TopicFilter) -> CommandResult {
        let origin = self.origin;
        if !self.view.has_route(origin.node, filter) {
            if !self.view.has_capacity_for_route(filter) {
                return Err(too_large(CommandLimit::Routes, MAX_ROUTE_BYTES));
            }
            let filter = filter.clone();
            self.emit(Change::RouteAdded { origin, filter });
        }
        Ok(Reply::Done)
    }

    fn remove_route(&mut self, filter: &TopicFilter) -> CommandResult {
        let node = self.origin.node;
        if self.view.has_route(node, filter) {
            let filter = filter.clone();
            self.emit(Change::RouteRemoved { node, filter });
        }
        Ok(Reply::Done)
    }

    fn retain(
        &mut self,
        topic: &TopicName,
        message: &Message,
        quota: RetainedQuota,
    ) -> CommandResult {
        self.view
            .check_retained(topic, message, quota)
            .map_err(|(kind, limit)| Rejection::TooLarge { kind, limit })?;
        let topic = topic.clone();
        let retained = Retained {
            revision: self.revision,
            message: message.clone(),
        };
        self.emit(Change::RetainedSet { topic, retained });
        Ok(Reply::Done)
    }

    fn clear_retained(&mut self, topic: &TopicName) -> CommandResult {
        if self.view.retained(topic).is_some() {
            let topic = topic.clone();
            self.emit(Change::RetainedCleared { topic });
        }
        Ok(Reply::Done)
    }
}

pub(in crate::state) fn too_large(kind: CommandLimit, limit: usize) -> Rejection {
    let limit = limit as u64;
    Rejection::TooLarge { kind, limit }
}
