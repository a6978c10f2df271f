//! What a command handler may read and change.

use crate::cluster::event::{Event, EventKind};
use crate::cluster::member::Member;
use crate::ids::{NodeId, Origin, Revision, Timestamp};
use crate::limits::CommandLimit;
use crate::session::client_id::ClientId;
use crate::state::change::Change;
use crate::state::clients::Client;
use crate::state::clients::rows::SessionFields;
use crate::state::core_tables::CoreTables;
use crate::state::notice::Notice;
use crate::state::reply::{Rejection, Reply};
use crate::state::view::ClusterView;

/// The context in which the commands of one request run.
pub(in crate::state) struct Transaction<'a> {
    /// The tables that all nodes replicate. Modified only through `emit`.
    pub(in crate::state) view: &'a mut ClusterView,
    pub(in crate::state) core: &'a mut CoreTables,
    /// The changes made to `view`, to be streamed to the replicants.
    pub(in crate::state) changes: &'a mut Vec<Change>,
    pub(in crate::state) notices: &'a mut Vec<(NodeId, Notice)>,
    pub(in crate::state) origin: Origin,
    pub(in crate::state) revision: Revision,
    /// The leader's clock, taken from the entry so that all replicas use the same value.
    pub(in crate::state) time: Timestamp,
    /// The size of the wills and subscriptions that this request's claims of client IDs have
    /// returned, moved or deleted so far. Once it reaches a limit, further such claims are
    /// rejected, and the sender retries them in its next request.
    pub(in crate::state) claimed_bytes: usize,
    /// Persistent sessions created by the whole entry so far; used to derive unique session IDs.
    pub(in crate::state) sessions_created: &'a mut u64,
    /// Whether the request has a command before the current one, and that command was accepted.
    pub(in crate::state) was_previous_accepted: bool,
}

pub(in crate::state) type CommandResult = Result<Reply, Rejection>;

impl Transaction<'_> {
    /// Applies a change to the view and queues it for streaming to other nodes.
    pub(in crate::state) fn emit(&mut self, change: Change) {
        match &change {
            Change::MemberSet(member) => self.assert_member_update(member),
            Change::RouteAdded { origin, .. } => debug_assert!(
                !origin.node.is_real_node() || self.view.tables.is_up(*origin),
                "route added for {origin}, which is not up"
            ),
            _ => {}
        }
        self.view.apply_change(&change);
        self.changes.push(change);
    }

    /// Decodes the client's row, lets `update` change it, and stores it. `update` never sees an
    /// orphan, and must not read the row from the table, which is outdated until it returns.
    pub(super) fn with_client<T>(
        &mut self,
        id: &ClientId,
        update: impl FnOnce(&mut Self, &mut Client) -> T,
    ) -> T {
        let stored = self
            .core
            .load_releasing_orphan(id, &self.view.tables, self.time);
        let mut client = stored.clone();
        let result = update(self, &mut client);
        self.core.store_client(&stored, &client);
        self.release_replaced_retained(&stored);
        result
    }

    /// Like [`Self::with_client`] for a command that leaves the main row alone, and needs only
    /// [`SessionFields::Head`]. Its work then does not depend on the size of that row.
    pub(super) fn with_client_head<T>(
        &mut self,
        id: &ClientId,
        execute: impl FnOnce(&mut Self, &Client) -> T,
    ) -> T {
        let client = self.core.client_table().get_part(id, SessionFields::Head);
        let owner = client.owner.as_ref();
        if owner.is_some_and(|owner| self.core.has_ended(owner)) {
            // Releasing an orphan rewrites its row.
            return self.with_client(id, |tx, client| execute(tx, client));
        }
        execute(self, &client)
    }

    /// Removes the replaced retained messages that were kept only for the client's previous row.
    fn release_replaced_retained(&mut self, previous: &Client) {
        for id in previous.unacknowledged_retained() {
            if self.view.tables.replaced.contains(&id)
                && !self.core.clients.totals.is_unacknowledged(&id)
            {
                let (topic, revision) = id;
                self.emit(Change::RetainedReleased { topic, revision });
            }
        }
    }

    /// Asserts the invariants of [`Member`] against the row that `member` replaces, if any.
    fn assert_member_update(&self, member: &Member) {
        let node = member.id;
        let Some(previous) = self.view.member(node) else {
            return;
        };
        assert!(
            member.name == previous.name
                && member.roles == previous.roles
                && member.key == previous.key,
            "the name, roles or key of node {node} changed"
        );
        assert!(
            member.incarnation >= previous.incarnation,
            "the incarnation of node {node} decreased"
        );
        if member.is_up() && !previous.is_up() {
            assert!(
                member.incarnation > previous.incarnation,
                "an ended incarnation of node {node} came up again"
            );
        }
    }

    /// Adds an event to the cluster history, attributed to the sender.
    pub(super) fn record_event(&mut self, kind: EventKind) {
        self.record_event_by(self.origin.node, kind);
    }

    /// Adds an event to the cluster history, attributed to `requested_by`.
    pub(super) fn record_event_by(&mut self, requested_by: NodeId, kind: EventKind) {
        let member = self.view.member(requested_by);
        let event = Event {
            time: self.time,
            requested_by: member.map(|member| member.name.clone()),
            kind,
        };
        self.core.record_event(self.revision, event);
    }
}

pub(super) fn too_large(kind: CommandLimit, limit: usize) -> Rejection {
    let limit = limit as u64;
    Rejection::TooLarge { kind, limit }
}

pub(super) fn check_size(size: usize, kind: CommandLimit, limit: usize) -> Result<(), Rejection> {
    if size > limit {
        return Err(too_large(kind, limit));
    }
    Ok(())
}
