//! Queries that scan all persistent sessions, for the admin API and for retention. They run on a
//! point-in-time copy, so they do not block the state machine.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::ids::{Epoch, Offset, Revision, SessionId, Timestamp};
use crate::session::client_id::ClientId;
use crate::session::report::{SessionReport, SubscriptionSelector};
use crate::session::{Cursor, PersistentSession, PersistentSubscription, Subscription, is_logged};
use crate::state::client_scan::OwnersSnapshot;
use crate::state::schema::{Sessions, Subscriptions};
use crate::table::Table;
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;

/// A session whose cursor holds back the trimming of a message log shard.
#[derive(Debug, PartialEq, Eq)]
pub struct LaggingSession {
    pub client: ClientId,
    /// A version of the session that changes whenever a node takes ownership of the session or
    /// messages that it needs are dropped.
    pub epoch: Epoch,
    /// The session's cursor in the shard.
    pub next: Offset,
    /// The filters served from the log, each with the revision at which it was subscribed.
    pub filters: Vec<(TopicFilter, Revision)>,
}

/// A session whose client is disconnected.
#[derive(Debug, PartialEq, Eq)]
pub struct OfflineSession {
    pub client: ClientId,
    /// See `LaggingSession::epoch`.
    pub epoch: Epoch,
    pub need: RetentionNeed,
}

/// The part of the message log that a session still needs.
#[derive(Debug, PartialEq, Eq)]
pub struct RetentionNeed {
    /// For each shard, the offset of the first message that the session may need.
    pub cursors: Vec<Offset>,
    /// The filters served from the log, each with the revision at which it was subscribed.
    pub filters: Vec<(TopicFilter, Revision)>,
}

/// A point-in-time copy of all persistent sessions, taken in constant time.
#[derive(Clone, Debug)]
pub struct SessionsSnapshot {
    pub(super) sessions: Table<Sessions>,
    pub(super) subscriptions: Table<Subscriptions>,
}

impl SessionsSnapshot {
    /// Returns the IDs in `ids` whose sessions still exist.
    pub fn existing_ids(&self, ids: &BTreeSet<SessionId>) -> BTreeSet<SessionId> {
        if ids.is_empty() {
            return BTreeSet::new();
        }
        let sessions = self.sessions.iter().map(|(_, session)| session.id);
        sessions.filter(|id| ids.contains(id)).collect()
    }

    /// Returns the sessions that were due to expire by `time`, and that a `later` copy lacks.
    pub fn expired(self, later: &Self, time: Timestamp) -> Self {
        let mut sessions = Table::<Sessions>::default();
        for (client, session) in self.sessions.iter() {
            if session.has_expired(time)
                && later.sessions.get(client).map(|later| later.id) != Some(session.id)
            {
                sessions.insert(client.clone(), session.clone());
            }
        }
        Self { sessions, ..self }
    }

    /// The cursor of every session in every shard.
    pub fn cursors(&self) -> impl Iterator<Item = (SessionId, Cursor)> + '_ {
        let sessions = self.sessions.iter();
        sessions.flat_map(|(_, session)| {
            let cursors = session.cursors.iter();
            cursors.map(|cursor| (session.id, cursor))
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
        let readers = self.sessions.iter().filter(|(id, _)| self.reads_log(id));
        let by_lag = readers.map(|(client, session)| (lag(session, shard_ranges), client));
        let mut by_lag: Vec<(u64, &ClientId)> = by_lag.collect();
        by_lag.sort_unstable_by(|left, right| right.0.cmp(&left.0).then(left.1.cmp(right.1)));
        let by_lag = by_lag.into_iter().take(limit);
        by_lag.map(|(_, client)| client.clone()).collect()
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
                lag(session, shard_ranges)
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

    /// The part of the log that the session needs. `None` if the session does not exist or has no
    /// subscriptions served from the log.
    pub fn retention_need(&self, client: &ClientId, shards: usize) -> Option<RetentionNeed> {
        let session = self.sessions.get(client)?;
        let mut cursors = vec![Offset::default(); shards];
        for cursor in session.cursors.iter() {
            if let Some(next) = cursors.get_mut(usize::from(cursor.shard)) {
                *next = cursor.next;
            }
        }
        let filters: Vec<_> = self.logged_filters(client).collect();
        (!filters.is_empty()).then_some(RetentionNeed { cursors, filters })
    }

    /// Scans up to `limit` sessions starting at `from`. Returns the offline ones whose lag exceeds
    /// `lag_threshold`, and the client ID at which to resume (`None` at the end). The caller
    /// enforces the backlog quota on them by advancing their cursors.
    ///
    /// Skips shared subscription groups, and sessions with a QoS 2 delivery in progress, whose
    /// cursors must not be advanced.
    pub fn scan_offline(
        &self,
        from: &ClientId,
        shard_ranges: &[Range<Offset>],
        (lag_threshold, limit): (u64, usize),
    ) -> (Vec<OfflineSession>, Option<ClientId>) {
        let mut rows = self.sessions.range(from.clone()..);
        let offline = rows.by_ref().take(limit).filter_map(|(client, session)| {
            // `expires` is set only while the client is offline.
            session.expires?;
            let mut cursors = session.cursors.iter();
            let has_qos2_in_progress = cursors.any(|cursor| !cursor.received.is_empty());
            let is_lagging =
                client.to_group().is_none() && lag(session, shard_ranges) > lag_threshold;
            if has_qos2_in_progress || !is_lagging {
                return None;
            }
            Some(OfflineSession {
                client: client.clone(),
                epoch: session.epoch,
                need: self.retention_need(client, shard_ranges.len())?,
            })
        });
        let offline = offline.collect();
        (offline, rows.next().map(|(client, _)| client.clone()))
    }

    fn logged_filters<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> impl Iterator<Item = (TopicFilter, Revision)> + 'a {
        let subscriptions = self.subscriptions_of(client);
        let logged =
            subscriptions.filter(|(filter, subscription)| is_logged(filter, subscription.params));
        logged.map(|(filter, subscription)| (filter.clone(), subscription.since))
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

    /// The lowest offset in `shard` that any session may still need, with that session's client ID.
    pub fn slowest(&self, shard: u8) -> Option<(Offset, &ClientId)> {
        let mut slowest: Option<(Offset, &ClientId)> = None;
        for (client, session) in self.sessions.iter() {
            let shard_cursor = session.cursors.get(shard);
            let next = shard_cursor.map_or_else(Offset::default, |cursor| cursor.next);
            // Compare offsets first: that cheap test rules out most sessions before `reads_log`
            // scans their subscriptions.
            if slowest.is_none_or(|(min_offset, _)| next < min_offset) && self.reads_log(client) {
                slowest = Some((next, client));
            }
        }
        slowest
    }

    fn reads_log(&self, client: &ClientId) -> bool {
        let mut subscriptions = self.subscriptions_of(client);
        subscriptions.any(|(filter, subscription)| is_logged(filter, subscription.params))
    }

    /// Returns up to `limit` offline sessions whose cursor in `shard` is at least `min_lag` below
    /// `end`, highest lag first. The caller advances their cursors past non-matching messages.
    ///
    /// Skips sessions with a QoS 2 delivery in progress, whose cursors must not be advanced.
    /// `is_candidate` filters the remaining sessions by client ID, epoch and cursor.
    pub fn lagging_offline(
        &self,
        shard: u8,
        end: Offset,
        (min_lag, limit): (u64, usize),
        is_candidate: impl Fn(&ClientId, (Epoch, Offset)) -> bool,
    ) -> Vec<LaggingSession> {
        self.lagging_sessions(shard, limit, |client, session, cursor| {
            // Offline, and no QoS 2 delivery is in progress.
            let is_idle = session.expires.is_some() && cursor.received.is_empty();
            let is_lagging = end.get().saturating_sub(cursor.next.get()) >= min_lag;
            is_idle && is_lagging && is_candidate(client, (session.epoch, cursor.next))
        })
    }

    /// Returns up to `limit` sessions whose cursor in `shard` is below `end`, highest lag first.
    pub fn with_cursor_below(&self, shard: u8, end: Offset, limit: usize) -> Vec<LaggingSession> {
        self.lagging_sessions(shard, limit, |_, _, cursor| cursor.next < end)
    }

    /// Returns how many offsets of `range` in `shard` are still ahead of a cursor, summed over all
    /// sessions.
    pub fn unread_offsets(&self, shard: u8, range: Range<Offset>) -> u64 {
        let unread = self.sessions.iter().filter_map(|(_, session)| {
            let next = session.cursors.get(shard)?.next.max(range.start);
            Some(range.end.get().saturating_sub(next.get()))
        });
        unread.sum()
    }

    /// Returns up to `limit` sessions that satisfy `predicate`, lowest cursor in `shard` first.
    fn lagging_sessions(
        &self,
        shard: u8,
        limit: usize,
        predicate: impl Fn(&ClientId, &PersistentSession, &Cursor) -> bool,
    ) -> Vec<LaggingSession> {
        let candidates = self.sessions.iter().filter_map(|(client, session)| {
            let cursor = session.cursors.get(shard)?;
            predicate(client, session, &cursor).then_some((cursor.next, client, session.epoch))
        });
        let mut sorted: Vec<(Offset, &ClientId, Epoch)> = candidates.collect();
        sorted.sort_unstable();
        sorted.truncate(limit);
        let lagging = sorted
            .into_iter()
            .map(|(next, client, epoch)| LaggingSession {
                client: client.clone(),
                epoch,
                next,
                filters: self.logged_filters(client).collect(),
            });
        lagging.collect()
    }
}

/// The number of stored messages after the session's cursors, whether or not they match its
/// subscriptions.
fn lag(session: &PersistentSession, shard_ranges: &[Range<Offset>]) -> u64 {
    let shard_lags = session.cursors.iter().filter_map(|cursor| {
        let range = shard_ranges.get(usize::from(cursor.shard))?;
        let next = cursor.next.max(range.start);
        Some(range.end.get().saturating_sub(next.get()))
    });
    shard_lags.sum()
}
