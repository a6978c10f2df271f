//! Queries over the persistent sessions, for the admin API and for retention. They run on a
//! point-in-time copy, so they do not block the state machine.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use crate::ids::{Offset, Revision, SessionId, Timestamp};
use crate::session::client_id::ClientId;
use crate::session::reactor_cursor::ReactorCursors;
use crate::session::report::{SessionReport, SubscriptionSelector};
use crate::session::{Cursor, PersistentSession, PersistentSubscription, Subscription, is_logged};
use crate::state::client_scan::OwnersSnapshot;
use crate::state::readers::Readers;
use crate::state::schema::{Sessions, Subscriptions};
use crate::table::Table;
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;

/// Where one subscription reads a shard of the message log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// The first offset that the session has not consumed.
    pub next: Offset,
    /// The revision at which the subscription was made.
    pub since: Revision,
}

impl ReadPosition {
    /// Whether the session has yet to consume a matching message with this offset and revision.
    pub fn needs(self, offset: Offset, view_revision: Revision) -> bool {
        self.next <= offset && self.since <= view_revision
    }
}

/// A point-in-time copy of all persistent sessions, taken in constant time.
#[derive(Clone, Debug)]
pub struct SessionsSnapshot {
    pub(super) sessions: Table<Sessions>,
    pub(super) subscriptions: Table<Subscriptions>,
    pub(super) reactor_cursors: Table<ReactorCursors>,
    pub(super) readers: Readers,
}

impl SessionsSnapshot {
    pub fn ids(&self) -> impl Iterator<Item = SessionId> + Send {
        self.sessions.iter().map(|(_, session)| session.id)
    }

    /// The sessions that were due to expire by `time`, and that a `later` copy lacks. The work is
    /// proportional to the difference between the copies.
    pub fn expired(&self, later: &Self, time: Timestamp) -> Vec<ClientId> {
        let changed = self.sessions.changed_in(&later.sessions);
        let expired = changed.filter(|(_, old, new)| {
            old.has_expired(time) && new.is_none_or(|new| new.id != old.id)
        });
        expired.map(|(client, ..)| client.clone()).collect()
    }

    /// The position of every session in every shard.
    pub fn cursors(&self) -> impl Iterator<Item = (SessionId, Cursor)> + '_ {
        self.sessions.iter().flat_map(move |(_, session)| {
            session.cursors.iter().map(move |cursor| {
                let next = self.reactor_cursors.position(session, cursor.shard);
                (session.id, Cursor { next, ..cursor })
            })
        })
    }

    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns up to `limit` client IDs in order, starting at `from`, whose ID or user name
    /// contains `search`. Also returns the total number of such sessions.
    pub fn search(&self, search: &str, from: ClientId, limit: usize) -> (Vec<ClientId>, usize) {
        let contains = |text: &str| contains_ignore_case(text, search);
        let is_selected = |(client, session): &(&ClientId, &PersistentSession)| {
            contains(client.as_str()) || session.user().is_some_and(contains)
        };
        let page = self.sessions.range(from..).filter(is_selected).take(limit);
        let total = match search {
            "" => self.sessions.len(),
            _ => self.sessions.iter().filter(is_selected).count(),
        };
        (page.map(|(client, _)| client.clone()).collect(), total)
    }

    /// Returns up to `limit` selected subscriptions of the sessions that no node holds, and their
    /// total number.
    pub fn unowned_subscribers(
        &self,
        owners: &OwnersSnapshot,
        selector: &SubscriptionSelector,
        limit: usize,
    ) -> (Vec<(ClientId, Subscription)>, usize) {
        let mut selected = self.subscriptions.iter().filter(|((client, filter), _)| {
            selector.selects(filter) && !owners.is_owned(client) && client.to_group().is_none()
        });
        let page = selected.by_ref().take(limit);
        let page = page.map(|((client, filter), row)| (client.clone(), row.with_filter(filter)));
        let page: Vec<_> = page.collect();
        let total = page.len() + selected.count();
        (page, total)
    }

    /// Returns up to `limit` sessions, highest lag first. `shard_ranges` holds the offsets that
    /// each shard stores.
    pub fn most_lagging(&self, shard_ranges: &[Range<Offset>], limit: usize) -> Vec<ClientId> {
        // The top of the heap is the selected session with the lowest lag.
        let mut selected = BinaryHeap::new();
        for (client, session) in self.sessions.iter() {
            let key = (Reverse(self.lag(session, shard_ranges)), client);
            let is_full = selected.len() >= limit;
            if (!is_full || Some(&key) < selected.peek()) && self.reads_log(client) {
                selected.push(key);
                if is_full {
                    selected.pop();
                }
            }
        }
        let selected = selected.into_sorted_vec().into_iter();
        selected.map(|(_, client)| client.clone()).collect()
    }

    /// Describes a session, listing at most `max_filters` of its filters. The caller fills in the
    /// owning node and the backlog (the unconsumed messages that match the filters).
    pub fn report(
        &self,
        client: &ClientId,
        shard_ranges: &[Range<Offset>],
        max_filters: usize,
    ) -> Option<SessionReport> {
        let session = self.sessions.get(client)?;
        let subscriptions = self.subscriptions_of(client);
        let (mut count, mut reads_log, mut filters) = (0, false, Vec::new());
        for (filter, subscription) in subscriptions {
            count += 1;
            reads_log |= is_logged(filter, subscription.params);
            if filters.len() < max_filters {
                filters.push(subscription.with_filter(filter));
            }
        }
        Some(SessionReport {
            client: client.clone(),
            node: None,
            expires: session.expires,
            lag: if reads_log {
                self.lag(session, shard_ranges)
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

    fn subscriptions_of<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> impl Iterator<Item = (&'a TopicFilter, &'a PersistentSubscription)> {
        let from = (client.clone(), TopicFilter::min_value());
        let rows = self.subscriptions.range(from..);
        let rows = rows.take_while(move |((row_client, _), _)| row_client == client);
        rows.map(|((_, filter), subscription)| (filter, subscription))
    }

    /// The filters that match `topic` and that some session reads from the log.
    pub fn matching_filters(&self, topic: &str) -> Vec<&TopicFilter> {
        self.readers.matching(topic)
    }

    /// The sessions that read `filter` from the log, with their positions in `shard`.
    pub fn readers<'a>(
        &'a self,
        filter: &TopicFilter,
        shard: u8,
    ) -> impl Iterator<Item = (&'a ClientId, ReadPosition)> + Send + use<'a> {
        (self.readers.subscribers(filter)).filter_map(move |(client, &since)| {
            let next = self
                .reactor_cursors
                .position(self.sessions.get(client)?, shard);
            Some((client, ReadPosition { next, since }))
        })
    }

    /// The filters that a session reads from the log, with its positions in `shard`.
    pub fn positions<'a>(
        &'a self,
        client: &'a ClientId,
        shard: u8,
    ) -> impl Iterator<Item = (&'a TopicFilter, ReadPosition)> {
        let session = self.sessions.get(client);
        let next = session.map(|session| self.reactor_cursors.position(session, shard));
        self.subscriptions_of(client)
            .filter_map(move |(filter, row)| {
                let position = ReadPosition {
                    next: next?,
                    since: row.since,
                };
                is_logged(filter, row.params).then_some((filter, position))
            })
    }

    /// Whether the session belongs to a client that is not connected.
    pub fn is_offline(&self, client: &ClientId) -> bool {
        let session = self.sessions.get(client);
        session.is_some_and(|session| session.expires.is_some()) && client.to_group().is_none()
    }

    fn reads_log(&self, client: &ClientId) -> bool {
        let mut subscriptions = self.subscriptions_of(client);
        subscriptions.any(|(filter, subscription)| is_logged(filter, subscription.params))
    }

    /// The number of offsets in `shard_ranges` after the session's position, whether or not their
    /// messages match its subscriptions.
    fn lag(&self, session: &PersistentSession, shard_ranges: &[Range<Offset>]) -> u64 {
        let lags = (0..=u8::MAX).zip(shard_ranges).map(|(shard, range)| {
            let next = self.reactor_cursors.position(session, shard);
            range.end.get().saturating_sub(next.max(range.start).get())
        });
        lags.sum()
    }
}
