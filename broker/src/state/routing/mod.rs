//! Matches a message's topic against the subscriptions of this node's sessions.
//!
//! All reactors (broker threads) share one `Router`. A reactor routes the messages of its own
//! clients and delivers them to its own sessions. Every other reactor with matching subscribers
//! gets one copy of the message and looks up those subscribers itself.
//!
//! A subscription is either *live*, served as messages are published, or *logged*, served from the
//! *message log*, the replicated store of messages for persistent sessions. By default QoS 0
//! messages bypass the log, and reach even logged subscriptions as they are published. For each
//! filter with live subscribers, the node needs a *route* in the cluster state, which makes other
//! nodes forward the matching messages to this one.
//!
//! A *group* is a shared subscription, and its *members* are the sessions that subscribe to it. A
//! *pattern* is a filter without its `$share/GROUP/` prefix. A `SessionAddr` identifies a session
//! by its reactor and its key there.
//!
//! `pattern`, `subscriber` and `group` store the subscriptions; `recipients` is the result of
//! routing; `redispatch` covers messages that a group member could not take.

mod group;
mod pattern;
mod recipients;
mod redispatch;
mod subscriber;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::slice;
use std::sync::Arc;

use group::{Group, Member, MemberState, SelectionContext};
use pattern::Pattern;
use quorate_conf::SharedStrategy;
use quorate_model::ids::Revision;
use quorate_model::retained::QoS;
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::report::SubscriptionSelector;
use quorate_model::stable_hash::ClientHash;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::{FilterIndex, MatchCache};
use quorate_model::topic::shape::ShapeSet;
use quorate_mqtt::message::{MessageRef, SessionNumber};
use quorate_mqtt::packet::RetainHandling;
use quorate_mqtt::session::{GroupIdentity, GroupNumber};
pub(crate) use recipients::{Recipients, RemoteMember};
pub(crate) use redispatch::RedispatchReason;
pub(crate) use subscriber::Subscriber;

use crate::state::session::Sessions;
use crate::util::Slab;
use crate::util::ids::{ReactorNumber, SessionAddr, SessionHandle, SessionKey};

/// How many topics each reactor caches with their matching patterns.
const MATCH_CACHE_CAPACITY: usize = 4096;

/// An index into `Router::patterns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PatternKey(u32);

pub(crate) struct Router {
    hash_seed: u64,
    /// How a group chooses the member that gets a message.
    strategy: SharedStrategy,
    /// Whether QoS 0 messages are also delivered through the message log.
    keep_qos_0: bool,
    /// See `Slices::direct_targets`.
    max_direct_targets: usize,
    /// Finds the patterns that match a topic.
    index: FilterIndex<PatternKey>,
    /// The subscribers and groups of each pattern.
    patterns: Slab<Pattern>,
    /// The patterns that name a stream or queue. Those of one object have a common prefix.
    object_patterns: BTreeMap<TopicFilter, PatternKey>,
    /// The pattern and shared filter of each group with local members.
    groups: BTreeMap<GroupNumber, (PatternKey, TopicFilter)>,
    /// The state of each session that is a member of some group.
    members: BTreeMap<SessionAddr, Arc<MemberState>>,
    /// The number given to the newest group. Group numbers are local to this node and never reused.
    last_group_number: NonZeroU64,
    subscription_count: usize,
}

/// One reactor's cache of the patterns that match its recent topics.
pub(crate) type RouterCache = MatchCache<PatternKey>;

/// Which groups to deliver a message to. A group with members on several nodes gets each message on
/// only one of those nodes. The publisher's node uses `AllExcept` to skip the groups that are
/// served elsewhere, and a node that receives a forwarded message uses `Only`. Both lists must be
/// sorted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GroupSelection<'a> {
    AllExcept(&'a [GroupNumber]),
    Only(&'a [GroupNumber]),
}

/// Who published a message in the log, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOrigin {
    pub(crate) publisher: Option<ClientHash>,
    /// The revision (version number) of the cluster state that the publisher's node had applied.
    /// Subscriptions made at a later revision do not get the message.
    pub(crate) view_revision: Revision,
}

/// The effect of adding a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SubscribeOutcome {
    /// The session already had this subscription, perhaps with other options.
    pub(crate) existed: bool,
    /// The subscription is the filter's first live one, so the node now needs a route. Also set for
    /// a group's first member with QoS 1 or 2, which needs the route to be added again.
    pub(crate) is_first: bool,
    /// A logged subscription has replaced the filter's last live one, so the route is no longer
    /// needed.
    pub(crate) is_last: bool,
}

impl GroupSelection<'_> {
    fn contains(self, group: GroupNumber) -> bool {
        match self {
            Self::AllExcept(excluded) => excluded.binary_search(&group).is_err(),
            Self::Only(groups) => groups.binary_search(&group).is_ok(),
        }
    }
}

impl Router {
    pub(crate) fn new(
        hash_seed: u64,
        strategy: SharedStrategy,
        keep_qos_0: bool,
        max_direct_targets: usize,
    ) -> Self {
        Self {
            hash_seed,
            strategy,
            keep_qos_0,
            max_direct_targets,
            index: FilterIndex::new(hash_seed),
            patterns: Slab::new(),
            object_patterns: BTreeMap::new(),
            groups: BTreeMap::new(),
            members: BTreeMap::new(),
            last_group_number: NonZeroU64::MIN,
            subscription_count: 0,
        }
    }

    /// The shapes of the deep wildcard filters on this node, which include all complex ones.
    pub(crate) const fn deep_shapes(&self) -> &ShapeSet {
        self.index.deep_shapes()
    }

    pub(crate) const fn subscription_count(&self) -> usize {
        self.subscription_count
    }

    /// Whether any subscription matches `topic`.
    pub(crate) fn has_match(&self, topic: &str) -> bool {
        let mut has_match = false;
        self.index.for_each_match(topic, |_| has_match = true);
        has_match
    }

    /// Calls `visit` for each selected subscription, with its session.
    pub(crate) fn for_each_selected(
        &self,
        selector: &SubscriptionSelector,
        mut visit: impl FnMut(SessionAddr),
    ) {
        let mut visit = |subscriber: &Subscriber| visit(subscriber.addr);
        match selector {
            SubscriptionSelector::Matching(topic) => {
                self.index.for_each_match(topic.as_str(), |key| {
                    let pattern = &self.patterns[key.0];
                    pattern.subscribers().iter().for_each(&mut visit);
                    let members = pattern.groups().flat_map(Group::members);
                    members.for_each(|member| visit(&member.subscriber));
                });
            }
            SubscriptionSelector::Exactly(prefix) if prefix.is_for_object() => {
                for (filter, key) in self.object_patterns.range(prefix.clone()..) {
                    if !filter.as_str().starts_with(prefix.as_str()) {
                        break;
                    }
                    if selector.selects(filter) {
                        self.patterns[key.0]
                            .subscribers()
                            .iter()
                            .for_each(&mut visit);
                    }
                }
            }
            SubscriptionSelector::Exactly(filter) => {
                if let Some(group) = self.group_by_filter(filter) {
                    let members = group.members().iter();
                    members.for_each(|member| visit(&member.subscriber));
                } else if let Some(key) = self.index.get(filter.as_str()) {
                    self.patterns[key.0].subscribers().iter().for_each(visit);
                }
            }
        }
    }

    pub(crate) fn member_count(&self, group: &TopicFilter) -> usize {
        self.group_by_filter(group)
            .map_or(0, |group| group.members().len())
    }

    pub(crate) fn member_addrs(&self, group: &TopicFilter) -> impl Iterator<Item = SessionAddr> {
        let members = self.group_by_filter(group).map(Group::members);
        members
            .unwrap_or_default()
            .iter()
            .map(|member| member.subscriber.addr)
    }

    pub(crate) fn group_identity(&self, group: &TopicFilter) -> Option<&GroupIdentity> {
        self.group_by_filter(group).map(|group| &*group.identity)
    }

    pub(crate) fn new_cache() -> RouterCache {
        RouterCache::new(MATCH_CACHE_CAPACITY)
    }

    /// Adds or replaces a subscription. A session that joins its first group counts as connected. A
    /// member keeps `session_number` to detect that its session key has been reused.
    pub(crate) fn subscribe(
        &mut self,
        subscriber: Subscriber,
        session_number: SessionNumber,
        filter: &TopicFilter,
    ) -> SubscribeOutcome {
        let key = self.get_or_insert_pattern(filter);
        let pattern = &mut self.patterns[key.0];
        let Some(group) = filter.share_group() else {
            let was_live = pattern.has_live_subscribers();
            let existed = pattern.insert(subscriber).is_some();
            self.subscription_count += usize::from(!existed);
            return SubscribeOutcome {
                existed,
                is_first: !was_live && pattern.has_live_subscribers(),
                is_last: was_live && !pattern.has_live_subscribers(),
            };
        };
        let state = Arc::clone(self.members.entry(subscriber.addr).or_default());
        let member = Member::new(subscriber, session_number, state);
        let last_group_number = &mut self.last_group_number;
        let groups = &mut self.groups;
        let (existed, is_first) = pattern.join(group, member, || {
            *last_group_number = last_group_number.saturating_add(1);
            let number = GroupNumber(*last_group_number);
            let filter = filter.clone();
            groups.insert(number, (key, filter.clone()));
            Arc::new(GroupIdentity::new(number, filter))
        });
        self.subscription_count += usize::from(!existed);
        SubscribeOutcome {
            existed,
            is_first,
            is_last: false,
        }
    }

    fn get_or_insert_pattern(&mut self, filter: &TopicFilter) -> PatternKey {
        if let Some(key) = self.index.get(filter.pattern()) {
            return *key;
        }
        let patterns = &mut self.patterns;
        let insert = || PatternKey(patterns.insert(Pattern::default()));
        let key = *self.index.get_or_insert_filter_with(filter, insert);
        if filter.is_for_object() {
            self.object_patterns.insert(filter.clone(), key);
        }
        key
    }

    /// Removes a subscription. Returns whether the node no longer needs a route for the filter.
    pub(crate) fn unsubscribe(&mut self, addr: SessionAddr, filter: &TopicFilter) -> bool {
        self.subscription_count -= usize::from(self.subscription(addr, filter).is_some());
        let Some(key) = self.index.get(filter.pattern()).copied() else {
            return false;
        };
        let pattern = &mut self.patterns[key.0];
        let was_last = match filter.share_group() {
            None => {
                let was_live = pattern.has_live_subscribers();
                pattern.remove(addr);
                was_live && !pattern.has_live_subscribers()
            }
            Some(group) => {
                let emptied = pattern.leave(group, addr);
                if self.members.get(&addr).map(Arc::strong_count) == Some(1) {
                    self.members.remove(&addr);
                }
                emptied.is_some_and(|number| self.groups.remove(&number).is_some())
            }
        };
        if pattern.is_empty() {
            self.index.remove(filter.pattern());
            self.object_patterns.remove(filter.pattern());
            self.patterns.remove(key.0);
        }
        was_last
    }

    /// Records whether a group member's client is connected, and resets the member to having no
    /// queued messages.
    pub(crate) fn set_connected(&self, addr: SessionAddr, is_connected: bool) {
        if let Some(state) = self.members.get(&addr) {
            state.set_connected(is_connected);
            state.set_busy(false);
        }
    }

    /// Records a group member's Maximum Packet Size. Must follow `subscribe`, and each reconnect.
    pub(crate) fn set_max_packet_bytes(&self, addr: SessionAddr, bytes: u32) {
        if let Some(state) = self.members.get(&addr) {
            state.set_max_packet_bytes(bytes);
        }
    }

    /// Must follow `set_connected` for each of the session's groups.
    pub(crate) fn recount(&self, addr: SessionAddr, filter: &TopicFilter) {
        if let Some(group) = self.group_by_filter(filter) {
            group.recount(addr);
        }
    }

    /// The number of connected members, or `None` if the group has no members on this node.
    pub(crate) fn connected_count(&self, filter: &TopicFilter) -> Option<u32> {
        self.group_by_filter(filter).map(Group::connected_count)
    }

    /// Records whether a group member has fallen behind. Called when it does, and again whenever it
    /// consumes a message, to show that it is making progress.
    pub(crate) fn set_busy(&self, addr: SessionAddr, is_busy: bool) {
        if let Some(state) = self.members.get(&addr) {
            state.set_busy(is_busy);
        }
    }

    /// Records whether a busy member has been sent all its messages.
    pub(crate) fn set_has_room(&self, addr: SessionAddr, has_room: bool) {
        if let Some(state) = self.members.get(&addr) {
            state.set_has_room(has_room);
        }
    }

    fn group_by_filter(&self, filter: &TopicFilter) -> Option<&Group> {
        let name = filter.share_group()?;
        let key = self.index.get(filter.pattern())?;
        self.patterns[key.0].group(name)
    }

    /// Returns whether the filter has live subscribers or group members on this node.
    pub(crate) fn needs_route(&self, filter: &TopicFilter) -> bool {
        match filter.share_group() {
            Some(_) => self.group_number(filter).is_some(),
            None => {
                let key = self.index.get(filter.pattern());
                key.is_some_and(|key| self.patterns[key.0].has_live_subscribers())
            }
        }
    }

    /// Returns whether the session's subscription to `filter` is served from the message log.
    pub(crate) fn is_logged(&self, addr: SessionAddr, filter: &TopicFilter) -> bool {
        let key = self.index.get(filter.pattern());
        let subscriber = key.and_then(|key| self.patterns[key.0].subscribers().get(addr));
        filter.share_group().is_none() && subscriber.is_some_and(Subscriber::is_logged)
    }

    /// The session's subscription to `filter`, in the form from which it can be restored.
    pub(crate) fn subscription(
        &self,
        addr: SessionAddr,
        filter: &TopicFilter,
    ) -> Option<Subscription> {
        let subscriber = match filter.share_group() {
            Some(_) => self.group_by_filter(filter)?.subscriber(addr),
            None => self.patterns[self.index.get(filter.pattern())?.0]
                .subscribers()
                .get(addr),
        };
        subscriber.map(|subscriber| subscriber.to_subscription(filter))
    }

    /// Returns whether any of the session's logged subscriptions matches `topic`.
    pub(crate) fn reads_from_log(
        &self,
        addr: SessionAddr,
        topic: &str,
        cache: &mut RouterCache,
    ) -> bool {
        let matching = cache.matches(&self.index, topic).iter();
        let mut subscriptions =
            matching.filter_map(|key| self.patterns[key.0].subscribers().get(addr));
        subscriptions.any(Subscriber::is_logged)
    }

    /// A non-shared subscription of the session under which it may get the retained message of
    /// `topic` again. `is_own` means that the session's client has published that message.
    pub(crate) fn repeat_subscriber(
        &self,
        addr: SessionAddr,
        topic: &str,
        is_own: bool,
        cache: &mut RouterCache,
    ) -> Option<Subscriber> {
        let matching = cache.matches(&self.index, topic).iter();
        let subscribers = matching.filter_map(|key| self.patterns[key.0].subscribers().get(addr));
        subscribers.copied().find(|subscriber| {
            let options = subscriber.options;
            options.retain_handling != RetainHandling::Never && !(options.no_local && is_own)
        })
    }

    /// Returns whether any session on this node reads `topic` from the message log.
    pub(crate) fn has_log_reader(&self, topic: &str, cache: &mut RouterCache) -> bool {
        let matching = cache.matches(&self.index, topic).iter();
        let mut subscriptions = matching.flat_map(|key| self.patterns[key.0].subscribers().iter());
        subscriptions.any(Subscriber::is_logged)
    }

    /// Returns the group of a shared filter, if it has members on this node.
    pub(crate) fn group_number(&self, filter: &TopicFilter) -> Option<GroupNumber> {
        self.group_by_filter(filter)
            .map(|group| group.identity.number)
    }

    /// Finds the recipients of a message: one target per matching session of `this_reactor`, the
    /// other reactors with subscribers, and one member of each selected group.
    pub(crate) fn route(
        &self,
        message: &MessageRef<'_>,
        groups: GroupSelection<'_>,
        this_reactor: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        let selection = self.selection_context(message, None);
        let matching = cache.matches(&self.index, message.topic);
        // If several patterns match, a stamp unique to this message lets `Recipients::add` merge a
        // session's overlapping subscriptions into one target.
        let match_stamp = (matching.len() > 1).then(|| sessions.next_match_stamp());
        // Whether logged subscriptions get this message from the log rather than from here.
        let is_logged = self.is_logged_qos(message.meta.qos);
        let is_live = |key: &PatternKey| self.patterns[key.0].has_live_subscribers();
        let has_only_log_readers = is_logged && !matching.iter().any(is_live);
        for key in matching {
            let pattern = &self.patterns[key.0];
            for (reactor, subscribers) in pattern.subscribers().by_reactor() {
                if has_only_log_readers {
                    break;
                }
                if reactor == this_reactor {
                    let max = self.max_direct_targets;
                    recipients.add_within(max, subscribers, message, match_stamp, sessions);
                // Skip a reactor whose subscribers will all read the message from the log.
                } else if !is_logged
                    || pattern.has_live_subscribers()
                        && !subscribers.iter().all(Subscriber::is_logged)
                {
                    recipients.other_reactors.insert(reactor);
                }
            }
            for group in pattern.groups() {
                if groups.contains(group.identity.number)
                    && let Some(member) = group.choose(&selection)
                {
                    recipients.add_member(member, &group.identity, this_reactor);
                }
            }
        }
        self.remove_logged_targets(message, recipients);
    }

    /// Returns whether `topic` has live subscribers outside of groups, and which of the selected
    /// groups it matches.
    pub(crate) fn live_matches(
        &self,
        topic: &str,
        groups: GroupSelection<'_>,
        cache: &mut RouterCache,
    ) -> (bool, Vec<&TopicFilter>) {
        let mut has_subscribers = false;
        let mut matching_groups = Vec::new();
        for key in cache.matches(&self.index, topic) {
            let pattern = &self.patterns[key.0];
            has_subscribers |= pattern.has_live_subscribers();
            for group in pattern.groups() {
                if groups.contains(group.identity.number) {
                    matching_groups.push(&group.identity.filter);
                }
            }
        }
        (has_subscribers, matching_groups)
    }

    /// Returns whether messages of this QoS reach logged subscriptions through the message log.
    pub(crate) fn is_logged_qos(&self, qos: QoS) -> bool {
        self.keep_qos_0 || qos != QoS::AtMostOnce
    }

    /// Removes the targets that will get the message from the log instead.
    pub(crate) fn remove_logged_targets(
        &self,
        message: &MessageRef<'_>,
        recipients: &mut Recipients,
    ) {
        if self.is_logged_qos(message.meta.qos) {
            recipients.targets.retain(|target| !target.is_logged);
        }
    }

    /// Finds the sessions of `this_reactor` that get a message read from the log: those with a
    /// logged subscription that the publisher's node already knew when the message was published.
    pub(crate) fn route_from_log(
        &self,
        message: &MessageRef<'_>,
        origin: LogOrigin,
        this_reactor: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        self.add_local_subscribers(message, this_reactor, cache, sessions, recipients);
        self.keep_log_readers(message, origin, this_reactor, cache, sessions, recipients);
    }

    /// Removes the targets that do not get this message from the log.
    pub(crate) fn keep_log_readers(
        &self,
        message: &MessageRef<'_>,
        origin: LogOrigin,
        this_reactor: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &Sessions,
        recipients: &mut Recipients,
    ) {
        let matching = cache.matches(&self.index, message.topic);
        // A session may match through several subscriptions, and only one needs to be old enough.
        recipients.targets.retain(|target| {
            target.is_logged && {
                let addr = SessionAddr {
                    reactor: this_reactor,
                    session: target.session,
                };
                let session = &sessions[target.session].session;
                self.wants_logged_message(matching, addr, origin, session.client_id())
            }
        });
    }

    /// Adds the non-shared subscribers, both live and logged, of the next slice of a broadcast. That
    /// starts at `first`, and has at most `limit` subscribers of each filter. Returns the session at
    /// which the following one starts, if there is one.
    pub(crate) fn route_slice(
        &self,
        message: &MessageRef<'_>,
        first: SessionAddr,
        limit: usize,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) -> Option<SessionKey> {
        let matching = cache.matches(&self.index, message.topic);
        let subscribers_of =
            |key: &PatternKey| self.patterns[key.0].subscribers().starting_at(first);
        let beyond = matching
            .iter()
            .filter_map(|key| subscribers_of(key).nth(limit));
        let end = beyond.map(|subscriber| subscriber.addr.session).min();
        let is_in_slice =
            |subscriber: &&Subscriber| end.is_none_or(|end| subscriber.addr.session < end);
        let match_stamp = (matching.len() > 1).then(|| sessions.next_match_stamp());
        for key in matching {
            for subscriber in subscribers_of(key).take_while(is_in_slice) {
                recipients.add(slice::from_ref(subscriber), message, match_stamp, sessions);
            }
        }
        end
    }

    /// Adds the session at `addr`, if one of its non-shared subscriptions matches.
    pub(crate) fn route_to(
        &self,
        message: &MessageRef<'_>,
        addr: SessionAddr,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        let matching = cache.matches(&self.index, message.topic);
        let match_stamp = (matching.len() > 1).then(|| sessions.next_match_stamp());
        for key in matching {
            if let Some(subscriber) = self.patterns[key.0].subscribers().get(addr) {
                recipients.add(slice::from_ref(subscriber), message, match_stamp, sessions);
            }
        }
    }

    /// Like [`Self::route_from_log`], but considers only the session at `addr`.
    pub(crate) fn route_from_log_to(
        &self,
        message: &MessageRef<'_>,
        origin: LogOrigin,
        addr: SessionAddr,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        let matching = cache.matches(&self.index, message.topic);
        let client = sessions[addr.session].session.client_id();
        if self.wants_logged_message(matching, addr, origin, client) {
            self.route_to(message, addr, cache, sessions, recipients);
        }
    }

    /// Returns whether the session has a logged subscription to one of the `matching` patterns that
    /// predates the message and does not exclude it through the No Local option.
    fn wants_logged_message(
        &self,
        matching: &[PatternKey],
        addr: SessionAddr,
        origin: LogOrigin,
        client: &ClientId,
    ) -> bool {
        let mut subscribers = matching
            .iter()
            .filter_map(|key| self.patterns[key.0].subscribers().get(addr));
        let is_own_message = || origin.publisher == Some(ClientHash::from_client(client));
        subscribers.any(|subscriber| {
            subscriber.was_subscribed_at(origin.view_revision)
                && !(subscriber.options.no_local && is_own_message())
        })
    }

    /// Adds the matching non-shared subscribers of `this_reactor`, both live and logged.
    fn add_local_subscribers(
        &self,
        message: &MessageRef<'_>,
        this_reactor: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        let matching = cache.matches(&self.index, message.topic);
        let match_stamp = (matching.len() > 1).then(|| sessions.next_match_stamp());
        for key in matching {
            for subscribers in self.patterns[key.0].subscribers().on_reactor(this_reactor) {
                let max = self.max_direct_targets;
                recipients.add_within(max, subscribers, message, match_stamp, sessions);
            }
        }
    }

    /// Finds the recipients of a message passed on by another reactor. Covers only the sessions of
    /// `this_reactor`. Groups are skipped, because the sending reactor has already chosen a member
    /// of each.
    pub(crate) fn route_dispatched(
        &self,
        message: &MessageRef<'_>,
        this_reactor: ReactorNumber,
        cache: &mut RouterCache,
        sessions: &mut Sessions,
        recipients: &mut Recipients,
    ) {
        self.add_local_subscribers(message, this_reactor, cache, sessions, recipients);
        self.remove_logged_targets(message, recipients);
    }

    /// Chooses another member of `group` for a message that `failed_member` could not take. Adds no
    /// target if there is no suitable one.
    pub(crate) fn route_to_fallback_member(
        &self,
        group: GroupNumber,
        failed_member: SessionAddr,
        reason: RedispatchReason,
        message: &MessageRef<'_>,
        this_reactor: ReactorNumber,
        recipients: &mut Recipients,
    ) {
        // `choose` may return a disconnected member or, as a last resort, the failed one.
        let allows_offline = matches!(reason, RedispatchReason::QueueFull { .. });
        let selection = self.selection_context(message, Some((failed_member, reason)));
        if let Some(group) = self.group_by_number(group)
            && let Some(member) = match reason {
                RedispatchReason::TooLarge {
                    min_packet_bytes, ..
                } => group.next_accepting(failed_member, min_packet_bytes),
                _ => group.choose(&selection),
            }
            && member.subscriber.addr != failed_member
            && (allows_offline || member.is_connected())
        {
            recipients.add_member(member, &group.identity, this_reactor);
        }
        // Record on the new target how many members have been tried, so that retries are bounded.
        for target in recipients.all_targets_mut() {
            target.attempts = reason.attempts();
            target.min_packet_bytes = reason.min_packet_bytes();
        }
    }

    /// Returns the group's members whose sessions are on `reactor`.
    pub(crate) fn members_on(
        &self,
        group: GroupNumber,
        reactor: ReactorNumber,
    ) -> Vec<SessionHandle> {
        let members = self.group_by_number(group).into_iter();
        let members = members.flat_map(Group::members);
        let local = members.filter(|member| member.subscriber.addr.reactor == reactor);
        let handles = local.map(|member| SessionHandle {
            key: member.subscriber.addr.session,
            number: member.session_number,
        });
        handles.collect()
    }

    /// Returns whether `filter` is shared and has a local member with QoS 1 or 2.
    pub(crate) fn has_reliable_member(&self, filter: &TopicFilter) -> bool {
        self.group_by_filter(filter)
            .is_some_and(Group::has_reliable_member)
    }

    /// Returns the group of a shared filter, if any of its local members is connected.
    pub(crate) fn connected_group(&self, filter: &TopicFilter) -> Option<GroupNumber> {
        let group = self.group_number(filter)?;
        self.has_connected_member(group).then_some(group)
    }

    /// Returns whether a connected local member has no queued messages, although it is busy.
    pub(crate) fn has_member_with_room(&self, filter: &TopicFilter) -> bool {
        self.group_by_filter(filter)
            .is_some_and(Group::has_member_with_room)
    }

    /// Returns whether a connected local member is not busy.
    pub(crate) fn has_ready_member(&self, filter: &TopicFilter) -> bool {
        self.group_by_filter(filter)
            .is_some_and(Group::has_ready_member)
    }

    pub(crate) fn has_connected_member(&self, group: GroupNumber) -> bool {
        self.group_by_number(group)
            .is_some_and(Group::has_connected_member)
    }

    /// Chooses one local member of the given group for a message.
    pub(crate) fn route_to_group(
        &self,
        group_number: GroupNumber,
        message: &MessageRef<'_>,
        this_reactor: ReactorNumber,
        recipients: &mut Recipients,
    ) {
        let selection = self.selection_context(message, None);
        if let Some(group) = self.group_by_number(group_number)
            && let Some(member) = group.choose(&selection)
        {
            recipients.add_member(member, &group.identity, this_reactor);
        }
    }

    fn group_by_number(&self, group_number: GroupNumber) -> Option<&Group> {
        let (key, filter) = self.groups.get(&group_number)?;
        self.patterns[key.0].group(filter.share_group()?)
    }

    fn selection_context<'a>(
        &self,
        message: &MessageRef<'a>,
        failed_member: Option<(SessionAddr, RedispatchReason)>,
    ) -> SelectionContext<'a> {
        SelectionContext {
            strategy: self.strategy,
            hash_seed: self.hash_seed,
            topic: message.topic,
            publisher: message.meta.publisher,
            failed_member,
        }
    }
}
