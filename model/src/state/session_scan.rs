//! Queries over the persistent sessions and logged groups, for the admin API and for retention.
//! They run on a point-in-time copy, so they do not block the state machine.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter;
use std::ops::Range;

use imbl::OrdSet;

use crate::access::UserName;
use crate::ids::{Digest, Offset, Revision, SessionId};
use crate::packed::encoding::well_formed;
use crate::session::client_id::ClientId;
use crate::session::hold::{self, Hold, Withholding};
use crate::session::reactor_cursor::ReactorCursors;
use crate::session::reader_id::ReaderId;
use crate::session::report::{SessionReport, SubscriptionSelector};
use crate::session::{Cursor, PersistentSession, Subscription, is_logged, is_logged_for_group};
use crate::state::client_scan::{self, OwnersSnapshot};
use crate::state::clients::rows::{self, ClientSummary, SessionFields};
use crate::state::clients::table::ClientTable;
use crate::state::ended_readers::{EndedReader, EndedReaders};
use crate::state::schema::Groups;
use crate::table::Table;
use crate::tenant::{self, TenantId};
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;

/// How many clients `most_lagging` examines.
const MAX_RANKED_CLIENTS: usize = 250_000;

/// Where one subscription reads a shard of the message log. If messages are withheld from it, it
/// has a second, *held* position, which ends before the first begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// The first offset that the session or group has not consumed.
    pub next: Offset,
    /// `Offset::MAX`, unless the position is held.
    pub end: Offset,
    /// The revision at which the subscription was made. Zero if the position is held.
    pub since: Revision,
}

impl ReadPosition {
    pub const fn new(next: Offset, since: Revision) -> Self {
        Self {
            next,
            end: Offset::MAX,
            since,
        }
    }

    pub fn is_held(self) -> bool {
        self.end != Offset::MAX
    }

    /// This position of a subscription to `filter`, and its held one, if any. That spans all holds
    /// in the shard, so that it is the same for each subscription of the session.
    pub(super) fn with_held(
        self,
        holds: &[Hold],
        shard: u8,
        filter: &TopicFilter,
    ) -> impl Iterator<Item = Self> + use<> {
        let in_shard = || holds.iter().filter(|hold| hold.shard == shard);
        let is_affected = in_shard()
            .any(|hold| self.since <= hold.revision && hold.topics.intersects(filter.as_str()));
        let end = in_shard().map(|hold| hold.end).max();
        let held = end.filter(|_| is_affected).map(|end| Self {
            next: hold::first_owed(holds, shard, self.next),
            end: end.min(self.next),
            since: Revision::default(),
        });
        iter::once(self).chain(held)
    }

    /// Whether the reader has yet to consume a matching message with this offset and revision.
    pub fn needs(self, offset: Offset, view_revision: Revision) -> bool {
        (self.next..self.end).contains(&offset) && self.since <= view_revision
    }
}

/// A point-in-time copy of all persistent sessions and logged groups, taken in constant time.
#[derive(Clone, Debug)]
pub struct SessionsSnapshot {
    pub(super) clients: ClientTable,
    pub(super) session_count: usize,
    pub(super) reactor_cursors: Table<ReactorCursors>,
    pub(super) groups: Table<Groups>,
    pub(super) group_readers: OrdSet<(TopicFilter, TopicFilter)>,
    pub(super) digest: Digest,
    pub(super) ended_readers: EndedReaders,
    pub(super) last_tenant: TenantId,
}

impl SessionsSnapshot {
    /// The highest ID that a tenant has had.
    pub const fn last_tenant(&self) -> TenantId {
        self.last_tenant
    }

    /// The sessions whose client ID has the prefix of a tenant that has yet to be created. Only
    /// release 0.3 has accepted such IDs, so no client can resume them.
    pub fn clients_of_future_tenants(&self) -> Vec<ClientId> {
        let clients = self.clients.select("", |client| {
            let is_selected =
                client.session.is_some() && TenantId::of(client.id) > self.last_tenant;
            is_selected.then(|| well_formed(rows::decode_id(client.id)))
        });
        clients.collect()
    }

    pub fn ids(&self) -> impl Iterator<Item = SessionId> + Send {
        self.clients.select("", |client| client.session)
    }

    /// The sessions and groups of all tenants.
    pub fn reader_ids(&self) -> Vec<ReaderId> {
        let sessions = self.clients.select("", |client| {
            let session = client.session;
            session.map(|_| ReaderId::Session(well_formed(rows::decode_id(client.id))))
        });
        let groups = self.groups.iter();
        let groups = groups.map(|(filter, _)| ReaderId::Group(filter.clone()));
        sessions.chain(groups).collect()
    }

    fn session(&self, client: &ClientId) -> Option<PersistentSession> {
        self.clients.get(client).session
    }

    /// The number of the principal's sessions. The work is proportional to it.
    pub fn count_of(&self, user: &UserName) -> usize {
        self.clients_of(user).count()
    }

    /// The client IDs of the principal's sessions.
    pub fn clients_of(&self, user: &UserName) -> impl Iterator<Item = ClientId> + use<'_> {
        self.clients.sessions_of(user)
    }

    /// The client IDs of the sessions of the tenant's users whose plain names start with `prefix`.
    /// Visits no other session.
    pub fn clients_by_user_prefix(
        &self,
        tenant: TenantId,
        prefix: &str,
    ) -> impl Iterator<Item = ClientId> + use<'_> {
        let stored = tenant.qualify(prefix).into_owned();
        let ranges = tenant.ranges().into_iter();
        ranges.flat_map(move |range| self.clients.sessions_by_user_prefix(range, stored.clone()))
    }

    /// The logged groups of which the session is a persistent member.
    pub fn groups_of(&self, client: &ClientId) -> Vec<TopicFilter> {
        let subscriptions = self.clients.subscriptions(client);
        let shared = subscriptions.filter(|(filter, row)| is_logged_for_group(filter, row.params));
        shared.map(|(filter, _)| filter).collect()
    }

    /// The sessions and groups that were deleted after `revision`, and may have left a backlog.
    pub fn ended_after(&self, revision: Revision) -> impl Iterator<Item = &EndedReader> {
        self.ended_readers.after(revision)
    }

    /// Differs between two copies unless they have the same subscriptions and positions.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The principal to which the backlog of a session or group is charged.
    pub fn user_of(&self, reader: &ReaderId) -> Option<UserName> {
        match reader {
            ReaderId::Session(client) => self.session(client)?.user,
            ReaderId::Group(filter) => self.groups.get(filter)?.user.clone(),
        }
    }

    pub fn withholding_of(&self, client: &ClientId) -> Option<Withholding> {
        let PersistentSession { holds, login, .. } = self.session(client)?;
        Some(Withholding { holds, login })
    }

    /// The position of every session in every shard.
    pub fn cursors(&self) -> impl Iterator<Item = (SessionId, Cursor)> + '_ {
        let sessions = self.clients.iter().filter_map(|client| client.session);
        sessions.flat_map(|session| {
            let cursors = session.cursors.iter().map(|cursor| {
                let next = self.reactor_cursors.position(&session, cursor.shard);
                (session.id, Cursor { next, ..cursor })
            });
            Vec::from_iter(cursors)
        })
    }

    /// The position of every group in every shard, with the revision at which it was created.
    pub fn group_cursors(&self) -> impl Iterator<Item = (&TopicFilter, Revision, Cursor)> {
        self.groups.iter().flat_map(|(filter, group)| {
            let cursors = group.cursors.iter();
            cursors.map(move |cursor| (filter, group.since, cursor))
        })
    }

    /// The number of sessions and groups.
    pub fn count(&self) -> usize {
        self.session_count + self.groups.len()
    }

    /// The number of a tenant's sessions and groups.
    pub fn count_in(&self, tenant: TenantId) -> usize {
        self.session_count_in(tenant) + self.groups_in(tenant).count()
    }

    fn session_count_in(&self, tenant: TenantId) -> usize {
        let count = |client: ClientSummary<'_>| Some(usize::from(client.session.is_some()));
        let counts = |range| self.clients.select_in(range, "", count);
        tenant.part_of(self.session_count, counts)
    }

    /// The groups of a tenant, in the order of their patterns.
    fn groups_in(&self, tenant: TenantId) -> impl Iterator<Item = &TopicFilter> {
        tenant.ranges().into_iter().flat_map(|range| {
            // Only the empty start is not a valid filter.
            let start = TopicFilter::stored(range.start.as_str());
            let start = start.unwrap_or_else(|_| TopicFilter::min_value());
            let rows = self
                .group_readers
                .range((start, TopicFilter::min_value())..);
            let rows = rows.take_while(move |(pattern, _)| range.extends_to(pattern.as_str()));
            rows.map(|(_, group)| group)
        })
    }

    /// Returns up to `limit` of a tenant's sessions and groups in the order of their plain names,
    /// starting at the plain name `from`, whose name or user name contains `search`. Also returns
    /// their total number.
    pub fn search(
        &self,
        tenant: TenantId,
        search: &str,
        from: &str,
        limit: usize,
    ) -> (Vec<ReaderId>, usize) {
        let contains = |stored: &[u8]| contains_ignore_case(tenant::plain_bytes(stored), search);
        let select = |client: ClientSummary<'_>| {
            let session = client.session?;
            (contains(client.id) || client.session_user.is_some_and(contains)).then_some(session)
        };
        let known_total = search.is_empty().then(|| self.session_count_in(tenant));
        let start = tenant.qualify(from);
        let (sessions, mut total) =
            client_scan::page(&self.clients, tenant, &start, limit, known_total, select);
        let sessions = sessions.into_iter();
        let mut page = Vec::from_iter(sessions.map(|(client, _)| ReaderId::Session(client)));
        for group in self.groups_in(tenant) {
            let name = group.plain();
            if contains_ignore_case(name.as_bytes(), search) {
                total += 1;
                if *name >= *from {
                    page.push(ReaderId::Group(group.clone()));
                }
            }
        }
        // The sort is stable, so a session precedes a group of the same name.
        page.sort_by_cached_key(|reader| reader.plain_name().into_owned());
        page.truncate(limit);
        (page, total)
    }

    /// Returns up to `limit` selected subscriptions of the tenant's sessions that no node holds,
    /// and their total number.
    pub fn unowned_subscribers(
        &self,
        owners: &OwnersSnapshot,
        tenant: TenantId,
        selector: &SubscriptionSelector,
        limit: usize,
    ) -> (Vec<(ClientId, Subscription)>, usize) {
        let select = |client: ClientSummary<'_>| {
            let is_unowned = owners.live_owner(client).is_none();
            is_unowned.then(|| well_formed(rows::decode_id(client.id)))
        };
        let ranges = tenant.ranges().into_iter();
        let unowned = ranges.flat_map(|range| self.clients.select_in(range, "", select));
        let mut selected = unowned.flat_map(|client| {
            let subscriptions = self.clients.subscriptions(&client);
            let selected = subscriptions.filter(|(filter, _)| selector.selects(filter));
            selected.map(move |(filter, row)| (client.clone(), row.with_filter(filter)))
        });
        let page: Vec<_> = selected.by_ref().take(limit).collect();
        let total = page.len() + selected.count();
        (page, total)
    }

    /// Returns up to `limit` of a tenant's sessions and groups that read the log, highest lag first.
    /// `shard_ranges` holds the offsets that each shard stores. In a large fleet, only the first
    /// clients are ranked: the result merely fills a list that a survey of the shards leaves short.
    pub fn most_lagging(
        &self,
        tenant: TenantId,
        shard_ranges: &[Range<Offset>],
        limit: usize,
    ) -> Vec<ReaderId> {
        let clients = tenant.ranges().into_iter().flat_map(|range| {
            let clients = self.clients.starting_at(&range.start);
            clients.take_while(move |client| range.extends_to(client.id.as_str()))
        });
        let sessions = clients.take(MAX_RANKED_CLIENTS).filter_map(|client| {
            let lag = self.session_lag(&client.session?, shard_ranges);
            Some((Reverse(lag), ReaderId::Session(client.id)))
        });
        let groups = self.groups_in(tenant).filter_map(|filter| {
            let group = self.groups.get(filter)?;
            let lag = lag(shard_ranges, |shard| group.cursors.next(shard));
            Some((Reverse(lag), ReaderId::Group(filter.clone())))
        });
        // The top of the heap is the selected reader with the lowest lag.
        let mut selected = BinaryHeap::new();
        for key in sessions.chain(groups) {
            let is_full = selected.len() >= limit;
            if (!is_full || Some(&key) < selected.peek()) && self.reads_log(&key.1) {
                selected.push(key);
                if is_full {
                    selected.pop();
                }
            }
        }
        let selected = selected.into_sorted_vec().into_iter();
        selected.map(|(_, reader)| reader).collect()
    }

    /// Describes a session or group, listing at most `max_filters` of its filters. The caller fills
    /// in the owning node and the backlog (the unconsumed messages that match the filters).
    pub fn report(
        &self,
        reader: &ReaderId,
        shard_ranges: &[Range<Offset>],
        max_filters: usize,
    ) -> Option<SessionReport> {
        match reader {
            ReaderId::Session(client) => self.report_session(client, shard_ranges, max_filters),
            ReaderId::Group(filter) => self.report_group(filter, shard_ranges, max_filters),
        }
    }

    fn report_session(
        &self,
        client: &ClientId,
        shard_ranges: &[Range<Offset>],
        max_filters: usize,
    ) -> Option<SessionReport> {
        let session = self.session(client)?;
        let mut count = 0;
        let mut reads_log = false;
        let mut filters = Vec::new();
        for (filter, subscription) in self.clients.subscriptions(client) {
            count += 1;
            reads_log |= is_logged(&filter, subscription.params);
            if filters.len() < max_filters {
                filters.push(subscription.with_filter(filter));
            }
        }
        Some(SessionReport {
            reader: ReaderId::Session(client.clone()),
            node: None,
            expires: session.expires,
            lag: if reads_log {
                self.session_lag(&session, shard_ranges)
            } else {
                0
            },
            backlog: None,
            subscriptions: count,
            filters,
            user: session.user.clone(),
            node_down_at: session.was_owner_lost().then_some(session.sent_until),
        })
    }

    fn report_group(
        &self,
        filter: &TopicFilter,
        shard_ranges: &[Range<Offset>],
        max_filters: usize,
    ) -> Option<SessionReport> {
        let group = self.groups.get(filter)?;
        let mut filters = vec![group.subscription(filter)];
        filters.truncate(max_filters);
        Some(SessionReport {
            reader: ReaderId::Group(filter.clone()),
            node: None,
            expires: Some(group.expires),
            lag: lag(shard_ranges, |shard| group.cursors.next(shard)),
            backlog: None,
            subscriptions: 1,
            filters,
            user: group.user.clone(),
            node_down_at: None,
        })
    }

    /// The furthest offset in `shard` that any session or group has reached.
    pub fn highest_cursor(&self, shard: u8) -> Offset {
        let sessions = self.clients.iter().filter_map(|client| client.session);
        let positions = sessions.map(|session| self.reactor_cursors.position(&session, shard));
        let groups = self.groups.iter();
        let group_positions = groups.map(|(_, group)| group.cursors.next(shard));
        positions.chain(group_positions).max().unwrap_or_default()
    }

    /// The groups and sessions that read `filter` from the log, with their positions in `shard`.
    pub fn readers<'a>(
        &'a self,
        filter: &TopicFilter,
        shard: u8,
    ) -> impl Iterator<Item = (ReaderId, ReadPosition)> + Send + use<'a> {
        let plain = filter.clone();
        let groups = self
            .group_readers
            .range((plain.clone(), TopicFilter::min_value())..);
        let groups = groups.take_while(move |(read, _)| *read == plain);
        let groups = groups.filter_map(move |(_, shared)| {
            let group = self.groups.get(shared)?;
            let position = ReadPosition::new(group.cursors.next(shard), group.since);
            Some((ReaderId::Group(shared.clone()), position))
        });
        let sessions = self.clients.readers(filter);
        let filter = filter.clone();
        let sessions = sessions.filter_map(move |(client, since)| {
            // Retention comes here for each of the session's filters.
            let stored = self.clients.get_part(&client, SessionFields::Positions);
            let session = stored.session?;
            let next = self.reactor_cursors.position(&session, shard);
            let positions =
                ReadPosition::new(next, since).with_held(&session.holds, shard, &filter);
            Some(positions.map(move |position| (ReaderId::Session(client.clone()), position)))
        });
        groups.chain(sessions.flatten())
    }

    /// The filters that a session or group reads from the log, with its positions in `shard`.
    pub fn positions<'a>(
        &'a self,
        reader: &'a ReaderId,
        shard: u8,
    ) -> Box<dyn Iterator<Item = (TopicFilter, ReadPosition)> + Send + 'a> {
        match reader {
            ReaderId::Session(client) => {
                let stored = self.clients.get_part(client, SessionFields::Positions);
                let Some(session) = stored.session else {
                    return Box::new(iter::empty());
                };
                let next = self.reactor_cursors.position(&session, shard);
                let logged = self.clients.logged_filters(client);
                Box::new(logged.flat_map(move |(filter, since)| {
                    let positions =
                        ReadPosition::new(next, since).with_held(&session.holds, shard, &filter);
                    positions.map(move |position| (filter.clone(), position))
                }))
            }
            ReaderId::Group(filter) => {
                let Some(group) = self.groups.get(filter) else {
                    return Box::new(iter::empty());
                };
                let position = ReadPosition::new(group.cursors.next(shard), group.since);
                Box::new(iter::once((filter.unshared(), position)))
            }
        }
    }

    /// Whether the reader is the session of a client that is not connected.
    pub fn is_offline(&self, reader: &ReaderId) -> bool {
        let ReaderId::Session(client) = reader else {
            return false;
        };
        let session = self.session(client);
        session.is_some_and(|session| session.expires.is_some())
    }

    fn reads_log(&self, reader: &ReaderId) -> bool {
        let ReaderId::Session(client) = reader else {
            return true;
        };
        self.clients.logged_filters(client).next().is_some()
    }

    fn session_lag(&self, session: &PersistentSession, shard_ranges: &[Range<Offset>]) -> u64 {
        lag(shard_ranges, |shard| {
            let cursor = self.reactor_cursors.position(session, shard);
            hold::first_owed(&session.holds, shard, cursor)
        })
    }
}

/// The number of offsets in `shard_ranges` after a reader's `position` in each shard, whether or
/// not their messages match its filters.
fn lag(shard_ranges: &[Range<Offset>], position: impl Fn(u8) -> Offset) -> u64 {
    let lags = (0..=u8::MAX).zip(shard_ranges).map(|(shard, range)| {
        let next = position(shard).max(range.start);
        range.end.get().saturating_sub(next.get())
    });
    lags.sum()
}
