//! All sessions as they were at some time, for who has to look at each of them.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::ids::{Epoch, Offset, Revision, SessionId};
use crate::protocol::control::SessionReport;
use crate::session::client_id::ClientId;
use crate::session::{Cursor, PersistentSession, PersistentSubscription, is_logged};
use crate::state::schema::{Sessions, Subscriptions};
use crate::state::table::Table;
use crate::topic::filter::TopicFilter;

/// A session that keeps messages in the log.
#[derive(Debug, PartialEq, Eq)]
pub struct LaggingSession {
    pub client: ClientId,
    /// Of its last claim.
    pub epoch: Epoch,
    pub next: Offset,
    /// What it wants of the log, and since when.
    pub filters: Vec<(TopicFilter, Revision)>,
}

/// A session whose client is away.
#[derive(Debug, PartialEq, Eq)]
pub struct OfflineSession {
    pub client: ClientId,
    /// Of its last claim.
    pub epoch: Epoch,
    pub need: RetentionNeed,
}

/// What a session needs of the message log.
#[derive(Debug, PartialEq, Eq)]
pub struct RetentionNeed {
    /// The first message of each shard that it may need.
    pub next: Vec<Offset>,
    /// What it wants, and since when.
    pub filters: Vec<(TopicFilter, Revision)>,
}

/// A copy that took no time to make.
#[derive(Debug)]
pub struct SessionsSnapshot {
    pub(super) sessions: Table<Sessions>,
    pub(super) subscriptions: Table<Subscriptions>,
}

impl SessionsSnapshot {
    /// Which of them there still are.
    pub fn remaining(&self, ids: &BTreeSet<SessionId>) -> BTreeSet<SessionId> {
        if ids.is_empty() {
            return BTreeSet::new();
        }
        let sessions = self.sessions.iter().map(|(_, session)| session.id);
        sessions.filter(|id| ids.contains(id)).collect()
    }

    /// How far each of them is in each shard of the log.
    pub fn cursors(&self) -> impl Iterator<Item = (SessionId, Cursor)> + '_ {
        let sessions = self.sessions.iter();
        sessions.flat_map(|(_, session)| {
            let positions = session.positions.iter();
            positions.map(|position| (session.id, position))
        })
    }

    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// From that one on or from the first, in order.
    pub fn clients_from(&self, from: Option<ClientId>, most: usize) -> Vec<ClientId> {
        let from = from.unwrap_or_else(ClientId::least);
        let rows = self.sessions.range(from..).take(most);
        rows.map(|(client, _)| client.clone()).collect()
    }

    /// Those with the most messages before them, `held` being those of each shard.
    pub fn neediest(&self, held: &[Range<Offset>], most: usize) -> Vec<ClientId> {
        let readers = self.readers().collect::<BTreeSet<_>>().into_iter();
        let mut needs: Vec<(u64, &ClientId)> = readers
            .map(|client| (self.behind(client, held), client))
            .collect();
        needs.sort_unstable_by(|one, other| other.0.cmp(&one.0).then(one.1.cmp(other.1)));
        let needs = needs.into_iter().take(most);
        needs.map(|(_, client)| client.clone()).collect()
    }

    fn behind(&self, client: &ClientId, held: &[Range<Offset>]) -> u64 {
        let session = self.sessions.get(client);
        let positions = session.into_iter().flat_map(|it| it.positions.iter());
        let behind = positions.map(|position| {
            let held = held.get(usize::from(position.shard));
            held.map_or(0, |held| {
                let next = position.next.max(held.start);
                held.end.get().saturating_sub(next.get())
            })
        });
        behind.sum()
    }

    /// Without saying where its client is.
    pub fn report(
        &self,
        client: &ClientId,
        held: &[Range<Offset>],
        most_filters: usize,
    ) -> Option<SessionReport> {
        let session = self.sessions.get(client)?;
        let subscriptions = self.subscriptions_of(client);
        let (mut count, mut is_reader, mut filters) = (0, false, Vec::new());
        for (filter, kept) in subscriptions {
            count += 1;
            is_reader |= is_logged(filter, kept.terms);
            if filters.len() < most_filters {
                filters.push(filter.clone());
            }
        }
        Some(SessionReport {
            client: client.clone(),
            node: None,
            ends: session.ends,
            behind: if is_reader {
                self.behind(client, held)
            } else {
                0
            },
            waiting: None,
            subscriptions: count,
            filters,
        })
    }

    /// What a session wants of each shard of the log, and from where on. Nothing if it has no
    /// subscriptions for it.
    pub fn need_of(&self, client: &ClientId, shards: usize) -> Option<RetentionNeed> {
        let session = self.sessions.get(client)?;
        let mut next = vec![Offset::default(); shards];
        for position in session.positions.iter() {
            if let Some(next) = next.get_mut(usize::from(position.shard)) {
                *next = position.next;
            }
        }
        let filters: Vec<_> = self.logged_filters(client).collect();
        (!filters.is_empty()).then_some(RetentionNeed { next, filters })
    }

    /// Of so many sessions from that one on, those without a client that have more than `least`
    /// messages before them, wanted or not; and which one comes next. Not those that are in the midst
    /// of taking a message of QoS 2, nor groups.
    pub fn absentees(
        &self,
        from: &ClientId,
        held: &[Range<Offset>],
        (least, most): (u64, usize),
    ) -> (Vec<OfflineSession>, Option<ClientId>) {
        let mut rows = self.sessions.range(from.clone()..);
        let absentees = rows.by_ref().take(most).filter_map(|(client, session)| {
            session.ends?;
            let mut positions = session.positions.iter();
            let is_half_way = positions.any(|position| !position.received.is_empty());
            let is_behind = client.to_group().is_none() && self.behind(client, held) > least;
            if is_half_way || !is_behind {
                return None;
            }
            Some(OfflineSession {
                client: client.clone(),
                epoch: session.epoch,
                need: self.need_of(client, held.len())?,
            })
        });
        let absentees = absentees.collect();
        (absentees, rows.next().map(|(client, _)| client.clone()))
    }

    fn logged_filters<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> impl Iterator<Item = (TopicFilter, Revision)> + 'a {
        let subscriptions = self.subscriptions_of(client);
        let logged = subscriptions.filter(|(filter, kept)| is_logged(filter, kept.terms));
        logged.map(|(filter, kept)| (filter.clone(), kept.since))
    }

    fn subscriptions_of<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> impl Iterator<Item = (&'a TopicFilter, &'a PersistentSubscription)> {
        let from = (client.clone(), TopicFilter::least());
        let rows = self.subscriptions.range(from..);
        let rows = rows.take_while(move |((of, _), _)| of == client);
        rows.map(|((_, filter), kept)| (filter, kept))
    }

    /// The first message of a shard that a session may still need, and whose session that is.
    pub fn slowest(&self, shard: u8) -> Option<(Offset, &ClientId)> {
        let mut slowest: Option<(Offset, &ClientId)> = None;
        for (client, session) in self.sessions.iter() {
            let mut positions = session.positions.iter();
            let known = positions.find(|position| position.shard == shard);
            let next = known.map_or_else(Offset::default, |it| it.next);
            // Few are slower than all before them, so few are asked what they want.
            if slowest.is_none_or(|(least, _)| next < least) && self.is_reader(client) {
                slowest = Some((next, client));
            }
        }
        slowest
    }

    /// Whether it has subscriptions for the log.
    fn is_reader(&self, client: &ClientId) -> bool {
        let mut subscriptions = self.subscriptions_of(client);
        subscriptions.any(|(filter, kept)| is_logged(filter, kept.terms))
    }

    /// The sessions without a client that have the most messages of a shard before them, with what
    /// they want of the log: so many of those that are open, and only if there are at least `far`
    /// before that message.
    pub fn far_behind(
        &self,
        shard: u8,
        end: Offset,
        (far, most): (u64, usize),
        is_open: impl Fn(&ClientId, (Epoch, Offset)) -> bool,
    ) -> Vec<LaggingSession> {
        self.stragglers(shard, most, |client, session, position| {
            let is_free = session.ends.is_some() && position.received.is_empty();
            let is_far = end.get().saturating_sub(position.next.get()) >= far;
            is_free && is_far && is_open(client, (session.epoch, position.next))
        })
    }

    /// So many of those that are not past all messages before that one, the furthest behind first.
    pub fn before(&self, shard: u8, end: Offset, most: usize) -> Vec<LaggingSession> {
        self.stragglers(shard, most, |_, _, position| position.next < end)
    }

    fn stragglers(
        &self,
        shard: u8,
        most: usize,
        is_asked_for: impl Fn(&ClientId, &PersistentSession, &Cursor) -> bool,
    ) -> Vec<LaggingSession> {
        let positions = self.sessions.iter().filter_map(|(client, session)| {
            let mut positions = session.positions.iter();
            let position = positions.find(|it| it.shard == shard)?;
            is_asked_for(client, session, &position).then_some((
                position.next,
                client,
                session.epoch,
            ))
        });
        let mut behind: Vec<(Offset, &ClientId, Epoch)> = positions.collect();
        behind.sort_unstable();
        behind.truncate(most);
        let stragglers = behind
            .into_iter()
            .map(|(next, client, epoch)| LaggingSession {
                client: client.clone(),
                epoch,
                next,
                filters: self.logged_filters(client).collect(),
            });
        stragglers.collect()
    }

    /// Whose subscriptions are for the log, in order.
    fn readers(&self) -> impl Iterator<Item = &ClientId> {
        let subscriptions = self.subscriptions.iter();
        let logged = subscriptions.filter(|((_, filter), kept)| is_logged(filter, kept.terms));
        logged.map(|((client, _), _)| client)
    }
}
