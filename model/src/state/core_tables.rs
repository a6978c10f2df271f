//! The part of the cluster state that only cores hold: client owners, tombstones of removed nodes,
//! applied requests, join tokens, certificate authorities, the event history, wills, persistent
//! sessions, logged groups, operator accounts and the audit log.
//!
//! When a node goes down or restarts, its clients become *orphans*: their rows still name the ended
//! incarnation, but lookups find no owner. Each entry releases a bounded number of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::admin::{AuditEntry, AuditLog, Operators, PublishAuditLog};
use crate::cluster::event::Event;
use crate::digest::RowHasher;
use crate::ids::{Digest, Epoch, NodeId, Offset, Origin, Revision, Timestamp};
use crate::limits::{MAX_EVENTS, MAX_SHARDS};
use crate::quota::Usage;
use crate::retained::{Message, QoS};
use crate::session::client_id::ClientId;
use crate::session::event::{ClientEvent, DisconnectCause, Transition};
use crate::session::group::LoggedGroup;
use crate::session::owner::Owner;
use crate::session::reactor_cursor::{ReactorCursor, ReactorCursors};
use crate::session::will::{StoredWill, TakenWill, Will, WillId, WillKind};
use crate::session::{PersistentSession, PersistentSubscription, Subscription};
use crate::state::client_scan::OwnersSnapshot;
use crate::state::ended_readers::EndedReaders;
use crate::state::schema::{
    Authorities, Events, Groups, Owners, RemovedUsers, Requests, SessionDrops, Sessions,
    Subscriptions, TakenWills, Tokens, Tombstones, Wills,
};
use crate::state::session_index::{RefCounts, SessionIndex};
use crate::state::view::ViewTables;
use crate::table::Table;
use crate::topic::filter::TopicFilter;

/// Digest tag of the voter set; distinct from the tags of all tables.
const VOTERS_TAG: u8 = 12;
/// How many orphans one entry releases, and how many dropped reference counts it frees.
const MAX_SWEPT_PER_ENTRY: usize = 1_000;
/// The same limit in bytes of the orphans' wills and sessions, which are hashed again.
const MAX_SWEPT_BYTES_PER_ENTRY: usize = 4 * 1024 * 1024;

/// The core-only rows together with the indexes derived from them.
#[derive(Debug)]
pub(super) struct CoreTables {
    pub(super) rows: CoreRows,
    /// Index of the owners table by incarnation. No set is empty.
    clients_by_owner: BTreeMap<Origin, BTreeSet<ClientId>>,
    /// The keys of `clients_by_owner` that have ended, and whose clients are therefore orphans.
    ended_owners: BTreeSet<Origin>,
    /// The reference counts of dropped routes. Freeing them all at once could take long.
    dropped_refs: Vec<RefCounts>,
    /// The number of client IDs that have an owner or are orphans.
    pub(super) clients: Usage,
    /// The size of the stored and the taken wills.
    pub(super) will_bytes: Usage,
    /// The wills that have a due time, earliest first.
    due_wills: BTreeSet<(Timestamp, ClientId)>,
    /// The taken wills by the time of their next offer.
    will_offers: BTreeSet<(Timestamp, WillId)>,
    pub(super) sessions: SessionIndex,
    pub(super) ended_readers: EndedReaders,
}

/// The replicated rows, as stored in snapshots and covered by the digest.
#[derive(Clone, Debug, Default)]
pub(super) struct CoreRows {
    pub(super) owners: Table<Owners>,
    /// The IDs of removed nodes, which must not be reused.
    pub(super) tombstones: Table<Tombstones>,
    /// The last applied request of each node, to deduplicate retries.
    pub(super) requests: Table<Requests>,
    pub(super) tokens: Table<Tokens>,
    pub(super) authorities: Table<Authorities>,
    pub(super) events: Table<Events>,
    pub(super) wills: Table<Wills>,
    pub(super) taken_wills: Table<TakenWills>,
    pub(super) sessions: Table<Sessions>,
    pub(super) subscriptions: Table<Subscriptions>,
    pub(super) session_drops: Table<SessionDrops>,
    /// The users that the open draft removes, or else the last committed import, until their
    /// sessions have been dropped.
    pub(super) removed_users: Table<RemovedUsers>,
    pub(super) groups: Table<Groups>,
    pub(super) reactor_cursors: Table<ReactorCursors>,
    pub(super) operators: Table<Operators>,
    pub(super) audit_log: Table<AuditLog>,
    pub(super) publish_audit_log: Table<PublishAuditLog>,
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
            self.owners.digest(),
            self.tombstones.digest(),
            self.requests.digest(),
            self.tokens.digest(),
            self.authorities.digest(),
            self.events.digest(),
            self.wills.digest(),
            self.taken_wills.digest(),
            self.sessions.digest(),
            self.subscriptions.digest(),
            self.session_drops.digest(),
            self.removed_users.digest(),
            self.groups.digest(),
            self.reactor_cursors.digest(),
            self.operators.digest(),
            self.audit_log.digest(),
            self.publish_audit_log.digest(),
        ]
        .into_iter()
        .fold(voters_digest(&self.voters), Digest::with)
    }

    fn validate(&self) {
        self.owners.validate();
        self.tombstones.validate();
        self.requests.validate();
        self.tokens.validate();
        self.authorities.validate();
        self.events.validate();
        self.wills.validate();
        self.taken_wills.validate();
        self.sessions.validate();
        self.subscriptions.validate();
        self.session_drops.validate();
        self.removed_users.validate();
        self.groups.validate();
        self.reactor_cursors.validate();
        self.operators.validate();
        self.audit_log.validate();
        self.publish_audit_log.validate();
    }

    /// The newest audit entry, in either table, whose ID is at most `id`.
    pub(super) fn audit_entry_up_to(&self, id: u64) -> Option<(u64, &AuditEntry)> {
        let change = self.audit_log.last_up_to(&id);
        let publish = self.publish_audit_log.last_up_to(&id);
        let entries = change.into_iter().chain(publish);
        let entries = entries.map(|(id, entry)| (*id, entry));
        entries.max_by_key(|(id, _)| *id)
    }
}

impl CoreTables {
    pub(super) fn from_rows(rows: CoreRows, view: &ViewTables) -> Self {
        let mut clients_by_owner = BTreeMap::<Origin, BTreeSet<ClientId>>::new();
        let mut clients = Usage::default();
        let mut will_bytes = Usage::default();
        for (client, owner) in rows.owners.iter() {
            clients.add(owner.user(), 1);
            let owned = clients_by_owner.entry(owner.origin()).or_default();
            owned.insert(client.clone());
        }
        let owners = clients_by_owner.keys().copied();
        let ended_owners = owners.filter(|origin| !view.is_up(*origin)).collect();
        for (client, stored) in rows.wills.iter() {
            will_bytes.add(stored.will.user(), stored.size(client) as u64);
        }
        let due_entry =
            |(client, stored): (&ClientId, &StoredWill)| Some((stored.due?, client.clone()));
        for (id, taken) in rows.taken_wills.iter() {
            will_bytes.add(taken.will.user(), taken.size(&id.client) as u64);
        }
        let offer_entry = |(id, taken): (&WillId, &TakenWill)| (taken.next_offer, id.clone());
        Self {
            clients_by_owner,
            ended_owners,
            dropped_refs: Vec::new(),
            clients,
            will_bytes,
            will_offers: rows.taken_wills.iter().map(offer_entry).collect(),
            due_wills: rows.wills.iter().filter_map(due_entry).collect(),
            sessions: SessionIndex::from_rows(&rows, view),
            ended_readers: EndedReaders::default(),
            rows,
        }
    }

    pub(super) fn owner(&self, client: &ClientId) -> Option<&Owner> {
        let owner = self.rows.owners.get(client);
        owner.filter(|owner| !self.has_ended(owner))
    }

    fn has_ended(&self, owner: &Owner) -> bool {
        self.ended_owners.contains(&owner.origin())
    }

    pub(super) fn owner_count(&self) -> usize {
        let ended = self.ended_owners.iter();
        let orphans = ended.map(|origin| self.clients_by_owner[origin].len());
        self.rows.owners.len() - orphans.sum::<usize>()
    }

    pub(super) fn owners_snapshot(&self) -> OwnersSnapshot {
        OwnersSnapshot {
            owners: self.rows.owners.clone(),
            ended: self.ended_owners.clone(),
            count: self.owner_count(),
        }
    }

    pub(super) fn set_owner(&mut self, client: &ClientId, owner: Owner) {
        assert!(
            !self.has_ended(&owner),
            "an ended incarnation became the owner of {client}: {owner:?}"
        );
        assert!(
            owner.is_connected || owner.waiters.is_empty(),
            "nodes wait for the handover of {client}, which is not connected"
        );
        // To save memory, share the allocation of the client ID with its session, if it has one.
        let client = self.intern_client_id(client);
        let origin = owner.origin();
        self.clients.add(owner.user(), 1);
        if let Some(previous) = self.rows.owners.insert(client.clone(), owner) {
            self.remove_from_owner_index(&client, &previous);
        }
        let owned = self.clients_by_owner.entry(origin).or_default();
        owned.insert(client);
    }

    /// Whether storing `cursor` would advance any session. An incarnation without clients has no
    /// followers, and nothing would remove its cursors.
    pub(super) fn needs_reactor_cursor(&self, cursor: &ReactorCursor) -> bool {
        cursor.offsets.len() <= usize::from(MAX_SHARDS)
            && self.clients_by_owner.contains_key(&cursor.origin)
            && self.rows.reactor_cursors.is_behind(cursor)
    }

    /// Removes the client's owner. Its will and session are left unchanged.
    pub(super) fn release(&mut self, client: &ClientId) {
        if let Some(previous) = self.rows.owners.remove(client) {
            self.remove_from_owner_index(client, &previous);
            if !self.clients_by_owner.contains_key(&previous.origin()) {
                self.rows.reactor_cursors.remove_node(previous.origin());
            }
        }
    }

    fn remove_from_owner_index(&mut self, client: &ClientId, owner: &Owner) {
        self.clients.remove(owner.user(), 1);
        let origin = owner.origin();
        if let Some(owned) = self.clients_by_owner.get_mut(&origin) {
            owned.remove(client);
            if owned.is_empty() {
                self.clients_by_owner.remove(&origin);
                self.ended_owners.remove(&origin);
            }
        }
    }

    pub(super) fn will(&self, client: &ClientId) -> Option<&StoredWill> {
        self.rows.wills.get(client)
    }

    pub(super) fn set_will(&mut self, client: &ClientId, stored: StoredWill) {
        self.remove_will(client);
        self.will_bytes
            .add(stored.will.user(), stored.size(client) as u64);
        if let Some(due) = stored.due {
            self.due_wills.insert((due, client.clone()));
        }
        self.rows.wills.insert(client.clone(), stored);
    }

    pub(super) fn remove_will(&mut self, client: &ClientId) -> Option<StoredWill> {
        let stored = self.rows.wills.remove(client)?;
        self.will_bytes
            .remove(stored.will.user(), stored.size(client) as u64);
        if let Some(due) = stored.due {
            self.due_wills.remove(&(due, client.clone()));
        }
        Some(stored)
    }

    /// The will that has been due the longest at `time`, if any.
    pub(super) fn oldest_due_will(&self, time: Timestamp) -> Option<(ClientId, StoredWill)> {
        let (_, client) = self.due_wills.first().filter(|(due, _)| *due <= time)?;
        Some((client.clone(), self.will(client)?.clone()))
    }

    pub(super) fn set_taken_will(&mut self, id: WillId, taken: TakenWill) {
        self.remove_taken_will(&id);
        self.will_bytes
            .add(taken.will.user(), taken.size(&id.client) as u64);
        self.will_offers.insert((taken.next_offer, id.clone()));
        self.rows.taken_wills.insert(id, taken);
    }

    pub(super) fn remove_taken_will(&mut self, id: &WillId) -> Option<TakenWill> {
        let taken = self.rows.taken_wills.remove(id)?;
        self.will_bytes
            .remove(taken.will.user(), taken.size(&id.client) as u64);
        self.will_offers.remove(&(taken.next_offer, id.clone()));
        Some(taken)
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

    /// The taken will whose next offer has been due the longest at `time`, if any.
    pub(super) fn oldest_overdue_will(&self, time: Timestamp) -> Option<(WillId, TakenWill)> {
        let (_, id) = self.will_offers.first().filter(|(due, _)| *due <= time)?;
        Some((id.clone(), self.rows.taken_wills.get(id)?.clone()))
    }

    /// Makes orphans of the clients of `origin`, which has gone down or restarted, and forgets the
    /// references to its reader routes. Visits neither.
    pub(super) fn end_incarnation(&mut self, origin: Origin) {
        if self.clients_by_owner.contains_key(&origin) {
            self.ended_owners.insert(origin);
        } else {
            self.rows.reactor_cursors.remove_node(origin);
        }
        let refs = self.sessions.take_route_refs(origin.node.reader());
        self.dropped_refs.extend(refs);
    }

    pub(super) fn has_orphans(&self) -> bool {
        !self.ended_owners.is_empty()
    }

    /// Must precede a command that takes over or inspects the client's will or session.
    pub(super) fn release_if_orphan(
        &mut self,
        client: &ClientId,
        view: &ViewTables,
        time: Timestamp,
    ) {
        if self.has_orphans()
            && let Some(owner) = self.rows.owners.get(client)
            && self.has_ended(owner)
        {
            self.release_orphan(client, view, time);
        }
    }

    fn release_orphan(&mut self, client: &ClientId, view: &ViewTables, time: Timestamp) {
        self.announce_lost_connection(client, view, time);
        self.abandon(client, time);
    }

    /// Queues the `disconnected` event that a failed owner cannot publish, if the client was connected.
    pub(super) fn announce_lost_connection(
        &mut self,
        client: &ClientId,
        view: &ViewTables,
        time: Timestamp,
    ) {
        if let Some(owner) = self.rows.owners.get(client)
            && owner.is_connected
            && view.routes.has_disconnect_subscribers()
        {
            let (id, will) = node_down_event(client, owner, view, time);
            self.set_taken_will(id, will);
        }
    }

    /// Does one entry's share of the work that `end_incarnation` has left. The order depends only
    /// on the rows, so a core that has restored a snapshot releases the same orphans.
    pub(super) fn sweep(&mut self, view: &ViewTables, time: Timestamp) {
        let mut count = 0;
        let mut bytes = 0;
        while count < MAX_SWEPT_PER_ENTRY
            && bytes < MAX_SWEPT_BYTES_PER_ENTRY
            && let Some(client) = self.first_orphan()
        {
            let session = self.rows.sessions.get(&client);
            bytes += session.map_or(0, |session| session.size(&client));
            bytes += self.will(&client).map_or(0, |stored| stored.size(&client));
            count += 1;
            self.release_orphan(&client, view, time);
        }
        for _ in 0..MAX_SWEPT_PER_ENTRY {
            let Some(refs) = self.dropped_refs.last_mut() else {
                break;
            };
            if refs.pop_first().is_none() {
                self.dropped_refs.pop();
            }
        }
    }

    fn first_orphan(&self) -> Option<ClientId> {
        let origin = self.ended_owners.first()?;
        self.clients_by_owner.get(origin)?.first().cloned()
    }

    /// Releases a client that its owner no longer serves, and starts its will delay and session
    /// expiry at `time`.
    pub(super) fn abandon(&mut self, client: &ClientId, time: Timestamp) {
        self.stop_following(client);
        self.release(client);
        if let Some(stored) = self.will(client).cloned()
            && stored.due.is_none()
        {
            let delay_ms = u64::from(stored.will.delay_s) * 1_000;
            let due = Some(time.plus_millis(delay_ms));
            self.set_will(client, StoredWill { due, ..stored });
        }
        // A session without an expiry time was still connected, so the lost owner never recorded
        // which messages it had sent to the client.
        self.update_session(client, |session| {
            if session.expires.is_none() {
                session.mark_owner_lost(time);
                session.start_expiry(time);
            }
        });
    }

    /// Copies the cursor of the reactor that the session follows, if any, into the session.
    pub(super) fn stop_following(&mut self, client: &ClientId) {
        let session = self.rows.sessions.get(client);
        if let Some(mut session) = session.filter(|session| session.follows.is_some()).cloned() {
            self.rows.reactor_cursors.detach(&mut session);
            self.set_session(client, session);
        }
    }

    /// The node that holds the session's reader routes: its owner, even while the client is
    /// offline, so that disconnecting and reconnecting change no routes.
    pub(super) fn reader_node(&self, client: &ClientId) -> Option<NodeId> {
        self.rows.sessions.get(client)?;
        self.owner(client).map(|owner| owner.node)
    }

    /// The size of the client's subscriptions. Counting stops once the size exceeds `limit`.
    pub(super) fn subscription_bytes(&self, client: &ClientId, limit: usize) -> usize {
        if !self.rows.sessions.contains(client) {
            return 0;
        }
        let mut subscriptions = self.subscriptions_of(client);
        let mut bytes = 0;
        while bytes <= limit
            && let Some(subscription) = subscriptions.next()
        {
            bytes += PersistentSubscription::size(client, &subscription.filter);
        }
        bytes
    }

    pub(super) fn subscription(
        &self,
        client: &ClientId,
        filter: &TopicFilter,
    ) -> Option<PersistentSubscription> {
        let key = (client.clone(), filter.clone());
        self.rows.subscriptions.get(&key).copied()
    }

    pub(super) fn subscriptions_of(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = Subscription> + use<'_> {
        let client = client.clone();
        let from = (client.clone(), TopicFilter::min_value());
        let rows = self.rows.subscriptions.range(from..);
        let rows = rows.take_while(move |((row_client, _), _)| *row_client == client);
        rows.map(|((_, filter), subscription)| subscription.with_filter(filter))
    }

    pub(super) fn logged_filters(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = TopicFilter> + use<'_> {
        let subscriptions = self.subscriptions_of(client);
        let logged = subscriptions.filter(Subscription::is_logged);
        logged.map(|subscription| subscription.filter)
    }

    pub(super) fn set_subscription(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
        subscription: PersistentSubscription,
    ) {
        let key = (self.intern_client_id(client), filter.clone());
        self.sessions.set_reader(&key.0, filter, subscription);
        if self.rows.subscriptions.insert(key, subscription).is_none() {
            let user = self
                .rows
                .sessions
                .get(client)
                .and_then(PersistentSession::user);
            self.sessions.add_subscription(user, client, filter);
        }
    }

    pub(super) fn remove_subscription(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
    ) -> Option<PersistentSubscription> {
        let key = (client.clone(), filter.clone());
        let removed = self.rows.subscriptions.remove(&key)?;
        self.sessions.readers.remove(client, filter);
        let user = self
            .rows
            .sessions
            .get(client)
            .and_then(PersistentSession::user);
        self.sessions.remove_subscription(user, client, filter);
        Some(removed)
    }

    pub(super) fn set_session(&mut self, client: &ClientId, session: PersistentSession) {
        let client = self.intern_client_id(client);
        let previous = self.rows.sessions.get(&client);
        let by_user = &mut self.sessions.by_user;
        by_user.update(&client, previous, Some(&session));
        if let Some(previous) = previous {
            self.sessions.remove_session(&client, previous);
            // A principal that adopts an anonymous session takes on its subscriptions too.
            if previous.user != session.user
                && let bytes @ 1.. = self.subscription_bytes(&client, usize::MAX) as u64
            {
                self.sessions.bytes.remove(previous.user(), bytes);
                self.sessions.bytes.add(session.user(), bytes);
            }
        }
        self.sessions.add_session(&client, &session);
        self.rows.sessions.insert(client, session);
    }

    /// Returns an equal client ID that shares the allocation of the session's key, if there is one.
    fn intern_client_id(&self, client: &ClientId) -> ClientId {
        let stored = self.rows.sessions.stored_key(client);
        stored.unwrap_or(client).clone()
    }

    pub(super) fn update_session(
        &mut self,
        client: &ClientId,
        update: impl FnOnce(&mut PersistentSession),
    ) {
        if let Some(mut session) = self.rows.sessions.get(client).cloned() {
            update(&mut session);
            self.set_session(client, session);
        }
    }

    pub(super) fn remove_session(&mut self, client: &ClientId) {
        if let Some(removed) = self.rows.sessions.remove(client) {
            self.sessions.remove_session(client, &removed);
            self.sessions.by_user.update(client, Some(&removed), None);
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
        self.sessions.add_group(filter, &group);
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
        self.sessions.update_group(filter, previous, &group);
        self.rows.groups.insert(filter.clone(), group);
    }

    pub(super) fn remove_group(&mut self, filter: &TopicFilter) -> Option<LoggedGroup> {
        let removed = self.rows.groups.remove(filter)?;
        self.sessions.remove_group(filter, &removed);
        Some(removed)
    }

    pub(super) fn group_cursor(&self, filter: &TopicFilter, shard: u8) -> Option<GroupCursor> {
        let group = self.rows.groups.get(filter)?;
        Some(GroupCursor {
            since: group.since,
            next: group.cursors.next(shard),
        })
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
        let derived = Self::from_rows(self.rows.clone(), view);
        assert_eq!(self.clients, derived.clients);
        assert_eq!(self.will_bytes, derived.will_bytes);
        assert_eq!(self.due_wills, derived.due_wills);
        assert_eq!(self.will_offers, derived.will_offers);
        assert_eq!(self.sessions, derived.sessions);
        assert_eq!(self.clients_by_owner, derived.clients_by_owner);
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
    let will = Will {
        topic: event.topic(),
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: event.payload(),
            properties: Vec::new(),
            expires: None,
        },
        retain: false,
        delay_s: 0,
        expiry_s: None,
        author: None,
        is_persistent: false,
    };
    let taken = TakenWill {
        will,
        publisher: owner.origin(),
        next_offer: time,
        waiters: Box::default(),
    };
    let id = WillId {
        client: client.clone(),
        kind: WillKind::NodeDownEvent,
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
