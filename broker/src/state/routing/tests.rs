//! Tests of the router: overlapping subscriptions, No Local, and the choice of a group member.
//!
//! Messages whose publisher does not matter come from client 9, which has no session.

use std::num::NonZeroU32;

use quorate_model::ids::{Epoch, Revision};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::message::MessageMeta;
use quorate_mqtt::packet::{Connect, SubscriptionOptions};
use quorate_mqtt::session::{ConnectParams, Session};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

use super::*;
use crate::state::session::Target;
use crate::util::ids::SessionKey;

const THIS_REACTOR: ReactorNumber = ReactorNumber(1);
const OTHER_REACTOR: ReactorNumber = ReactorNumber(2);
const GROUP: &str = "$share/g/t";

/// A router, with the sessions of `THIS_REACTOR` and its cache of recent topic matches.
struct Fixture {
    router: Router,
    cache: RouterCache,
    sessions: Sessions,
}

impl Fixture {
    fn new(strategy: SharedStrategy) -> Self {
        Self {
            router: Router::new(7, strategy, false, usize::MAX),
            cache: Router::new_cache(),
            sessions: Sessions::new(7, &Limits::default(), Default::default()),
        }
    }

    /// Creates a session with the client ID `client{number}`.
    fn add_session(&mut self, number: u64) -> SessionKey {
        let id = format!("client{number}");
        let connect = Connect::new(Version::V5, &id);
        let assign_id = || ClientId::new("assigned").unwrap();
        let params = ConnectParams::negotiate(&connect, &Limits::default(), assign_id).unwrap();
        let now = MonotonicTime::from_millis(1);
        let session = Session::open(params, SessionNumber(number), now);
        self.sessions.insert(
            session,
            Epoch::new(Revision::new(number)),
            crate::runtime::fixture::anonymous(),
        )
    }

    fn subscribe(&mut self, session: SessionKey, filter_str: &str, options: SubscriptionOptions) {
        self.subscribe_with_id(session, filter_str, options, None);
    }

    fn subscribe_with_id(
        &mut self,
        session: SessionKey,
        filter_str: &str,
        options: SubscriptionOptions,
        subscription_id: Option<NonZeroU32>,
    ) -> SubscribeOutcome {
        let number = self.sessions.handle(session).number;
        let subscriber = Subscriber {
            addr: local_addr(session),
            subscription_id,
            options,
            logged_since: Subscriber::LIVE,
        };
        self.router
            .subscribe(subscriber, number, &filter(filter_str))
    }

    /// Adds a session that subscribes to `GROUP`.
    fn add_member(&mut self, number: u64) -> SessionKey {
        let member = self.add_session(number);
        self.subscribe(member, GROUP, with_qos(QoS::AtLeastOnce));
        member
    }

    fn set_connected(&self, member: SessionKey, is_connected: bool) {
        self.router.set_connected(local_addr(member), is_connected);
    }

    fn set_busy(&self, member: SessionKey, is_busy: bool) {
        self.router.set_busy(local_addr(member), is_busy);
    }

    /// Returns the members that get the next `count` messages.
    fn choose(&mut self, count: usize) -> Vec<SessionKey> {
        (0..count).map(|_| self.receivers("t", 9)[0]).collect()
    }

    /// Returns the member that takes over from `failed`, and the attempts recorded on its target.
    fn fallback(
        &self,
        group: GroupNumber,
        failed: SessionKey,
        reason: RedispatchReason,
    ) -> Option<(SessionKey, u8)> {
        let mut recipients = Recipients::default();
        self.router.route_to_fallback_member(
            group,
            local_addr(failed),
            reason,
            &message("t", None),
            THIS_REACTOR,
            &mut recipients,
        );
        let target = recipients.targets.first()?;
        Some((target.session, target.attempts))
    }

    /// Subscribes a session as if it belonged to `OTHER_REACTOR`.
    fn subscribe_on_other_reactor(&mut self, session: SessionKey, filter_str: &str) {
        let subscriber = Subscriber {
            addr: remote_addr(session),
            subscription_id: None,
            options: with_qos(QoS::AtLeastOnce),
            logged_since: Subscriber::LIVE,
        };
        // An arbitrary session number that no other session in these tests has.
        let number = SessionNumber(99);
        self.router
            .subscribe(subscriber, number, &filter(filter_str));
    }

    /// Routes a message published by the client `client{publisher}`.
    fn route(&mut self, topic: &str, publisher: u64) -> Recipients {
        let mut recipients = Recipients::default();
        let cache = &mut self.cache;
        let sessions = &mut self.sessions;
        let message = message(topic, Some(publisher));
        self.router.route(
            &message,
            GroupSelection::AllExcept(&[]),
            THIS_REACTOR,
            cache,
            sessions,
            &mut recipients,
        );
        recipients
    }

    /// Routes a message and returns its deliveries on `THIS_REACTOR`: one per session, with the QoS
    /// and subscription IDs to use.
    fn targets(&mut self, topic: &str, publisher: u64) -> Vec<Target> {
        self.route(topic, publisher).targets
    }

    fn receivers(&mut self, topic: &str, publisher: u64) -> Vec<SessionKey> {
        let targets = self.targets(topic, publisher);
        targets.iter().map(|target| target.session).collect()
    }
}

fn message(topic: &str, publisher: Option<u64>) -> MessageRef<'_> {
    let meta = MessageMeta {
        qos: QoS::ExactlyOnce,
        retain: false,
        expires: MonotonicTime::NEVER,
        publisher: publisher.map(|number| {
            ClientHash::from_client(&ClientId::new(format!("client{number}")).unwrap())
        }),
    };
    MessageRef::new(meta, topic, &[], b"")
}

fn local_addr(session: SessionKey) -> SessionAddr {
    let reactor = THIS_REACTOR;
    SessionAddr { reactor, session }
}

fn remote_addr(session: SessionKey) -> SessionAddr {
    let reactor = OTHER_REACTOR;
    SessionAddr { reactor, session }
}

fn filter(filter_str: &str) -> TopicFilter {
    TopicFilter::new(filter_str).unwrap()
}

fn with_qos(qos: QoS) -> SubscriptionOptions {
    SubscriptionOptions::from_qos(qos)
}

#[test]
fn overlapping_subscriptions_yield_one_target() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let session_a = fixture.add_session(1);
    let session_b = fixture.add_session(2);
    let ids = [11, 12, 13].map(NonZeroU32::new);
    for (filter_str, qos, id) in [
        ("a/b", QoS::AtMostOnce, ids[0]),
        ("a/+", QoS::ExactlyOnce, ids[1]),
        ("#", QoS::AtLeastOnce, ids[2]),
    ] {
        fixture.subscribe_with_id(session_a, filter_str, with_qos(qos), id);
    }
    fixture.subscribe(session_b, "a/#", with_qos(QoS::AtMostOnce));
    let mut targets = fixture.targets("a/b", 9);
    targets.sort_by_key(|target| target.session);
    assert_eq!(targets.len(), 2);
    assert_eq!(targets[0].qos, QoS::ExactlyOnce);
    let mut actual_ids: Vec<_> = targets[0].subscription_id.into_iter().collect();
    actual_ids.extend(&targets[0].extra_subscription_ids);
    actual_ids.sort_unstable();
    assert_eq!(actual_ids, ids.map(Option::unwrap));
    assert_eq!(targets[1].session, session_b);
    assert_eq!(targets[1].qos, QoS::AtMostOnce);
}

#[test]
fn no_local_excludes_only_own_messages() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let session_a = fixture.add_session(1);
    let session_b = fixture.add_session(2);
    let mut options = with_qos(QoS::AtMostOnce);
    options.no_local = true;
    fixture.subscribe(session_a, "a", options);
    fixture.subscribe(session_b, "a", options);
    assert_eq!(fixture.receivers("a", 1), [session_b]);
    assert_eq!(fixture.receivers("a", 2), [session_a]);
    // A second subscription without No Local does receive the client's own messages.
    fixture.subscribe(session_a, "+", with_qos(QoS::AtMostOnce));
    assert_eq!(fixture.receivers("a", 1), [session_b, session_a]);
}

#[test]
fn first_and_last_subscriber_are_reported() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let session_a = fixture.add_session(1);
    let session_b = fixture.add_session(2);
    for filter_str in ["a", "a/#", "$share/g/a"] {
        let filter = filter(filter_str);
        let mut subscribe = |session| {
            fixture.subscribe_with_id(session, filter_str, with_qos(QoS::AtMostOnce), None)
        };
        let outcome = |existed, is_first| SubscribeOutcome {
            existed,
            is_first,
            is_last: false,
        };
        assert_eq!(subscribe(session_a), outcome(false, true), "{filter_str}");
        assert_eq!(subscribe(session_b), outcome(false, false), "{filter_str}");
        assert_eq!(subscribe(session_a), outcome(true, false), "{filter_str}");
        let was_last = [session_a, session_b, session_b]
            .map(|session| fixture.router.unsubscribe(local_addr(session), &filter));
        assert_eq!(was_last, [false, true, false], "{filter_str}");
    }
    assert!(fixture.router.index.is_empty());
    assert!(fixture.router.patterns.is_empty());
    assert!(fixture.router.groups.is_empty());
}

#[test]
fn groups_choose_by_their_strategy() {
    use SharedStrategy as S;
    for strategy in [
        S::Random,
        S::RoundRobin,
        S::Sticky,
        S::Local,
        S::HashClientId,
        S::HashTopic,
    ] {
        let mut fixture = Fixture::new(strategy);
        let members = [1, 2, 3].map(|number| fixture.add_session(number));
        for member in members {
            fixture.subscribe(member, "$share/g/#", with_qos(QoS::AtLeastOnce));
        }
        let mut choose = |topic: &str, publisher| fixture.receivers(topic, publisher)[0];
        let same_topic: Vec<_> = (0..30).map(|index| choose("t", index % 10)).collect();
        let same_client: Vec<_> = (0..30)
            .map(|index| choose(&format!("t{index}"), 4))
            .collect();
        let distinct_members = |chosen: &[SessionKey]| {
            members
                .iter()
                .filter(|member| chosen.contains(member))
                .count()
        };
        let by_topic = distinct_members(&same_topic);
        let by_client = distinct_members(&same_client);
        // The number of members chosen for (one topic from many clients, many topics from one
        // client).
        let expected = match strategy {
            // `Local` is round-robin among the members on the publisher's node.
            S::Random | S::RoundRobin | S::Local => (3, 3),
            S::Sticky => (1, 1),
            S::HashClientId => (3, 1),
            S::HashTopic => (1, 3),
        };
        assert_eq!((by_topic, by_client), expected, "{strategy:?}");
    }
}

#[test]
fn group_prefers_connected_members() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let members = [1, 2, 3].map(|number| fixture.add_member(number));
    fixture.set_connected(members[1], false);
    assert!(!fixture.choose(8).contains(&members[1]));
    fixture.set_connected(members[0], false);
    fixture.set_connected(members[2], false);
    // With all members offline, one of them still gets the message queued.
    assert_eq!(fixture.receivers("t", 9).len(), 1);
    fixture.set_connected(members[2], true);
    assert_eq!(fixture.choose(8), [members[2]; 8]);
}

#[test]
fn only_connected_members_are_counted() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let [offline, leaving, staying] = [1, 2, 3].map(|number| fixture.add_member(number));
    let shared = filter(GROUP);
    fixture.set_connected(offline, false);
    for member in [offline, offline, staying] {
        fixture.router.recount(local_addr(member), &shared);
        fixture.subscribe(member, GROUP, with_qos(QoS::AtMostOnce));
        assert_eq!(fixture.router.connected_count(&shared), Some(2));
    }
    for (member, count) in [(offline, Some(2)), (leaving, Some(1)), (staying, None)] {
        fixture.router.unsubscribe(local_addr(member), &shared);
        assert_eq!(fixture.router.connected_count(&shared), count);
    }
}

#[test]
fn sticky_member_is_kept_while_others_leave() {
    let mut fixture = Fixture::new(SharedStrategy::Sticky);
    let [first, second, last] = [1, 2, 3].map(|number| fixture.add_member(number));
    fixture.set_connected(first, false);
    fixture.set_connected(second, false);
    assert_eq!(fixture.choose(1), [last]);
    fixture.set_connected(second, true);
    let shared = filter(GROUP);
    for leaving in [first, second] {
        fixture.router.unsubscribe(local_addr(leaving), &shared);
        assert_eq!(fixture.choose(2), [last; 2]);
    }
    assert!(fixture.router.has_reliable_member(&shared));
    fixture.subscribe(last, GROUP, with_qos(QoS::AtMostOnce));
    assert!(!fixture.router.has_reliable_member(&shared));
    assert!(fixture.router.unsubscribe(local_addr(last), &shared));
}

#[test]
fn memberships_share_one_state_that_ends_with_the_last() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let member = fixture.add_member(1);
    fixture.subscribe(member, "$share/other/t", with_qos(QoS::AtLeastOnce));
    fixture.set_busy(member, true);
    for group in [GROUP, "$share/other/t"].map(filter) {
        assert!(!fixture.router.has_ready_member(&group));
        assert_eq!(fixture.router.members.len(), 1);
        fixture.router.unsubscribe(local_addr(member), &group);
    }
    assert!(fixture.router.members.is_empty());
}

/// A member is busy while messages are queued for it.
#[test]
fn group_avoids_busy_members() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let members = [1, 2, 3].map(|number| fixture.add_member(number));
    let shared = filter(GROUP);
    fixture.set_busy(members[0], true);
    assert!(!fixture.choose(6).contains(&members[0]));
    assert!(fixture.router.has_ready_member(&shared));
    // When all members are busy, all get messages.
    fixture.set_busy(members[1], true);
    fixture.set_busy(members[2], true);
    assert!(!fixture.router.has_ready_member(&shared));
    let chosen = fixture.choose(6);
    assert!(members.iter().all(|member| chosen.contains(member)));
    // Consuming a message resets a member's load, as `set_busy` does here. Member 0
    // consumes nothing, so it is chosen after the others.
    for _ in 0..3 {
        fixture.set_busy(members[1], true);
        fixture.set_busy(members[2], true);
        assert!(!fixture.choose(6)[..2].contains(&members[0]));
    }
}

#[test]
fn refused_message_is_offered_to_every_member() {
    // Each case is (strategy, number of busy members). These two always pick the same member first.
    let with_affinity = [SharedStrategy::HashTopic, SharedStrategy::Sticky];
    let with_affinity = with_affinity.map(|strategy| (strategy, 4));
    // Round robin normally prefers members that are not busy, but those may be the ones that refuse
    // the message, so the busy members must be tried too.
    let round_robin = [4, 2, 1, 0].map(|busy_count| (SharedStrategy::RoundRobin, busy_count));
    for (strategy, busy_count) in with_affinity.into_iter().chain(round_robin) {
        let mut fixture = Fixture::new(strategy);
        let members = [1, 2, 3, 4].map(|number| fixture.add_member(number));
        for (member, index) in members.into_iter().zip(0..) {
            fixture.set_busy(member, index < busy_count);
        }
        let first = &fixture.targets("t", 9)[0];
        let group = first.group_number().unwrap();
        let mut last = first.session;
        let mut attempted = vec![last];
        for attempts in 1..4 {
            let reason = RedispatchReason::QueueFull { attempts };
            last = fixture.fallback(group, last, reason).unwrap().0;
            attempted.push(last);
        }
        assert!(
            members.iter().all(|member| attempted.contains(member)),
            "{attempted:?}"
        );
    }
}

#[test]
fn fallback_is_never_the_failed_member() {
    let mut fixture = Fixture::new(SharedStrategy::Sticky);
    let failed = fixture.add_member(1);
    let group = fixture.targets("t", 9)[0].group_number().unwrap();
    let disconnected = RedispatchReason::Disconnected { attempts: 1 };
    let full = RedispatchReason::QueueFull { attempts: 1 };
    let refused = RedispatchReason::LoggedMessageRefused { attempts: 1 };
    assert_eq!(fixture.fallback(group, failed, disconnected), None);
    assert_eq!(fixture.fallback(group, failed, full), None);
    let other = fixture.add_member(2);
    assert_eq!(
        fixture.fallback(group, failed, disconnected),
        Some((other, 1))
    );
    // An offline member is a fallback only for `QueueFull`.
    fixture.set_connected(other, false);
    assert_eq!(fixture.fallback(group, failed, disconnected), None);
    assert_eq!(fixture.fallback(group, failed, full), Some((other, 1)));
    assert_eq!(fixture.fallback(group, failed, refused), None);
    assert!(fixture.router.has_connected_member(group));
    fixture.set_connected(failed, false);
    assert!(!fixture.router.has_connected_member(group));
    let shared = filter(GROUP);
    fixture.router.unsubscribe(local_addr(failed), &shared);
    fixture.router.unsubscribe(local_addr(other), &shared);
    assert_eq!(fixture.fallback(group, failed, full), None);
}

#[test]
fn other_reactor_gets_message_once_and_finds_its_subscribers() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let session_a = fixture.add_session(1);
    let session_b = fixture.add_session(2);
    for filter_str in ["a", "a/#", "+"] {
        fixture.subscribe_on_other_reactor(session_a, filter_str);
        fixture.subscribe_on_other_reactor(session_b, filter_str);
    }
    let recipients = fixture.route("a", 9);
    assert!(recipients.targets.is_empty() && recipients.is_matched());
    assert_eq!(
        recipients.other_reactors.collect::<Vec<_>>(),
        [OTHER_REACTOR]
    );
    fixture.subscribe(session_a, "a", with_qos(QoS::AtMostOnce));
    let recipients = fixture.route("a", 9);
    assert_eq!(recipients.targets.len(), 1);
    assert_eq!(
        recipients.other_reactors.collect::<Vec<_>>(),
        [OTHER_REACTOR]
    );

    // The other reactor then routes the message again, to its own sessions only.
    let mut on_other_reactor = Recipients::default();
    let cache = &mut fixture.cache;
    let sessions = &mut fixture.sessions;
    let message = message("a", Some(9));
    fixture.router.route_dispatched(
        &message,
        OTHER_REACTOR,
        cache,
        sessions,
        &mut on_other_reactor,
    );
    let receivers: Vec<_> = on_other_reactor
        .targets
        .iter()
        .map(|target| target.session)
        .collect();
    assert_eq!(receivers, [session_a, session_b]);
    assert!(on_other_reactor.other_reactors.is_empty());
}

#[test]
fn group_balances_across_reactors() {
    let mut fixture = Fixture::new(SharedStrategy::RoundRobin);
    let session_a = fixture.add_member(1);
    fixture.subscribe_on_other_reactor(session_a, GROUP);
    let mut counts = [0, 0];
    for _ in 0..10 {
        let recipients = fixture.route("t", 9);
        assert_eq!(
            recipients.targets.len() + recipients.remote_members.len(),
            1
        );
        counts[0] += recipients.targets.len();
        // `remote_members` are the chosen group members that belong to other reactors. They are
        // addressed directly, so `other_reactors` stays empty.
        for member in recipients.remote_members {
            assert_eq!(
                (member.reactor, member.session_number),
                (OTHER_REACTOR, SessionNumber(99))
            );
            counts[1] += 1;
        }
        assert!(recipients.other_reactors.is_empty());
    }
    assert_eq!(counts, [5, 5]);
}
