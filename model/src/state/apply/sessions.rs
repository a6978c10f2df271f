//! Sessions that the cluster keeps.

use crate::cluster::rules;
use crate::ids::{Epoch, Incarnation, NodeId, Offset, Origin, Revision, SessionId, Timestamp};
use crate::limits::{MAX_ROUTE_BYTES, MAX_SESSION_BYTES};
use crate::mutant::Mutant;
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::{
    Awaited, Cursor, LEAVE_MS, PersistentSession, PersistentSubscription, SessionCheckpoint,
    SessionGrant, SessionRequest, Subscription, SubscriptionRequest, is_for_group, is_logged,
};
use crate::state::ClusterState;
use crate::state::apply::execute::{Decision, Execution, too_large};
use crate::state::change::Change;
use crate::state::core_tables::CoreTables;
use crate::state::notice::Notice;
use crate::state::reply::{CommandLimit, Rejection, Reply};
use crate::state::session_scan::SessionsSnapshot;
use crate::topic::filter::TopicFilter;

/// How long the node that serves a session has to end it by itself.
const ENDED_LATE_MS: u64 = 10_000;
/// How many sessions and subscriptions one entry ends, but for the last session.
const MOST_ENDED: usize = 10_000;
/// The same limit in bytes of client IDs and subscriptions.
const MAX_ENDED_BYTES: usize = 4 * 1024 * 1024;

impl Execution<'_> {
    pub(in crate::state) fn claim_session(
        &mut self,
        client: &ClientId,
        wish: &SessionRequest,
    ) -> Decision {
        let kept = self.core.rows.sessions.get(client);
        let kept = kept.filter(|kept| !kept.is_over(self.time)).cloned();
        let is_of_another = kept
            .as_ref()
            .is_some_and(|kept| kept.user.as_deref() != wish.user.as_deref());
        if is_of_another || client.to_group().is_some() {
            return Err(Rejection::OtherUser);
        }
        let known = kept.as_ref().map(|kept| kept.epoch);
        let is_known = wish.is_known && known.is_some() && known == wish.expected;
        // One without an expiry ends with its connection.
        let kept = kept.filter(|kept| !wish.is_clean && (is_known || kept.expiry_s > 0));
        let before = kept.as_ref().map(|kept| kept.epoch);
        let resumes_in_place =
            kept.is_some() && is_known && self.core.reader(client) == Some(self.origin.node);
        self.check_claim(client, wish.expected, wish.will.as_ref(), !resumes_in_place)?;
        let subscriptions = match kept.is_some() && !is_known {
            true => self.core.subscriptions_of(client).collect(),
            false => Vec::new(),
        };
        if let Some(kept) = &kept
            && !wish.is_urgent
            && self.has_to_wait(client, kept)
        {
            return Ok(Reply::Awaited);
        }
        let weight = PersistentSession::ROW_BYTES + client.as_str().len() + wish.bytes();
        if kept.is_none() && !self.core.sessions.has_room_for(weight) {
            return Err(too_large(CommandLimit::Sessions, MAX_SESSION_BYTES));
        }
        if kept.is_none() {
            self.end_session(client);
        }
        if kept.is_none() && wish.expiry_s == 0 && !wish.is_known {
            // It would have gone on with one, and leaves none behind.
            return Ok(self.take_anew(client, wish.will.as_ref()));
        }
        for subscription in subscriptions.iter().filter(|it| !it.is_logged()) {
            // What is not logged comes as soon as the client is in. If there is no room, the node
            // finds out when it asks for it.
            let _ = self.add_route(&subscription.filter);
        }
        let reader = self.core.reader(client);
        let (epoch, will) = self.take_client(client, wish.will.as_ref());
        let was_connected = kept.as_ref().is_some_and(|kept| kept.ends.is_none());
        let is_lost = was_connected && reader.is_some_and(|reader| reader != self.origin.node);
        let mut session = kept.unwrap_or_else(|| {
            *self.sessions_begun += 1;
            PersistentSession {
                id: SessionId::begun(self.revision, *self.sessions_begun),
                epoch,
                user: wish.user.as_deref().map(Box::from),
                expiry_s: 0,
                ends: None,
                positions: CompactCursors::of(&wish.positions),
                seen: self.time,
                taken: Box::default(),
                awaited: None,
            }
        });
        if is_lost {
            session.lose_sight(self.time);
        }
        (session.epoch, session.expiry_s, session.ends) = (epoch, wish.expiry_s, None);
        session.awaited = None;
        let entrance = SessionGrant {
            epoch,
            session: session.id,
            before,
            progress: session.progress(),
            seen: session.seen,
            subscriptions,
            will,
        };
        self.core.set_session(client, session);
        if reader != Some(self.origin.node) {
            if let Some(reader) = reader {
                self.end_reading_for(client, reader);
            }
            self.begin_reading_for(client, self.origin.node);
        }
        Ok(Reply::Entered(entrance))
    }

    /// Whether another node has to leave the session first. It is told to, and has a while for it,
    /// whoever asks meanwhile.
    fn has_to_wait(&mut self, client: &ClientId, kept: &PersistentSession) -> bool {
        let owner = self.core.owner(client).copied();
        let owner = owner.filter(|owner| owner.node != self.origin.node);
        let Some(owner) = owner.filter(|_| kept.ends.is_none()) else {
            return false;
        };
        let (by, now) = (self.origin.node, self.time);
        let since = kept.awaited.as_ref().map_or(now, |awaited| awaited.since);
        if since.plus_millis(LEAVE_MS) <= now {
            return false;
        }
        let awaited = Some(Box::new(Awaited { by, since }));
        self.core
            .change_session(client, |session| session.awaited = awaited);
        let (client, epoch) = (client.clone(), owner.epoch);
        let notice = Notice::Wanted { client, epoch };
        self.notices.push((owner.node, notice));
        true
    }

    fn begin_reading_for(&mut self, client: &ClientId, node: NodeId) {
        let logged: Vec<TopicFilter> = self.core.logged_filters(client).collect();
        for filter in logged {
            self.hold(node.reader(), &filter);
        }
    }

    fn end_reading_for(&mut self, client: &ClientId, node: NodeId) {
        let logged: Vec<TopicFilter> = self.core.logged_filters(client).collect();
        for filter in logged {
            self.let_go(node.reader(), &filter);
        }
    }

    pub(in crate::state) fn hold(&mut self, holder: NodeId, filter: &TopicFilter) {
        let is_held = self.view.has_route(holder, filter);
        if self.core.sessions.hold(holder, filter, is_held) {
            let origin = Origin {
                node: holder,
                incarnation: Incarnation::default(),
            };
            let filter = filter.clone();
            self.emit(Change::RouteAdded { origin, filter });
        }
    }

    pub(in crate::state) fn let_go(&mut self, holder: NodeId, filter: &TopicFilter) {
        let is_held = self.view.has_route(holder, filter);
        if self.core.sessions.let_go(holder, filter, is_held) {
            let (node, filter) = (holder, filter.clone());
            self.emit(Change::RouteRemoved { node, filter });
        }
    }

    /// Only who serves the client under that epoch speaks for its session.
    fn check_served(&self, client: &ClientId, epoch: Epoch) -> Result<(), Rejection> {
        let owner = self.core.owner(client);
        let is_fenced = rules::is_fenced(owner, self.origin, epoch);
        if is_fenced && !self.planted.is(Mutant::FormerOwnersSpeak) {
            let current = owner.map(|owner| owner.epoch);
            return Err(Rejection::ClaimLost { current });
        }
        match self.core.rows.sessions.contains(client) {
            true => Ok(()),
            false => Err(Rejection::NoSuchClient),
        }
    }

    pub(in crate::state) fn subscribe(
        &mut self,
        client: &ClientId,
        wish: &SubscriptionRequest,
    ) -> Decision {
        self.check_served(client, wish.epoch)?;
        let Subscription { filter, terms, .. } = &wish.subscription;
        let before = self.core.subscription(client, filter);
        let was_logged = before.is_some_and(|before| is_logged(filter, before.terms));
        let is_logged = is_logged(filter, *terms);
        let weight = PersistentSubscription::weight(client, filter);
        if before.is_none() && !self.core.sessions.has_room_for(weight) {
            return Err(too_large(CommandLimit::Sessions, MAX_SESSION_BYTES));
        }
        if (is_logged && !was_logged || is_for_group(filter, *terms))
            && !self.view.has_room_for(filter)
        {
            return Err(too_large(CommandLimit::Routes, MAX_ROUTE_BYTES));
        }
        let was_for_group = before.is_some_and(|before| is_for_group(filter, before.terms));
        let is_same = is_logged == was_logged && is_for_group(filter, *terms) == was_for_group;
        let since = before.filter(|_| is_same);
        let kept = PersistentSubscription {
            since: since.map_or(self.revision, |before| before.since),
            terms: *terms,
        };
        self.core.set_subscription(client, filter, kept);
        self.change_membership(client, filter, (before, Some(kept)));
        let reader = self.core.reader(client).map(NodeId::reader);
        for holder in [NodeId::LOG].into_iter().chain(reader) {
            match (was_logged, is_logged) {
                (false, true) => self.hold(holder, filter),
                (true, false) => self.let_go(holder, filter),
                _ => {}
            }
        }
        Ok(Reply::Subscribed { since: kept.since })
    }

    pub(in crate::state) fn unsubscribe(
        &mut self,
        client: &ClientId,
        epoch: Epoch,
        filter: &TopicFilter,
    ) -> Decision {
        self.check_served(client, epoch)?;
        self.forget_subscription(client, filter);
        Ok(Reply::Done)
    }

    fn forget_subscription(&mut self, client: &ClientId, filter: &TopicFilter) {
        let removed = self.core.remove_subscription(client, filter);
        self.change_membership(client, filter, (removed, None));
        if removed.is_some_and(|kept| is_logged(filter, kept.terms)) {
            self.let_go(NodeId::LOG, filter);
            if let Some(reader) = self.core.reader(client) {
                self.let_go(reader.reader(), filter);
            }
        }
    }

    pub(in crate::state) fn note_progress(
        &mut self,
        client: &ClientId,
        epoch: Epoch,
        progress: &SessionCheckpoint,
    ) -> Decision {
        self.check_served(client, epoch)?;
        let goes_back =
            self.planted.is(Mutant::CursorsGoBack) && self.revision.get().is_multiple_of(16);
        let time = self.time;
        self.core.change_session(client, |session| {
            session.advance(progress, time);
            if goes_back {
                let halve = |it: &mut Cursor| it.next = Offset::new(it.next.get() / 2);
                let positions = &mut session.positions;
                positions.change(|positions| positions.iter_mut().for_each(halve));
            }
        });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn leave_session(
        &mut self,
        client: &ClientId,
        epoch: Epoch,
        expiry_s: Option<u32>,
    ) -> Decision {
        self.check_served(client, epoch)?;
        let (time, mut awaited) = (self.time, None);
        self.core.change_session(client, |session| {
            session.expiry_s = expiry_s.unwrap_or(session.expiry_s);
            session.end_after(time);
            awaited = session.awaited.take();
        });
        if let Some(Awaited { by, .. }) = awaited.as_deref() {
            let client = client.clone();
            self.notices.push((*by, Notice::Left { client }));
        }
        if expiry_s.is_none() {
            if let Some(reader) = self.core.reader(client) {
                self.end_reading_for(client, reader);
            }
            self.core.free(client, time);
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn pass_over(
        &mut self,
        shard: u8,
        sessions: &[(ClientId, Offset)],
        is_loss: bool,
    ) -> Decision {
        // No claim has this one: each is of an entry of its own.
        let epoch = is_loss.then_some(Epoch::new(self.revision));
        for (client, next) in sessions {
            self.core
                .change_session(client, |session| session.pass_over(shard, *next, epoch));
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn end_sessions(&mut self) -> Decision {
        let late = self.time.minus_millis(ENDED_LATE_MS);
        let (mut ended, mut bytes) = (0, 0);
        while ended < MOST_ENDED
            && bytes < MAX_ENDED_BYTES
            && let Some(client) = self.core.sessions.over_by(late).cloned()
        {
            if self.goes_on(&client) {
                ended += 1;
                continue;
            }
            bytes += client.as_str().len() + self.core.subscription_bytes(&client);
            ended += 1 + self.end_session(&client);
            if let Some(owner) = self.core.owner(&client).copied() {
                let (client, epoch) = (client.clone(), owner.epoch);
                self.notices
                    .push((owner.node, Notice::Kicked { client, epoch }));
            }
            self.core.free(&client, self.time);
        }
        Ok(Reply::Done)
    }

    /// Nothing of it is left. Whoever serves the client does so on. Says how many subscriptions it
    /// had.
    pub(in crate::state) fn end_session(&mut self, client: &ClientId) -> usize {
        if !self.core.rows.sessions.contains(client) {
            return 0;
        }
        let filters = self.core.subscriptions_of(client).map(|it| it.filter);
        let filters: Vec<TopicFilter> = filters.collect();
        let count = filters.len();
        for filter in filters {
            self.forget_subscription(client, &filter);
        }
        self.core.remove_session(client);
        if let Some(group) = client.to_group() {
            self.let_go(NodeId::LOG, &group);
        }
        count
    }

    /// A life of the node has ended, and nobody there reads the log any more.
    pub(in crate::state) fn end_reading(&mut self, node: NodeId) {
        let reader = node.reader();
        self.core.sessions.forget(reader);
        if self.view.tables.routes_of(reader).next().is_some() {
            self.emit(Change::RoutesDropped { node: reader });
        }
    }
}

impl CoreTables {
    /// The node that holds the session's reader routes: its owner, even while the client is
    /// offline, so that disconnecting and reconnecting change no routes.
    fn reader(&self, client: &ClientId) -> Option<NodeId> {
        self.rows.sessions.get(client)?;
        self.owner(client).map(|owner| owner.node)
    }

    pub(in crate::state) fn subscription_bytes(&self, client: &ClientId) -> usize {
        if !self.rows.sessions.contains(client) {
            return 0;
        }
        self.subscriptions_of(client)
            .map(|it| PersistentSubscription::weight(client, &it.filter))
            .sum()
    }

    pub(in crate::state) fn subscription(
        &self,
        client: &ClientId,
        filter: &TopicFilter,
    ) -> Option<PersistentSubscription> {
        let key = (client.clone(), filter.clone());
        self.rows.subscriptions.get(&key).copied()
    }

    pub(in crate::state) fn subscriptions_of(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = Subscription> + use<'_> {
        let client = client.clone();
        let from = (client.clone(), TopicFilter::least());
        let rows = self.rows.subscriptions.range(from..);
        let rows = rows.take_while(move |((of, _), _)| *of == client);
        rows.map(|((_, filter), kept)| Subscription {
            filter: filter.clone(),
            since: kept.since,
            terms: kept.terms,
        })
    }

    pub(in crate::state) fn logged_filters(
        &self,
        client: &ClientId,
    ) -> impl Iterator<Item = TopicFilter> + use<'_> {
        let subscriptions = self.subscriptions_of(client);
        let logged = subscriptions.filter(Subscription::is_logged);
        logged.map(|it| it.filter)
    }

    pub(in crate::state) fn set_subscription(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
        kept: PersistentSubscription,
    ) {
        let key = (self.own_id(client), filter.clone());
        if self.rows.subscriptions.insert(key, kept).is_none() {
            self.sessions.add_subscription(client, filter);
        }
    }

    fn remove_subscription(
        &mut self,
        client: &ClientId,
        filter: &TopicFilter,
    ) -> Option<PersistentSubscription> {
        let key = (client.clone(), filter.clone());
        let removed = self.rows.subscriptions.remove(&key)?;
        self.sessions.remove_subscription(client, filter);
        Some(removed)
    }

    pub(in crate::state) fn set_session(&mut self, client: &ClientId, session: PersistentSession) {
        let client = self.own_id(client);
        if let Some(before) = self.rows.sessions.get(&client) {
            self.sessions.remove_session(&client, before);
        }
        self.sessions.add_session(&client, &session);
        self.rows.sessions.insert(client, session);
    }

    /// The same id, whose text is in memory once for all that is known of the session.
    pub(in crate::state) fn own_id(&self, client: &ClientId) -> ClientId {
        let own = self.rows.sessions.own_key(client);
        own.unwrap_or(client).clone()
    }

    pub(in crate::state) fn change_session(
        &mut self,
        client: &ClientId,
        change: impl FnOnce(&mut PersistentSession),
    ) {
        if let Some(mut session) = self.rows.sessions.get(client).cloned() {
            change(&mut session);
            self.set_session(client, session);
        }
    }

    fn remove_session(&mut self, client: &ClientId) {
        if let Some(removed) = self.rows.sessions.remove(client) {
            self.sessions.remove_session(client, &removed);
        }
    }
}

impl ClusterState {
    pub fn session_count(&self) -> usize {
        self.core.rows.sessions.len()
    }

    /// Whether there are sessions that somebody has to end.
    pub fn has_ended_sessions(&self, now: Timestamp) -> bool {
        let late = now.minus_millis(ENDED_LATE_MS);
        self.core.sessions.over_by(late).is_some()
    }

    /// All of them as they are now, to be looked at for as long as that takes.
    pub fn kept_sessions(&self) -> SessionsSnapshot {
        SessionsSnapshot {
            sessions: self.core.rows.sessions.clone(),
            subscriptions: self.core.rows.subscriptions.clone(),
        }
    }

    /// The filters of the client's session whose messages are in the log. None if that node does
    /// not serve it.
    pub fn logged_filters(&self, node: NodeId, client: &ClientId) -> Option<Vec<TopicFilter>> {
        self.core.owner(client).filter(|owner| owner.node == node)?;
        Some(self.core.logged_filters(client).collect())
    }

    /// The entry after which the session has that subscription.
    pub fn subscribed_since(&self, client: &ClientId, filter: &TopicFilter) -> Option<Revision> {
        let kept = self.core.subscription(client, filter);
        kept.map(|kept| kept.since)
    }
}
