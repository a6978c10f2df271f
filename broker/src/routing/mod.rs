//! Which sessions of this node get a message.
//!
//! All reactors share one router. Each looks at it for the messages of its clients, and
//! delivers to its own sessions; another reactor that has subscribers gets the message
//! once, and looks for them itself.

mod absence;
mod group;
mod pattern;
mod routed;
mod subscriber;
mod target;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;

pub(crate) use absence::RedispatchReason;
use group::{Choice, Group, Member};
use pattern::Pattern;
use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::{FilterIndex, MatchCache};
use quorate_mqtt::message::{MessageRef, SessionNumber};
use quorate_mqtt::session::GroupNumber;
pub(crate) use routed::{MemberElsewhere, Routed};
pub(crate) use subscriber::Subscriber;
pub(crate) use target::Target;

use crate::config::SharedStrategy;
use crate::places::Slab;
use crate::seat::{ReactorNumber, SessionAddr};
use crate::session_table::{SessionKey, SessionTable};

/// How many topics a reactor remembers with the patterns that they matched.
const REMEMBERED_TOPICS: usize = 4096;
const REMEMBERED_GROUPS: usize = 256;

/// The place of one pattern's subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PatternKey(u32);

pub(crate) struct Router {
    hash_seed: u64,
    strategy: SharedStrategy,
    /// Whether sessions get messages of QoS 0 out of the message log as well.
    keeps_qos_0: bool,
    index: FilterIndex<PatternKey>,
    patterns: Slab<Pattern>,
    /// Where the groups are that exist, and what they share.
    groups: BTreeMap<GroupNumber, (PatternKey, TopicFilter)>,
    /// The last that came to their end: other nodes may have members for what they left behind.
    ended_groups: VecDeque<(GroupNumber, TopicFilter)>,
    last_group: NonZeroU64,
}

/// What one reactor remembers of its last topics.
pub(crate) type RouterCache = MatchCache<PatternKey>;

/// Which groups get a message. One that has members on several nodes gets it from one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Groups<'a> {
    AllBut(&'a [GroupNumber]),
    Only(&'a [GroupNumber]),
}

/// Where a message of the message log has come from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOrigin {
    pub(crate) publisher: Option<ClientHash>,
    /// How far the view of its node was.
    pub(crate) view: Revision,
}

/// What a subscription changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subscribed {
    /// The session had it before, perhaps with other options.
    pub(crate) existed: bool,
    /// Nobody had it before, of those for whom this node has to have a route.
    pub(crate) is_first: bool,
    /// Nobody has it any more of those.
    pub(crate) is_last: bool,
}

impl Groups<'_> {
    fn contains(self, group: GroupNumber) -> bool {
        match self {
            Self::AllBut(others) => !others.contains(&group),
            Self::Only(groups) => groups.contains(&group),
        }
    }
}

impl Router {
    pub(crate) fn new(hash_seed: u64, strategy: SharedStrategy, keeps_qos_0: bool) -> Self {
        Self {
            hash_seed,
            strategy,
            keeps_qos_0,
            index: FilterIndex::new(hash_seed),
            patterns: Slab::new(),
            groups: BTreeMap::new(),
            ended_groups: VecDeque::new(),
            last_group: NonZeroU64::MIN,
        }
    }

    pub(crate) fn new_cache() -> RouterCache {
        RouterCache::new(REMEMBERED_TOPICS)
    }

    /// The session has that number, and is connected.
    pub(crate) fn subscribe(
        &mut self,
        subscriber: Subscriber,
        number: SessionNumber,
        filter: &TopicFilter,
    ) -> Subscribed {
        let key = self.pattern(filter);
        let pattern = &mut self.patterns[key.0];
        let Some(group) = filter.share_group() else {
            let was_live = pattern.is_live();
            let existed = pattern.set(subscriber).is_some();
            return Subscribed {
                existed,
                is_first: !was_live && pattern.is_live(),
                is_last: was_live && !pattern.is_live(),
            };
        };
        let member = Member::new(subscriber, number);
        let (last_group, groups) = (&mut self.last_group, &mut self.groups);
        let (existed, is_first) = pattern.join(group, member, || {
            *last_group = last_group.saturating_add(1);
            groups.insert(GroupNumber(*last_group), (key, filter.clone()));
            GroupNumber(*last_group)
        });
        Subscribed {
            existed,
            is_first,
            is_last: false,
        }
    }

    fn pattern(&mut self, filter: &TopicFilter) -> PatternKey {
        if let Some(key) = self.index.get(filter.pattern()) {
            return *key;
        }
        let patterns = &mut self.patterns;
        let insert = || PatternKey(patterns.insert(Pattern::default()));
        *self.index.get_or_insert_filter_with(filter, insert)
    }

    /// Says whether nobody is left for whom this node has to have a route.
    pub(crate) fn unsubscribe(&mut self, seat: SessionAddr, filter: &TopicFilter) -> bool {
        let Some(key) = self.index.get(filter.pattern()).copied() else {
            return false;
        };
        let pattern = &mut self.patterns[key.0];
        let was_last = match filter.share_group() {
            None => {
                let was_live = pattern.is_live();
                pattern.remove(seat);
                was_live && !pattern.is_live()
            }
            Some(group) => match pattern.leave(group, seat) {
                Some(number) => {
                    if self.ended_groups.len() >= REMEMBERED_GROUPS {
                        self.ended_groups.pop_front();
                    }
                    self.groups.remove(&number);
                    self.ended_groups.push_back((number, filter.clone()));
                    true
                }
                None => false,
            },
        };
        if pattern.is_empty() {
            self.index.remove(filter.pattern());
            self.patterns.remove(key.0);
        }
        was_last
    }

    /// Says of a member of a group whether its client is there.
    pub(crate) fn set_connected(
        &self,
        seat: SessionAddr,
        filter: &TopicFilter,
        is_connected: bool,
    ) {
        if let Some(group) = self.group_of(filter) {
            group.set_connected(seat, is_connected);
            group.set_behind(seat, false);
        }
    }

    /// Says whether messages wait for a member of a group, which has just taken one or got the first.
    pub(crate) fn set_behind(&self, seat: SessionAddr, filter: &TopicFilter, is_behind: bool) {
        if let Some(group) = self.group_of(filter) {
            group.set_behind(seat, is_behind);
        }
    }

    fn group_of(&self, filter: &TopicFilter) -> Option<&Group> {
        let name = filter.share_group()?;
        let key = self.index.get(filter.pattern())?;
        let mut groups = self.patterns[key.0].groups().iter();
        groups.find(|group| &*group.name == name)
    }

    /// Whether this node has to have a route for it.
    pub(crate) fn has(&self, filter: &TopicFilter) -> bool {
        match filter.share_group() {
            Some(_) => self.group_number(filter).is_some(),
            None => {
                let key = self.index.get(filter.pattern());
                key.is_some_and(|key| self.patterns[key.0].is_live())
            }
        }
    }

    /// Whether the session gets what the filter matches out of the message log.
    pub(crate) fn is_logged(&self, seat: SessionAddr, filter: &TopicFilter) -> bool {
        let key = self.index.get(filter.pattern());
        let subscriber = key.and_then(|key| self.patterns[key.0].subscribers().get(seat));
        filter.share_group().is_none() && subscriber.is_some_and(Subscriber::is_logged)
    }

    /// Whether the session receives messages on this topic from the message log.
    pub(crate) fn reads_from_log(
        &self,
        seat: SessionAddr,
        topic: &str,
        cache: &mut RouterCache,
    ) -> bool {
        let matching = cache.matches(&self.index, topic).iter();
        let mut own = matching.filter_map(|key| self.patterns[key.0].subscribers().get(seat));
        own.any(Subscriber::is_logged)
    }

    /// The group of a shared filter, if it has members here.
    pub(crate) fn group_number(&self, filter: &TopicFilter) -> Option<GroupNumber> {
        self.group_of(filter).map(|group| group.number)
    }

    /// Finds who gets a message that has come to the reactor `here`: one target for each
    /// of its sessions, the reactors that have others, and somebody of each group.
    pub(crate) fn route(
        &self,
        message: &MessageRef<'_>,
        groups: Groups<'_>,
        here: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut SessionTable,
        routed: &mut Routed,
    ) {
        let choice = self.choice(message, None);
        let matching = cache.matches(&self.index, message.topic);
        let mark = (matching.len() > 1).then(|| sessions.next_mark());
        let is_logged = self.is_for_log(message.traits.qos);
        for key in matching {
            let pattern = &self.patterns[key.0];
            for (reactor, subscribers) in pattern.subscribers().by_reactor() {
                if reactor == here {
                    routed.add(subscribers, message, mark, sessions);
                } else if !is_logged || subscribers.iter().any(|it| !it.is_logged()) {
                    routed.elsewhere.insert(reactor);
                }
            }
            for group in pattern.groups() {
                if groups.contains(group.number)
                    && let Some(member) = group.choose(&choice)
                {
                    routed.add_member(member, group.number, here);
                }
            }
        }
        self.leave_to_log(message, routed);
    }

    /// Whether a message of that QoS is to be in the log if some session wants it.
    pub(crate) fn is_for_log(&self, qos: QoS) -> bool {
        self.keeps_qos_0 || qos != QoS::AtMostOnce
    }

    /// Leaves out who gets the message out of the log.
    fn leave_to_log(&self, message: &MessageRef<'_>, routed: &mut Routed) {
        if self.is_for_log(message.traits.qos) {
            routed.targets.retain(|target| !target.is_logged);
        }
    }

    /// Finds which sessions of `here` get a message out of the log: those that had subscribed as
    /// far as its publisher's node knew.
    pub(crate) fn read(
        &self,
        message: &MessageRef<'_>,
        origin: LogOrigin,
        here: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut SessionTable,
        routed: &mut Routed,
    ) {
        self.find_here(message, here, cache, sessions, routed);
        let matching = cache.matches(&self.index, message.topic);
        // One that has begun later may have company that has not.
        routed.targets.retain(|target| {
            target.is_logged && {
                let seat = SessionAddr {
                    reactor: here,
                    session: target.session,
                };
                let session = &sessions[target.session].session;
                self.is_meant(matching, seat, origin, session.client_id())
            }
        });
    }

    /// Like [`Self::read`], restricted to the sessions that are keys of `readers`.
    pub(crate) fn read_among<V>(
        &self,
        message: &MessageRef<'_>,
        origin: LogOrigin,
        (here, readers): (ReactorNumber, &BTreeMap<SessionKey, V>),
        cache: &mut RouterCache,
        sessions: &mut SessionTable,
        routed: &mut Routed,
    ) {
        let seat = |session| SessionAddr {
            reactor: here,
            session,
        };
        let matching = cache.matches(&self.index, message.topic);
        let mark = (matching.len() > 1).then(|| sessions.next_mark());
        let mut add = |one| routed.add(std::slice::from_ref(one), message, mark, sessions);
        for key in matching {
            let all = self.patterns[key.0].subscribers();
            let Some((_, local)) = all.by_reactor().find(|(reactor, _)| *reactor == here) else {
                continue;
            };
            // Either set can have thousands of members, so iterate over the smaller one.
            if local.len() <= readers.len() {
                let is_reader = |it: &&Subscriber| readers.contains_key(&it.seat.session);
                local.iter().filter(is_reader).for_each(&mut add);
            } else {
                let subscribers = readers.keys().filter_map(|session| all.get(seat(*session)));
                subscribers.for_each(&mut add);
            }
        }
        routed.targets.retain(|target| {
            let client = sessions[target.session].session.client_id();
            self.is_meant(matching, seat(target.session), origin, client)
        });
    }

    fn is_meant(
        &self,
        matching: &[PatternKey],
        seat: SessionAddr,
        origin: LogOrigin,
        client: &ClientId,
    ) -> bool {
        let mut subscribers = matching
            .iter()
            .filter_map(|key| self.patterns[key.0].subscribers().get(seat));
        let is_own = || origin.publisher == Some(ClientHash::of(client));
        subscribers.any(|subscriber| {
            subscriber.is_meant(origin.view) && !(subscriber.options.no_local && is_own())
        })
    }

    fn find_here(
        &self,
        message: &MessageRef<'_>,
        here: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut SessionTable,
        routed: &mut Routed,
    ) {
        let matching = cache.matches(&self.index, message.topic);
        let mark = (matching.len() > 1).then(|| sessions.next_mark());
        for key in matching {
            let mut by_reactor = self.patterns[key.0].subscribers().by_reactor();
            if let Some((_, subscribers)) = by_reactor.find(|(reactor, _)| *reactor == here) {
                routed.add(subscribers, message, mark, sessions);
            }
        }
    }

    /// Finds who gets a message that another reactor has handed over: only sessions of
    /// `here`, and no groups, for which that one has chosen.
    pub(crate) fn route_handed_over(
        &self,
        message: &MessageRef<'_>,
        here: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut SessionTable,
        routed: &mut Routed,
    ) {
        self.find_here(message, here, cache, sessions, routed);
        self.leave_to_log(message, routed);
    }

    /// Who gets a message of a group in place of a member.
    pub(crate) fn heir(
        &self,
        group: GroupNumber,
        gone: SessionAddr,
        why: RedispatchReason,
        message: &MessageRef<'_>,
        here: ReactorNumber,
        routed: &mut Routed,
    ) {
        let choice = self.choice(message, Some((gone, why)));
        if let Some(group) = self.group(group)
            && let Some(member) = group.choose(&choice)
            && match why {
                RedispatchReason::Away { .. } | RedispatchReason::Unwilling { .. } => {
                    member.subscriber.seat != gone && member.is_there()
                }
                RedispatchReason::Full { .. } => member.subscriber.seat != gone,
            }
        {
            routed.add_member(member, group.number, here);
        }
        let elsewhere = routed.members.iter_mut().map(|member| &mut member.target);
        for target in routed.targets.iter_mut().chain(elsewhere) {
            target.tried = why.tried();
        }
    }

    /// Those that have members here, by their filters.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &TopicFilter> {
        self.groups.values().map(|(_, filter)| filter)
    }

    /// The group of a shared filter, if any of its members here is connected.
    pub(crate) fn attended(&self, filter: &TopicFilter) -> Option<GroupNumber> {
        let group = self.group_number(filter)?;
        self.is_attended(group).then_some(group)
    }

    /// What the group shares, or shared until a moment ago.
    pub(crate) fn filter_of(&self, group: GroupNumber) -> Option<&TopicFilter> {
        if let Some((_, filter)) = self.groups.get(&group) {
            return Some(filter);
        }
        let mut ended = self.ended_groups.iter();
        let (_, filter) = ended.find(|(ended, _)| *ended == group)?;
        Some(filter)
    }

    /// Whether some member here is connected, and would get the next message since none waits for it.
    pub(crate) fn has_room(&self, filter: &TopicFilter) -> bool {
        !self.strategy.is_bound() && self.group_of(filter).is_some_and(Group::has_room)
    }

    /// Whether any of its members is connected.
    pub(crate) fn is_attended(&self, group: GroupNumber) -> bool {
        self.group(group).is_some_and(Group::is_attended)
    }

    /// Finds a member of one group.
    pub(crate) fn route_to_group(
        &self,
        number: GroupNumber,
        message: &MessageRef<'_>,
        here: ReactorNumber,
        routed: &mut Routed,
    ) {
        let choice = self.choice(message, None);
        if let Some(group) = self.group(number)
            && let Some(member) = group.choose(&choice)
        {
            routed.add_member(member, group.number, here);
        }
    }

    fn group(&self, number: GroupNumber) -> Option<&Group> {
        let (key, _) = self.groups.get(&number)?;
        let mut groups = self.patterns[key.0].groups().iter();
        groups.find(|group| group.number == number)
    }

    fn choice<'a>(
        &self,
        message: &MessageRef<'a>,
        gone: Option<(SessionAddr, RedispatchReason)>,
    ) -> Choice<'a> {
        Choice {
            strategy: self.strategy,
            hash_seed: self.hash_seed,
            topic: message.topic,
            publisher: message.traits.publisher,
            gone,
        }
    }
}
