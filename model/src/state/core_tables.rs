//! The part of the cluster state that only cores hold: client owners, tombstones of removed nodes,
//! applied requests, join tokens, certificate authorities, the event history, wills, persistent
//! sessions, logged groups, the secrets of connectors and of the configuration, operator accounts
//! and the audit log.
//!
//! When a node goes down or restarts, its clients become *orphans*: their rows still name the ended
//! incarnation, but lookups find no owner. Entries release a bounded number at a time.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdSet;

use crate::access::UserName;
use crate::admin::{AuditEntry, AuditLog, LastBackup, Operators, PublishAuditLog, TenantAuditLog};
use crate::cluster::alarm_history::AlarmHistory;
use crate::cluster::event::Event;
use crate::cluster::shard_map::ShardMap;
use crate::digest::RowHasher;
use crate::ids::{Digest, Epoch, NodeId, Offset, Origin, Revision, TenantId, Timestamp};
use crate::limits::{MAX_EVENTS, MAX_SHARDS};
use crate::object::BirthTables;
use crate::object::connector::ConnectorStates;
use crate::session::PersistentSession;
use crate::session::client_id::ClientId;
use crate::session::event::{ClientEvent, DisconnectCause, Transition};
use crate::session::group::LoggedGroup;
use crate::session::owner::Owner;
use crate::session::reactor_cursor::{ReactorCursor, ReactorCursors};
use crate::session::will::{TakenWill, Will, WillId, WillKind};
use crate::state::client_check::check_clients;
use crate::state::clients::table::ClientTable;
use crate::state::clients::totals::OwnedCount;
use crate::state::clients::{Client, Clients};
use crate::state::ended_readers::EndedReaders;
use crate::state::retained_writes::RetainedWrites;
use crate::state::schema::{
    Authorities, ConfigSecrets, Events, Groups, RemovedUsers, Requests, SessionDrops, TakenWills,
    Tokens, Tombstones,
};
use crate::state::view::ViewTables;
use crate::table::Table;
use crate::topic::filter::TopicFilter;
use crate::workers::Inline;

/// Digest tag of the voter set; distinct from the tags of all tables.
const VOTERS_TAG: u8 = 12;
/// How many orphans one entry releases.
const MAX_RELEASED_PER_ENTRY: usize = 1_000;
/// The same limit in bytes of the orphans' wills and sessions, which are hashed again.
const MAX_RELEASED_BYTES_PER_ENTRY: usize = 4 * 1024 * 1024;

/// The core-only rows together with the indexes derived from them.
#[derive(Debug, Default)]
pub(super) struct CoreTables {
    pub(super) rows: CoreRows,
    pub(super) clients: Clients,
    /// The owners that have ended, and whose clients are therefore orphans. Each has at least one.
    ended_owners: BTreeSet<Origin>,
    /// The taken wills by the time of their next offer.
    will_offers: BTreeSet<(Timestamp, WillId)>,
    /// The number of taken wills of each tenant that has any.
    taken_by_tenant: BTreeMap<TenantId, usize>,
    /// All groups, ordered by expiry time.
    group_expiries: BTreeSet<(Timestamp, TopicFilter)>,
    /// The plain filter that each group reads, and the group's shared filter.
    pub(super) group_readers: OrdSet<(TopicFilter, TopicFilter)>,
    pub(super) ended_readers: EndedReaders,
}

/// The rows other than those of clients, as stored in snapshots and covered by the digest.
#[derive(Clone, Debug, Default)]
pub(super) struct CoreRows {
    /// The IDs of removed nodes, which must not be reused.
    pub(super) tombstones: Table<Tombstones>,
    /// The last applied request of each node, to deduplicate retries.
    pub(super) requests: Table<Requests>,
    pub(super) tokens: Table<Tokens>,
    pub(super) authorities: Table<Authorities>,
    pub(super) events: Table<Events>,
    pub(super) taken_wills: Table<TakenWills>,
    pub(super) session_drops: Table<SessionDrops>,
    /// The users that the open draft removes, or else the last committed import, until their
    /// sessions have been dropped.
    pub(super) removed_users: Table<RemovedUsers>,
    pub(super) groups: Table<Groups>,
    pub(super) reactor_cursors: Table<ReactorCursors>,
    pub(super) operators: Table<Operators>,
    pub(super) config_secrets: Table<ConfigSecrets>,
    pub(super) audit_log: Table<AuditLog>,
    pub(super) publish_audit_log: Table<PublishAuditLog>,
    pub(super) tenant_audit_log: Table<TenantAuditLog>,
    pub(super) alarm_history: Table<AlarmHistory>,
    pub(super) last_backup: Table<LastBackup>,
    pub(super) retained_writes: Table<RetainedWrites>,
    pub(super) connectors: Table<ConnectorStates>,
    pub(super) births: BirthTables,
    /// The voters of the latest Raft membership entry, to detect whether the next one changes them.
    pub(super) voters: BTreeSet<NodeId>,
    /// The entry that last changed `voters`. Not covered by the digest.
    pub(super) voters_changed_at: Revision,
}

/// A group's position in one shard of the message log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCursor {
    /// The group receives only messages published after this revision, at which it was created.
    pub since: Revision,
    /// The group has consumed all messages below this offset.
    pub next: Offset,
}

impl CoreRows {
    pub(super) fn digest(&self) -> Digest {
        [
            self.tombstones.digest(),
            self.requests.digest(),
            self.tokens.digest(),
            self.authorities.digest(),
            self.events.digest(),
            self.taken_wills.digest(),
            self.session_drops.digest(),
            self.removed_users.digest(),
            self.groups.digest(),
            self.reactor_cursors.digest(),
            self.operators.digest(),
            self.config_secrets.digest(),
            self.audit_log.digest(),
            self.publish_audit_log.digest(),
            self.tenant_audit_log.digest(),
            self.connectors.digest(),
            self.births.histories.digest(),
            self.births.nodes.digest(),
            self.births.totals.digest(),
            self.alarm_history.digest(),
            self.last_backup.digest(),
            self.retained_writes.digest(),
        ]
        .into_iter()
        .fold(voters_digest(&self.voters), Digest::with)
    }

    fn validate(&self) {
        self.tombstones.validate();
        self.requests.validate();
        self.tokens.validate();
        self.authorities.validate();
        self.events.validate();
        self.taken_wills.validate();
        self.session_drops.validate();
        self.removed_users.validate();
        self.groups.validate();
        self.reactor_cursors.validate();
        self.operators.validate();
        self.config_secrets.validate();
        self.audit_log.validate();
        self.publish_audit_log.validate();
        self.tenant_audit_log.validate();
        self.connectors.validate();
        self.births.histories.validate();
        self.births.nodes.validate();
        self.births.totals.validate();
        self.alarm_history.validate();
        self.last_backup.validate();
        self.retained_writes.validate();
    }

    /// The newest audit entry, in any table, whose ID is at most `id`.
    pub(super) fn audit_entry_up_to(&self, id: u64) -> Option<(u64, &AuditEntry)> {
        let change = self.audit_log.last_up_to(&id);
        let publish = self.publish_audit_log.last_up_to(&id);
        let confined = self.tenant_audit_log.last_up_to(&id);
        let entries = change.into_iter().chain(publish).chain(confined);
        let entries = entries.map(|(id, entry)| (*id, entry));
        entries.max_by_key(|(id, _)| *id)
    }
}

impl CoreTables {
    pub(super) fn from_rows(rows: CoreRows, clients: Clients, view: &ViewTables) -> Self {
        let owners = clients.totals.by_owner.keys().copied();
        let mut tables = Self {
            ended_owners: owners.filter(|origin| !view.is_up(*origin)).collect(),
            clients,
            rows,
            ..Self::default()
        };
        for (id, taken) in tables.rows.taken_wills.iter() {
            tables.will_offers.insert((taken.next_offer, id.clone()));
            *tables
                .taken_by_tenant
                .entry(id.client.tenant())
                .or_default() += 1;
        }
        for (filter, group) in tables.rows.groups.iter() {
            tables
                .group_expiries
                .insert((group.expires, filter.clone()));
            tables
                .group_readers
                .insert((filter.unshared(), filter.clone()));
        }
        tables
    }

    pub(super) fn digest(&self) -> Digest {
        self.rows.digest().with(self.clients.stored.digest())
    }

    pub(super) const fn client_table(&self) -> &ClientTable {
        &self.clients.stored.table
    }

    /// `None` for an orphan.
    pub(super) fn owner(&self, id: &ClientId) -> Option<Owner> {
        let owner = self.client_table().owner(id);
        owner.filter(|owner| !self.has_ended(owner))
    }

    pub(super) fn has_ended(&self, owner: &Owner) -> bool {
        self.ended_owners.contains(&owner.origin())
    }

    fn has_clients(&self, origin: Origin) -> bool {
        self.clients.totals.by_owner.contains_key(&origin)
    }

    pub(super) fn live_owners(&self) -> BTreeMap<Origin, OwnedCount> {
        let mut owners = self.clients.totals.by_owner.clone();
        owners.retain(|origin, _| !self.ended_owners.contains(origin));
        owners
    }

    /// The connected clients of a tenant other than the default one. Orphans do not count.
    pub(super) fn connections_of(&self, tenant: TenantId) -> u64 {
        let by_owner = self.clients.totals.tenant_connections.get(&tenant);
        let counts = by_owner.into_iter().flatten();
        let live = counts.filter(|(origin, _)| !self.ended_owners.contains(origin));
        live.map(|(_, count)| count).sum()
    }

    /// Returns the client's row, after releasing the client if it is an orphan.
    pub(super) fn load_releasing_orphan(
        &mut self,
        id: &ClientId,
        view: &ViewTables,
        time: Timestamp,
    ) -> Client {
        let stored = self.client_table().get(id);
        if !stored
            .owner
            .as_ref()
            .is_some_and(|owner| self.has_ended(owner))
        {
            return stored;
        }
        let mut client = stored.clone();
        self.announce_lost_connection(&client, view, time);
        self.abandon(&mut client, time);
        self.store_client(&stored, &client);
        client
    }

    /// Stores the changes from `old`, which must be the current row, to `new`.
    pub(super) fn store_client(&mut self, old: &Client, new: &Client) {
        if let Some(owner) = &new.owner {
            let id = &new.id;
            assert!(
                !self.has_ended(owner),
                "an ended incarnation owns {id}: {owner:?}"
            );
            assert!(
                owner.is_connected || owner.waiters.is_empty(),
                "nodes wait for the handover of {id}, which is not connected"
            );
        }
        self.clients.store(old, new);
        if let Some(previous) = old.owner.as_ref().map(Owner::origin)
            && !self.has_clients(previous)
        {
            self.ended_owners.remove(&previous);
            self.rows.reactor_cursors.remove_node(previous);
        }
    }

    /// Whether storing `cursor` would advance any session. An incarnation without clients has no
    /// followers, and nothing would remove its cursors.
    pub(super) fn needs_reactor_cursor(&self, cursor: &ReactorCursor) -> bool {
        cursor.offsets.len() <= usize::from(MAX_SHARDS)
            && self.has_clients(cursor.origin)
            && self.rows.reactor_cursors.is_behind(cursor)
    }

    pub(super) fn set_taken_will(&mut self, id: WillId, taken: TakenWill) {
        let offer = (taken.next_offer, id.clone());
        let (user, bytes) = taken.charge(&id.client);
        self.clients.stored.will_bytes.add(user, bytes);
        let totals = &mut self.clients.totals;
        totals.update_tenant(id.client.tenant(), |usage| usage.will_bytes += bytes);
        *self.taken_by_tenant.entry(id.client.tenant()).or_default() += 1;
        if let Some(previous) = self.rows.taken_wills.insert(id, taken) {
            self.forget_taken_will(&offer.1, &previous);
        }
        self.will_offers.insert(offer);
    }

    pub(super) fn remove_taken_will(&mut self, id: &WillId) -> Option<TakenWill> {
        let taken = self.rows.taken_wills.remove(id)?;
        self.forget_taken_will(id, &taken);
        Some(taken)
    }

    fn forget_taken_will(&mut self, id: &WillId, taken: &TakenWill) {
        let (user, bytes) = taken.charge(&id.client);
        self.clients.stored.will_bytes.remove(user, bytes);
        let totals = &mut self.clients.totals;
        totals.update_tenant(id.client.tenant(), |usage| usage.will_bytes -= bytes);
        self.will_offers.remove(&(taken.next_offer, id.clone()));
        let count = self.taken_by_tenant.entry(id.client.tenant()).or_default();
        *count -= 1;
        if *count == 0 {
            self.taken_by_tenant.remove(&id.client.tenant());
        }
    }

    /// Whether `tenant` may add a taken will, if all tenants together may have `limit`.
    pub(super) fn has_room_for_taken_will(&self, tenant: TenantId, limit: usize) -> bool {
        let own = self.taken_by_tenant.get(&tenant).copied().unwrap_or(0);
        tenant.has_room(own, self.rows.taken_wills.len(), limit)
    }

    /// The client's oldest taken will whose publisher is not `origin`. Events do not count.
    pub(super) fn will_taken_by_other(
        &self,
        client: &ClientId,
        origin: Origin,
    ) -> Option<(&WillId, &TakenWill)> {
        self.taken_wills_of(client)
            .find(|(_, taken)| taken.publisher != origin)
    }

    pub(super) fn has_taken_will(&self, client: &ClientId, origin: Origin) -> bool {
        self.taken_wills_of(client)
            .any(|(_, taken)| taken.publisher == origin)
    }

    fn taken_wills_of(&self, client: &ClientId) -> impl Iterator<Item = (&WillId, &TakenWill)> {
        let from = WillId::of_client(client.clone(), Epoch::new(Revision::default()));
        let wills = self.rows.taken_wills.range(from..);
        wills.take_while(move |(id, _)| id.client == *client && id.kind == WillKind::Client)
    }

    pub(super) fn has_due_wills(&self, time: Timestamp) -> bool {
        let has_overdue = self
            .will_offers
            .first()
            .is_some_and(|(due, _)| *due <= time);
        has_overdue || self.client_table().oldest_due_will(time).is_some()
    }

    /// The taken will whose next offer has been due the longest at `time`, if any.
    pub(super) fn oldest_overdue_will(&self, time: Timestamp) -> Option<(WillId, TakenWill)> {
        let (_, id) = self.will_offers.first().filter(|(due, _)| *due <= time)?;
        Some((id.clone(), self.rows.taken_wills.get(id)?.clone()))
    }

    /// Makes orphans of the clients of `origin`, which has gone down or restarted, and forgets the
    /// references to its reader routes. Visits none of the clients.
    pub(super) fn end_incarnation(&mut self, origin: Origin) {
        if self.has_clients(origin) {
            self.ended_owners.insert(origin);
        } else {
            self.rows.reactor_cursors.remove_node(origin);
        }
        let route_refs = &mut self.clients.stored.route_refs;
        route_refs.remove_holder(origin.node.reader());
    }

    pub(super) fn has_orphans(&self) -> bool {
        !self.ended_owners.is_empty()
    }

    /// Queues the `disconnected` event that a failed owner cannot publish, if the client was connected.
    pub(super) fn announce_lost_connection(
        &mut self,
        client: &Client,
        view: &ViewTables,
        time: Timestamp,
    ) {
        let is_wanted =
            view.routes.has_disconnect_subscribers() || view.catalog.captures_disconnects();
        if let Some(owner) = &client.owner
            && owner.is_connected
            && is_wanted
        {
            let (id, will) = node_down_event(&client.id, owner, view, time);
            // The owner may have stored its own event, which has the true reason.
            if !self.rows.taken_wills.contains(&id) {
                self.set_taken_will(id, will);
            }
        }
    }

    /// Releases one entry's share of the orphans, and returns their number. The order depends only
    /// on the rows, so a core that has restored a snapshot releases the same ones.
    pub(super) fn release_orphans(&mut self, view: &ViewTables, time: Timestamp) -> usize {
        let mut count = 0;
        let mut bytes = 0;
        while count < MAX_RELEASED_PER_ENTRY
            && bytes < MAX_RELEASED_BYTES_PER_ENTRY
            && let Some(origin) = self.ended_owners.first()
            && let Some(id) = self.client_table().first_owned_by(*origin)
        {
            let released = self.load_releasing_orphan(&id, view, time);
            bytes += released.session.map_or(0, |session| session.size(&id));
            let will_bytes = self.client_table().will_bytes(&id);
            bytes += will_bytes.map_or(0, |will_bytes| Will::row_size(&id, will_bytes));
            count += 1;
        }
        count
    }

    /// Releases a client that its owner no longer serves, and starts its will delay and session
    /// expiry at `time`. The caller stores the client.
    pub(super) fn abandon(&mut self, client: &mut Client, time: Timestamp) {
        client.owner = None;
        if let Some(mut stored) = self.client_table().will(&client.id)
            && stored.due.is_none()
        {
            let delay_ms = u64::from(stored.will.delay_s) * 1_000;
            stored.due = Some(time.plus_millis(delay_ms));
            self.clients.replace_will(&client.id, Some(&stored));
        }
        let Some(session) = &mut client.session else {
            return;
        };
        self.rows.reactor_cursors.detach(session);
        // A session without an expiry time was still connected, so the lost owner never recorded
        // which messages it had sent to the client.
        if session.expires.is_none() {
            session.mark_owner_lost(time);
            session.start_expiry(time);
        }
    }

    /// Whether the session has expired or been dropped, and only waits to be deleted.
    pub(super) fn has_session_ended(&self, session: &PersistentSession, time: Timestamp) -> bool {
        let user = session.user.as_ref();
        let dropped_before = user.and_then(|user| self.rows.session_drops.get(user));
        session.has_expired(time)
            || dropped_before.is_some_and(|before| session.user_since < *before)
    }

    pub(super) fn add_group(&mut self, filter: &TopicFilter, group: LoggedGroup) {
        let session_bytes = &mut self.clients.stored.session_bytes;
        session_bytes.add(None, group.size(filter) as u64);
        let user = group.user.as_ref().map(UserName::as_str);
        let totals = &mut self.clients.totals;
        totals.add_filter(filter.tenant(), user, filter);
        totals.update_tenant(filter.tenant(), |usage| {
            usage.session_bytes += group.size(filter) as u64;
        });
        self.group_expiries.insert((group.expires, filter.clone()));
        self.group_readers
            .insert((filter.unshared(), filter.clone()));
        let previous = self.rows.groups.insert(filter.clone(), group);
        assert!(previous.is_none(), "the group {filter} exists already");
    }

    /// Does nothing if the group is not logged.
    pub(super) fn update_group(
        &mut self,
        filter: &TopicFilter,
        update: impl FnOnce(&mut LoggedGroup),
    ) {
        let Some(previous) = self.rows.groups.get(filter) else {
            return;
        };
        let mut group = previous.clone();
        update(&mut group);
        assert_eq!(previous.since, group.since, "a group is created only once");
        assert_eq!(previous.user, group.user, "a group keeps its principal");
        let charge = |group: &LoggedGroup| Some((None, group.size(filter) as u64));
        let session_bytes = &mut self.clients.stored.session_bytes;
        session_bytes.replace(charge(previous), charge(&group));
        self.clients.totals.update_tenant(filter.tenant(), |usage| {
            usage.session_bytes += group.size(filter) as u64;
            usage.session_bytes -= previous.size(filter) as u64;
        });
        self.group_expiries
            .remove(&(previous.expires, filter.clone()));
        self.group_expiries.insert((group.expires, filter.clone()));
        self.rows.groups.insert(filter.clone(), group);
    }

    pub(super) fn remove_group(&mut self, filter: &TopicFilter) -> Option<LoggedGroup> {
        let removed = self.rows.groups.remove(filter)?;
        let session_bytes = &mut self.clients.stored.session_bytes;
        session_bytes.remove(None, removed.size(filter) as u64);
        let user = removed.user.as_ref().map(UserName::as_str);
        let totals = &mut self.clients.totals;
        totals.remove_filter(filter.tenant(), user, filter);
        totals.update_tenant(filter.tenant(), |usage| {
            usage.session_bytes -= removed.size(filter) as u64;
        });
        self.group_expiries
            .remove(&(removed.expires, filter.clone()));
        self.group_readers
            .remove(&(filter.unshared(), filter.clone()));
        Some(removed)
    }

    /// The group that expired first, if any has expired by `time`.
    pub(super) fn oldest_expired_group(&self, time: Timestamp) -> Option<&TopicFilter> {
        let (expires, filter) = self.group_expiries.first()?;
        (*expires <= time).then_some(filter)
    }

    pub(super) fn group_cursor(&self, filter: &TopicFilter, shard: u8) -> Option<GroupCursor> {
        let group = self.rows.groups.get(filter)?;
        Some(GroupCursor {
            since: group.since,
            next: group.cursors.next(shard),
        })
    }

    /// How many offsets the group has yet to pass in the generations before that of `shard`.
    pub(super) fn group_backlog_before(
        &self,
        filter: &TopicFilter,
        shard: u8,
        map: &ShardMap,
    ) -> u64 {
        let Some(group) = self.rows.groups.get(filter) else {
            return 0;
        };
        let mut backlog = 0_u64;
        for generation in map.generations() {
            match &generation.closure {
                _ if generation.shards.end > shard => break,
                None => return u64::MAX,
                Some(closure) if closure.revision < group.since => {}
                Some(_) => {
                    for (closed, end) in generation.ends() {
                        let unread = end.get().saturating_sub(group.cursors.next(closed).get());
                        backlog = backlog.saturating_add(unread);
                    }
                }
            }
        }
        backlog
    }

    /// Appends to the event history, dropping the oldest event if it is full. Events are keyed by
    /// revision (Raft log index) and their position within that revision.
    pub(super) fn record_event(&mut self, revision: Revision, event: Event) {
        let events = &mut self.rows.events;
        let index = match events.last() {
            Some(((last_revision, index), _)) if *last_revision == revision => index + 1,
            _ => 0,
        };
        events.insert((revision, index), event);
        if events.len() > MAX_EVENTS
            && let Some(oldest) = events.first().map(|(key, _)| *key)
        {
            events.remove(&oldest);
        }
    }

    /// Panics if a table or a derived index is inconsistent with the rows.
    pub(super) fn validate(&self, view: &ViewTables) {
        self.rows.validate();
        self.client_table().validate();
        let stored = self.clients.stored.clone();
        let totals = check_clients(view, &self.rows, &stored, &Inline);
        assert_eq!(totals.as_ref(), Ok(&self.clients.totals));
        let totals = totals.unwrap_or_default();
        let derived = Self::from_rows(self.rows.clone(), Clients { stored, totals }, view);
        assert_eq!(self.will_offers, derived.will_offers);
        assert_eq!(self.taken_by_tenant, derived.taken_by_tenant);
        assert_eq!(self.group_expiries, derived.group_expiries);
        assert_eq!(self.group_readers, derived.group_readers);
        assert_eq!(self.ended_owners, derived.ended_owners);
    }
}

/// The `disconnected` event of an orphan, as a will that its failed node has taken. The leader
/// therefore offers it to other nodes until one has published it.
fn node_down_event(
    client: &ClientId,
    owner: &Owner,
    view: &ViewTables,
    time: Timestamp,
) -> (WillId, TakenWill) {
    let member = view.members.get(&owner.node);
    let clock_offset = view.clock_offset.get().copied().unwrap_or_default();
    let wall_time = clock_offset.to_wall(time);
    let event = ClientEvent {
        clientid: client.as_str(),
        username: owner.user(),
        node: &member.map_or_else(|| owner.node.to_string(), |member| member.name.to_string()),
        epoch: owner.epoch.revision().get(),
        ts: wall_time.get(),
        connection: None,
        transition: Transition::Disconnected {
            disconnected_at: wall_time.get(),
            reason: DisconnectCause::NodeDown.name(),
        },
    };
    let taken = TakenWill {
        will: event.to_will(),
        publisher: owner.origin(),
        next_offer: time,
        waiters: Box::default(),
    };
    let id = WillId {
        client: client.clone(),
        kind: WillKind::DisconnectedEvent,
        epoch: owner.epoch,
    };
    (id, taken)
}

fn voters_digest(voters: &BTreeSet<NodeId>) -> Digest {
    let mut hasher = RowHasher::new(VOTERS_TAG);
    hasher.write_u64(voters.len() as u64);
    voters
        .iter()
        .for_each(|voter| hasher.write_u64(voter.get()));
    hasher.finish()
}
