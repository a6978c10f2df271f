//! Tests of authorisation on every path by which a message enters or leaves the broker, and of
//! revocation.
//!
//! To show that a message is not delivered, a test sends an allowed one after it on the same path,
//! and expects that one first.

use std::num::NonZeroU16;
use std::ops::Deref;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use quorate_broker::{BrokerConfig, ControlPlane, Metrics, ServingLease};
use quorate_conf::DenyAction;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{
    Action, NameMatcher, PasswordHash, Permission, Rule, RuleId, RuleTopic,
};
use quorate_model::cluster::ban::Ban;
use quorate_model::retained::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode::{self, NotAuthorized};
use quorate_mqtt::version::Version::{self, V5};
use tokio::time::Instant;

use crate::support::{
    Client, EVERY_QOS, TEST_TIMEOUT, TestBroker, VERSIONS, last_will, message, persistent_connect,
    retained_message, tenants, to_packet_id, wait_until,
};

const PASSWORD: &[u8] = b"pencil";
static HASH: LazyLock<PasswordHash> =
    LazyLock::new(|| quorate_auth::password::hash(PASSWORD).unwrap());

/// A broker, with the means to change its users and rules.
struct Cluster(TestBroker);

impl Deref for Cluster {
    type Target = TestBroker;

    fn deref(&self) -> &TestBroker {
        &self.0
    }
}

impl Cluster {
    /// Starts with a rule that allows everything, so that each denial is a revocation.
    fn start() -> Self {
        Self::with_config(|_| {})
    }

    fn with_config(configure: impl FnOnce(&mut BrokerConfig)) -> Self {
        let cluster = Self(TestBroker::with_config(configure));
        let rule = Rule::new(Permission::Allow, Action::All, RuleTopic::Any);
        cluster.add_rule(rule, 1);
        cluster
    }

    fn with_log() -> Self {
        let cluster = Self::start();
        cluster.control_plane.enable_message_log();
        cluster
    }

    fn edit(&self, edit: Edit) {
        let command = Command::Access(Box::new(AccessCommand::Edit(edit)));
        self.control_plane.commit(command);
    }

    fn add_rule(&self, rule: Rule, priority: i32) -> RuleId {
        let edit = AccessCommand::Edit(Edit::add_rule(self.tenant, rule, priority));
        let command = Command::Access(Box::new(edit));
        let done = Box::new(|result: Result<_, _>| assert!(result.is_ok()));
        self.control_plane.propose(vec![command], done);
        let mut id = None;
        (self.control_plane).view(&mut |view| {
            id = view
                .policy()
                .rules_of(self.tenant)
                .last()
                .map(|rule| rule.id);
        });
        id.unwrap()
    }

    /// Denies `action` to the clients whose ID starts with `prefix`.
    fn deny_topic(&self, prefix: &str, action: Action, topic: RuleTopic) -> RuleId {
        let rule = Rule {
            client: NameMatcher::regex(&format!("^{prefix}")).unwrap(),
            ..Rule::new(Permission::Deny, action, topic)
        };
        self.add_rule(rule, 0)
    }

    fn deny(&self, prefix: &str, action: Action, filter: &str) -> RuleId {
        self.deny_topic(prefix, action, RuleTopic::filter(filter).unwrap())
    }

    /// Allows `client` to join the group `g`, which keeps all other clients out of it.
    fn protect_group_for(&self, client: &str) -> RuleId {
        let mut rule = Rule::new(Permission::Allow, Action::Subscribe, RuleTopic::Any);
        rule.client = NameMatcher::exact(client).unwrap();
        rule.set_group("g").unwrap();
        self.add_rule(rule, 2)
    }

    fn remove_rule(&self, id: RuleId) {
        self.edit(Edit::RemoveRule { id });
    }

    fn add_user(&self, name: &str, is_superuser: bool) {
        self.edit(Edit::AddUser {
            name: tenants::user(name),
            password: HASH.clone(),
            is_superuser,
            replace: true,
        });
    }

    fn remove_user(&self, name: &str) {
        let name = tenants::user(name);
        self.edit(Edit::RemoveUser { name });
    }

    /// Connects a clean session whose client ID is the user's name.
    fn log_in(&self, user: &str) -> Client {
        self.connect(&as_user(user, Connect::new(V5, user)))
    }

    fn metrics(&self) -> &Metrics {
        self.broker().metrics()
    }

    fn wait_for_denied_publishes(&self, count: u64) {
        wait_until(|| self.metrics().denied_publishes.load(Ordering::Relaxed) == count);
    }

    fn wait_for_withheld(&self, count: u64) {
        wait_until(|| self.metrics().withheld.load(Ordering::Relaxed) >= count);
    }

    fn wait_for_routes(&self, count: usize) {
        wait_until(|| self.control_plane.route_count() == count);
    }

    /// Publishes at QoS 1 from a new anonymous connection, with each topic as its own payload.
    fn publish_all(&self, topics: &[&str]) {
        send_all(&mut self.client(V5, "publisher"), topics);
    }
}

fn as_user<'a>(user: &'a str, connect: Connect<'a>) -> Connect<'a> {
    Connect {
        user_name: Some(user),
        password: Some(PASSWORD),
        ..connect
    }
}

fn with_will<'a>(topic: &'a str, connect: Connect<'a>) -> Connect<'a> {
    Connect {
        will: Some(last_will(topic, AtLeastOnce, topic.as_bytes())),
        ..connect
    }
}

/// Lets the client receive one QoS 1 or 2 message at a time, so that the others are queued.
fn one_at_a_time(connect: Connect<'_>) -> Connect<'_> {
    Connect {
        receive_maximum: NonZeroU16::new(1),
        ..connect
    }
}

fn send_all(publisher: &mut Client, topics: &[&str]) {
    for topic in topics {
        publisher.publish(&message(topic, AtLeastOnce, topic.as_bytes()));
    }
}

#[track_caller]
fn expect_all(subscriber: &mut Client, topics: &[&str]) {
    for topic in topics {
        subscriber.expect_and_ack(topic, topic.as_bytes());
    }
}

#[track_caller]
fn expect_subscribe_refused(client: &mut Client, filter: &str) {
    let codes = client.subscribe(&[(filter, SubscriptionOptions::from_qos(AtLeastOnce))]);
    let expected = if client.version.is_v5() {
        NotAuthorized
    } else {
        ReasonCode::UnspecifiedError
    };
    assert_eq!(codes, [expected], "{filter}");
}

// Publishes.

#[test]
fn denied_publish_is_neither_delivered_nor_retained() {
    let cluster = Cluster::start();
    cluster.deny("client", Action::Publish, "secret");
    let mut watcher = cluster.watcher("#");
    for version in VERSIONS {
        let mut client = cluster.client(version, "client");
        for qos in EVERY_QOS {
            let publish = retained_message("secret", qos, b"x");
            if version.is_v5() && qos != AtMostOnce {
                assert_eq!(client.publish_for_reason(&publish), NotAuthorized);
            } else {
                // MQTT 3 cannot report the error.
                client.publish(&publish);
            }
        }
        send_all(&mut client, &["open"]);
        expect_all(&mut watcher, &["open"]);
    }
    cluster.wait_for_denied_publishes(9);
    (cluster.control_plane).view(&mut |view| assert_eq!(view.retained_count(), 0));
}

#[test]
fn denied_publish_disconnects_if_configured() {
    let cluster = Cluster::with_config(|config| config.auth.deny_action = DenyAction::Disconnect);
    cluster.deny("client", Action::Publish, "secret");
    let mut watcher = cluster.watcher("#");
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let mut client = cluster.client(version, "client");
            client.send_publish(&message("secret", qos, b"x"));
            client.expect_disconnect(NotAuthorized);
        }
    }
    cluster.publish_all(&["open"]);
    expect_all(&mut watcher, &["open"]);
}

#[test]
fn topic_alias_does_not_outlast_a_revocation() {
    let cluster = Cluster::start();
    let mut watcher = cluster.watcher("#");
    let mut client = cluster.client(V5, "client");
    let mut publish = |topic, payload: &[u8]| {
        let mut publish = message(topic, AtLeastOnce, payload);
        publish.topic_alias = NonZeroU16::new(1);
        client.publish_for_reason(&publish)
    };
    assert_eq!(publish("t", b"before"), ReasonCode::Success);
    let denial = cluster.deny("client", Action::Publish, "t");
    assert_eq!(publish("", b"denied"), NotAuthorized);
    cluster.remove_rule(denial);
    assert_eq!(publish("", b"after"), ReasonCode::Success);
    watcher.expect_message("t", b"before");
    watcher.expect_message("t", b"after");
}

/// Another node may have logged the first transmission. Unless its packet ID is released, the log
/// discards the client's next message with that ID as a duplicate.
#[test]
fn denied_qos_2_retransmission_releases_its_packet_id() {
    let cluster = Cluster::with_log();
    cluster.deny("client", Action::Publish, "t");
    let mut client = cluster.connect(&persistent_connect(V5, "client"));
    let mut publish = message("t", ExactlyOnce, b"x");
    publish.duplicate = true;
    // The client must not reuse the ID while a release may have failed.
    cluster.control_plane.log.lose_next_reply();
    client.send_publish(&publish);
    client.expect_disconnect(ReasonCode::ServerBusy);
    let mut client = cluster.connect(&persistent_connect(V5, "client"));
    assert_eq!(client.publish_for_reason(&publish), NotAuthorized);
    // Each time in the session shard and in the object shard.
    assert_eq!(cluster.control_plane.log.released_id_count(), 4);
}

#[test]
fn sys_topics_cannot_be_forged() {
    const TOPICS: [&str; 3] = ["$SYS", "$SYS/a", "$SYS/broker/connection/other/state"];
    const OWN_STATE: &str = "$SYS/broker/connection/forger/state";
    // Without rules, and with a rule that allows everything to a superuser.
    let open = Cluster(TestBroker::start());
    let closed = Cluster::start();
    closed.add_user("root", true);
    let watcher = Connect::new(V5, "watcher");
    let forger = Connect::new(V5, "forger");
    for (cluster, watcher, forger) in [
        (open, watcher.clone(), forger.clone()),
        (closed, as_user("root", watcher), as_user("root", forger)),
    ] {
        // The forger connects first, so that the watcher does not get its `connected` event.
        let mut client = cluster.connect(&forger);
        let mut watcher = cluster.subscriber_with(&watcher, "$SYS/#", AtMostOnce);
        for topic in TOPICS {
            cluster.expect_refusal(&with_will(topic, forger.clone()), NotAuthorized);
            client.publish(&message(topic, AtMostOnce, b"x"));
            let reason = client.publish_for_reason(&retained_message(topic, AtLeastOnce, b"x"));
            assert_eq!(reason, NotAuthorized);
        }
        send_all(&mut client, &[OWN_STATE]);
        expect_all(&mut watcher, &[OWN_STATE]);
    }
}

// Wills.

#[test]
fn denied_will_refuses_the_connect() {
    let cluster = Cluster::start();
    cluster.deny("client", Action::Publish, "secret");
    let mut connected = cluster.client(V5, "client");
    for version in VERSIONS {
        let connect = with_will("secret", Connect::new(version, "client"));
        cluster.expect_refusal(&connect, NotAuthorized);
    }
    connected.expect_nothing_pending();
}

#[test]
fn will_is_not_published_after_a_revocation() {
    let cluster = Cluster::start();
    let mut watcher = cluster.watcher("#");
    let [dropped, _replaced] = ["client-1", "client-2"]
        .map(|id| cluster.connect(&with_will("secret", Connect::new(V5, id))));
    cluster.deny("client", Action::Publish, "secret");
    dropped.close_without_disconnect();
    // In a takeover, the will comes from the cluster state.
    let successor = cluster.connect(&with_will("open", Connect::new(V5, "client-2")));
    cluster.wait_for_denied_publishes(2);
    successor.close_without_disconnect();
    expect_all(&mut watcher, &["open"]);
}

#[test]
fn will_of_a_removed_user_is_not_published() {
    let cluster = Cluster::start();
    cluster.add_user("ann", false);
    cluster.add_user("bob", false);
    let mut bob = cluster.log_in("bob");
    bob.subscribe_to("#", AtMostOnce);
    let mut ann = cluster.connect(&with_will("will", as_user("ann", Connect::new(V5, "ann"))));
    cluster.remove_user("ann");
    ann.expect_disconnect(NotAuthorized);
    cluster.wait_for_denied_publishes(1);
    bob.expect_nothing_pending();
}

#[test]
fn will_of_a_locked_user_is_not_published() {
    let cluster = Cluster::start();
    cluster.add_user("ann", false);
    cluster.add_user("bob", false);
    let mut bob = cluster.log_in("bob");
    bob.subscribe_to("#", AtMostOnce);
    let mut ann = cluster.connect(&with_will("will", as_user("ann", Connect::new(V5, "ann"))));
    cluster.edit(Edit::AddUser {
        name: tenants::user("ann"),
        password: quorate_auth::password::locked(),
        is_superuser: false,
        replace: true,
    });
    ann.expect_disconnect(NotAuthorized);
    cluster.wait_for_denied_publishes(1);
    bob.expect_nothing_pending();
}

#[test]
fn will_of_a_banned_client_is_not_published() {
    let cluster = Cluster::start();
    let mut watcher = cluster.watcher("#");
    let mut banned = cluster.connect(&with_will("will", Connect::new(V5, "banned")));
    cluster.control_plane.commit(Command::Ban {
        subject: tenants::ban_subject("client:banned"),
        ban: Ban {
            reason: String::new(),
            until: None,
        },
    });
    banned.expect_disconnect(ReasonCode::AdministrativeAction);
    cluster.wait_for_denied_publishes(1);
    watcher.expect_nothing_pending();
}

#[test]
fn ban_drops_a_delayed_will_that_would_outlast_it() {
    let cluster = Cluster::start();
    let mut connect = with_will("will", Connect::new(V5, "banned"));
    connect.session_expiry_s = Some(3_600);
    connect.will.as_mut().unwrap().delay_s = 3_600;
    let mut banned = cluster.connect(&connect);
    let mut watcher = cluster.watcher("#");
    let subject = tenants::ban_subject("client:banned");
    cluster.control_plane.commit(Command::Ban {
        subject: subject.clone(),
        ban: Ban {
            reason: String::new(),
            until: None,
        },
    });
    banned.expect_disconnect(ReasonCode::AdministrativeAction);
    cluster.control_plane.commit(Command::Unban { subject });

    // Clean Start ends the session, which makes its will due.
    let connect = Connect {
        clean_start: true,
        ..Connect::new(V5, "banned")
    };
    send_all(&mut cluster.connect(&connect), &["back"]);
    expect_all(&mut watcher, &["back"]);
}

// Subscriptions.

#[test]
fn denied_subscription_is_refused_and_adds_no_route() {
    let cluster = Cluster::start();
    cluster.deny("client", Action::Subscribe, "secret/#");
    for version in VERSIONS {
        let mut client = cluster.client(version, "client");
        for filter in ["secret", "secret/+", "$share/g/secret/a", "$share/g/#"] {
            expect_subscribe_refused(&mut client, filter);
        }
    }
    assert_eq!(cluster.control_plane.route_count(), 0);
    let denied = &cluster.metrics().denied_subscriptions;
    assert_eq!(denied.load(Ordering::Relaxed), 12);
}

#[test]
fn wildcard_delivers_only_the_allowed_live_and_retained_messages() {
    let cluster = Cluster::start();
    cluster.deny("client", Action::Subscribe, "a/secret");
    for topic in ["a/secret", "a/z"] {
        cluster.publish(V5, &retained_message(topic, AtLeastOnce, topic.as_bytes()));
    }
    let mut client = cluster.subscriber(V5, "client", "a/+", AtLeastOnce);
    expect_all(&mut client, &["a/z"]);
    cluster.publish_all(&["a/secret", "a/open"]);
    expect_all(&mut client, &["a/open"]);
}

#[test]
fn retained_message_is_checked_at_the_qos_of_the_subscription() {
    let cluster = Cluster(TestBroker::start());
    cluster.publish(V5, &retained_message("a/open", AtMostOnce, b"x"));
    wait_until(|| {
        let mut count = 0;
        (cluster.control_plane).view(&mut |view| count = view.retained_count());
        count == 1
    });
    let topic = RuleTopic::filter("a/open").unwrap();
    let mut rule = Rule::new(Permission::Allow, Action::Subscribe, topic);
    rule.qos = [AtLeastOnce].into_iter().collect();
    cluster.add_rule(rule, 0);
    // The rule covers only part of the filter, so each delivery is checked.
    let mut client = cluster.subscriber(V5, "client", "a/+", AtLeastOnce);
    let received = client.expect_message("a/open", b"x");
    assert_eq!(received.as_publish().qos, AtMostOnce);
}

#[test]
fn denied_retained_message_is_not_replayed_after_an_unsubscribe_and_a_reconnect() {
    let cluster = Cluster::with_log();
    cluster.deny("client", Action::Subscribe, "a/secret");
    for topic in ["a/1", "a/2", "a/3", "a/secret", "a/z"] {
        cluster.publish(V5, &retained_message(topic, AtLeastOnce, topic.as_bytes()));
    }
    let connect = Connect {
        receive_maximum: NonZeroU16::new(1),
        ..persistent_connect(V5, "client")
    };
    let mut client = cluster.subscriber_with(&connect, "a/+", AtLeastOnce);
    // Without an ack, the further messages stay in the replay's window.
    client.expect_message("a/1", b"a/1");
    client.unsubscribe(&["a/+"]);
    client.close_without_disconnect();
    let mut client = cluster.expect_session(&connect, true);
    expect_all(&mut client, &["a/1", "a/2", "a/3", "a/z"]);
}

#[test]
fn placeholder_confines_a_client_to_its_own_topics() {
    let cluster = Cluster(TestBroker::start());
    let topic = RuleTopic::filter("devices/${clientid}/#").unwrap();
    cluster.add_rule(Rule::new(Permission::Allow, Action::All, topic), 0);
    let mut own = cluster.subscriber(V5, "a", "#", AtMostOnce);
    for id in ["b", "+", "#", "a/x"] {
        let mut other = cluster.client(V5, id);
        expect_subscribe_refused(&mut other, "devices/a/#");
        let reason = other.publish_for_reason(&message("devices/a/x", AtLeastOnce, b"x"));
        assert_eq!(reason, NotAuthorized, "{id}");
    }
    own.publish(&message("devices/a/x", AtMostOnce, b"own"));
    own.expect_message("devices/a/x", b"own");
}

#[test]
fn revocation_stops_an_existing_subscription_until_the_right_returns() {
    for is_persistent in [false, true] {
        // The first rule of all must reach the sessions that exist already.
        let cluster = Cluster(TestBroker::start());
        cluster.control_plane.enable_message_log();
        let connect = if is_persistent {
            persistent_connect(V5, "client")
        } else {
            Connect::new(V5, "client")
        };
        let mut client = cluster.subscriber_with(&connect, "t", AtLeastOnce);
        client.subscribe_to("open", AtLeastOnce);
        cluster.publish_all(&["t"]);
        expect_all(&mut client, &["t"]);
        let denial = cluster.deny("client", Action::Subscribe, "t");
        cluster.add_rule(Rule::new(Permission::Allow, Action::All, RuleTopic::Any), 1);
        cluster.publish_all(&["t", "open"]);
        expect_all(&mut client, &["open"]);
        cluster.remove_rule(denial);
        cluster.publish_all(&["t", "open"]);
        expect_all(&mut client, &["t", "open"]);
    }
}

#[test]
fn literal_denial_suspends_only_that_filter() {
    let cluster = Cluster::start();
    let mut client = cluster.subscriber(V5, "client", "#", AtLeastOnce);
    client.subscribe_to("open", AtLeastOnce);
    let literal = RuleTopic::literal("#").unwrap();
    let denial = cluster.deny_topic("client", Action::Subscribe, literal);
    expect_subscribe_refused(&mut client, "#");
    cluster.publish_all(&["t", "open"]);
    expect_all(&mut client, &["open"]);
    cluster.wait_for_routes(1);
    cluster.remove_rule(denial);
    cluster.wait_for_routes(2);
    cluster.publish_all(&["t"]);
    expect_all(&mut client, &["t"]);
}

#[test]
fn subscription_removed_while_suspended_does_not_return() {
    let cluster = Cluster::start();
    let mut client = cluster.subscriber(V5, "client", "$share/g/t", AtLeastOnce);
    let denial = cluster.deny("client", Action::Subscribe, "t");
    cluster.wait_for_routes(0);
    assert_eq!(client.unsubscribe(&["$share/g/t"]), [ReasonCode::Success]);
    cluster.remove_rule(denial);
    client.subscribe_to("open", AtLeastOnce);
    cluster.publish_all(&["t", "open"]);
    expect_all(&mut client, &["open"]);
}

#[test]
fn revocation_withdraws_queued_messages() {
    let cluster = Cluster::start();
    let connect = one_at_a_time(Connect::new(V5, "client"));
    let mut client = cluster.subscriber_with(&connect, "#", AtLeastOnce);
    cluster.publish_all(&["first", "secret", "open"]);
    let first = client.expect_message("first", b"first");
    wait_until(|| cluster.metrics().delivered.load(Ordering::Relaxed) == 3);
    cluster.deny("client", Action::Subscribe, "secret");
    let dropped = &cluster.metrics().dropped_not_authorized;
    wait_until(|| dropped.load(Ordering::Relaxed) == 1);
    client.acknowledge(&first.as_publish());
    expect_all(&mut client, &["open"]);
}

// Shared subscriptions.

#[test]
fn revoked_member_leaves_its_group_until_the_right_returns() {
    for is_persistent in [false, true] {
        let cluster = Cluster::with_log();
        let [mut revoked, mut other] = ["revoked", "other"].map(|id| {
            let connect = if is_persistent {
                persistent_connect(V5, id)
            } else {
                Connect::new(V5, id)
            };
            cluster.subscriber_with(&connect, "$share/g/t/+", AtLeastOnce)
        });
        // Losing one of the group's topics is enough.
        let denial = cluster.deny("revoked", Action::Subscribe, "t/secret");
        for _ in 0..4 {
            cluster.publish_all(&["t/secret"]);
            expect_all(&mut other, &["t/secret"]);
        }
        // A SUBSCRIBE brings the session up to date, should the sweep not have reached it.
        expect_subscribe_refused(&mut revoked, "$share/g/t/+");
        for _ in 0..4 {
            cluster.publish_all(&["t/open"]);
            expect_all(&mut other, &["t/open"]);
        }
        cluster.remove_rule(denial);
        revoked.subscribe_to("unrelated", AtMostOnce);
        other.unsubscribe(&["$share/g/t/+"]);
        cluster.publish_all(&["t/secret"]);
        expect_all(&mut revoked, &["t/secret"]);
    }
}

#[test]
fn queue_of_a_revoked_member_goes_to_another_member() {
    let cluster = Cluster::start();
    let connect = one_at_a_time(Connect::new(V5, "revoked"));
    let mut revoked = cluster.subscriber_with(&connect, "$share/g/+", AtLeastOnce);
    cluster.publish_all(&["a", "b", "c"]);
    let first = revoked.expect_message("a", b"a");
    wait_until(|| cluster.metrics().delivered.load(Ordering::Relaxed) == 3);
    let mut other = cluster.subscriber(V5, "other", "$share/g/+", AtLeastOnce);
    cluster.deny("revoked", Action::Subscribe, "#");
    expect_all(&mut other, &["b", "c"]);
    revoked.acknowledge(&first.as_publish());
    revoked.expect_nothing_pending();
}

#[test]
fn earlier_member_of_a_protected_group_gives_up_its_queue_but_keeps_its_other_messages() {
    let cluster = Cluster::start();
    let connect = one_at_a_time(Connect::new(V5, "intruder"));
    let mut intruder = cluster.subscriber_with(&connect, "$share/g/t/+", AtLeastOnce);
    intruder.subscribe_to("own", AtLeastOnce);
    cluster.publish_all(&["t/a", "t/b", "own"]);
    let first = intruder.expect_message("t/a", b"t/a");
    wait_until(|| cluster.metrics().delivered.load(Ordering::Relaxed) == 3);
    let mut backend = cluster.subscriber(V5, "backend", "$share/g/t/+", AtLeastOnce);
    cluster.protect_group_for("backend");
    expect_all(&mut backend, &["t/b"]);
    intruder.acknowledge(&first.as_publish());
    expect_all(&mut intruder, &["own"]);
    cluster.publish_all(&["t/c"; 4]);
    expect_all(&mut backend, &["t/c"; 4]);
    expect_subscribe_refused(&mut intruder, "$share/g/t/+");
}

/// Otherwise the member would hold back the group's cursor for as long as it stays connected.
#[test]
fn earlier_member_of_a_protected_group_cannot_withhold_logged_messages() {
    let cluster = Cluster::with_log();
    let connect = persistent_connect(V5, "intruder");
    let mut intruder = cluster.subscriber_with(&connect, "$share/g/t/+", AtLeastOnce);
    cluster.publish_all(&["t/a", "t/b"]);
    let first = intruder.expect_message("t/a", b"t/a");
    intruder.expect_message("t/b", b"t/b");
    let mut backend = cluster.subscriber(V5, "backend", "$share/g/t/+", AtLeastOnce);
    cluster.protect_group_for("backend");
    expect_all(&mut backend, &["t/a", "t/b"]);

    // A late PUBACK is harmless, and the other message is not retransmitted.
    intruder.acknowledge(&first.as_publish());
    intruder.expect_nothing_pending();
    cluster
        .expect_session(&connect, true)
        .expect_nothing_pending();
    backend.expect_nothing_pending();
}

#[test]
fn resumed_session_does_not_rejoin_a_group_that_was_protected_meanwhile() {
    let cluster = Cluster::with_log();
    let connect = persistent_connect(V5, "intruder");
    cluster.subscribe_offline(&connect, "$share/g/t", AtLeastOnce);
    cluster.protect_group_for("backend");
    let backend = persistent_connect(V5, "backend");
    let mut backend = cluster.subscriber_with(&backend, "$share/g/t", AtLeastOnce);
    let mut intruder = cluster.expect_session(&connect, true);
    for _ in 0..4 {
        cluster.publish_all(&["t"]);
        expect_all(&mut backend, &["t"]);
    }
    intruder.expect_nothing_pending();
}

/// Each revoked member passes its messages to the next, which has not been reviewed yet.
#[test]
fn revoking_most_of_a_group_loses_no_message() {
    const MEMBERS: usize = 100;
    let cluster = Cluster::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    let join = |number| {
        let id = format!("revoked-{number}");
        let connect = one_at_a_time(Connect::new(V5, &id));
        cluster.subscriber_with(&connect, "$share/g/t", AtLeastOnce)
    };
    let _members: Vec<Client> = (0..MEMBERS).map(join).collect();
    // Each member is sent one message, and the other messages are queued.
    cluster.publish_all(&["t"; 2 * MEMBERS]);
    let mut other = cluster.subscriber(V5, "other", "$share/g/t", AtLeastOnce);
    cluster.deny("revoked", Action::Subscribe, "t");
    expect_all(&mut other, &["t"; MEMBERS]);
    other.expect_nothing_pending();
}

/// The first member to be disconnected passes its message to another client of the same user.
#[test]
fn removing_the_user_of_several_members_loses_no_message() {
    let cluster = Cluster::with_config(|config| config.broker.threads = NonZeroU16::new(1));
    cluster.add_user("ann", false);
    cluster.add_user("bob", false);
    let _members = ["a", "b", "c"].map(|id| {
        let connect = as_user("ann", Connect::new(V5, id));
        cluster.subscriber_with(&connect, "$share/g/t", AtLeastOnce)
    });
    let mut bob = cluster.log_in("bob");
    send_all(&mut bob, &["t"; 3]);
    bob.subscribe_to("$share/g/t", AtLeastOnce);
    cluster.remove_user("ann");
    expect_all(&mut bob, &["t"; 3]);
}

// Resumed sessions.

#[test]
fn resumed_session_is_not_sent_its_denied_queued_and_inflight_messages() {
    // Without a message log, the session keeps its messages in memory.
    for cluster in [Cluster::start(), Cluster::with_log()] {
        let connect = persistent_connect(V5, "client");
        let mut client = cluster.subscriber_with(&connect, "#", ExactlyOnce);
        cluster.publish_all(&["secret"]);
        client.expect_message("secret", b"secret");
        cluster.publish(V5, &message("secret", ExactlyOnce, b"twice"));
        let id = client.expect_message("secret", b"twice").publish_id();
        client.close_without_disconnect();
        cluster.publish_all(&["secret", "open"]);
        cluster.deny("client", Action::Subscribe, "secret");
        let mut client = cluster.expect_session(&connect, true);
        // The client may still hold the packet ID of the QoS 2 message.
        let ack = Acknowledgement::new(to_packet_id(id), ReasonCode::Success);
        assert_eq!(client.receive().packet(), Packet::PubRel(ack.clone()));
        client.send(&Packet::PubComp(ack));
        expect_all(&mut client, &["open"]);
        client.expect_nothing_pending();
    }
}

#[test]
fn cursor_advances_past_messages_stored_without_the_right() {
    let cluster = Cluster::with_log();
    let connect = persistent_connect(V5, "client");
    cluster.subscribe_offline(&connect, "#", AtLeastOnce);
    let denial = cluster.deny("client", Action::Subscribe, "secret");
    cluster.publish_all(&["secret", "open", "secret"]);
    cluster.deny("other", Action::Subscribe, "secret");
    let mut client = cluster.expect_session(&connect, true);
    expect_all(&mut client, &["open"]);
    let dropped = &cluster.metrics().dropped_not_authorized;
    wait_until(|| dropped.load(Ordering::Relaxed) == 2);
    client.disconnect();
    let session = cluster.control_plane.wait_for_offline_session("client");
    assert_eq!(session.lag, 0);
    cluster.remove_rule(denial);
    cluster.publish_all(&["last"]);
    expect_all(&mut cluster.expect_session(&connect, true), &["last"]);
}

#[test]
fn backlog_is_withheld_until_the_right_returns_and_blocks_nothing() {
    for qos in [AtLeastOnce, ExactlyOnce] {
        let cluster = Cluster::with_log();
        let connect = persistent_connect(V5, "client");
        cluster.subscribe_offline(&connect, "#", qos);
        for topic in ["s/a", "open", "s/b", "s/c"] {
            cluster.publish(V5, &message(topic, qos, topic.as_bytes()));
        }
        let all = cluster.deny("client", Action::Subscribe, "s/#");
        let one = cluster.deny("client", Action::Subscribe, "s/b");
        let mut client = cluster.expect_session(&connect, true);
        cluster.publish_all(&["s/unowed", "later"]);
        expect_all(&mut client, &["open", "later"]);

        cluster.remove_rule(all);
        cluster.publish_all(&["s/new"]);
        expect_all(&mut client, &["s/a", "s/c", "s/new"]);
        cluster.remove_rule(one);
        cluster.publish_all(&["last"]);
        expect_all(&mut client, &["s/b", "last"]);
        client.expect_nothing_pending();
        client.disconnect();
        let session = cluster.control_plane.wait_for_offline_session("client");
        assert_eq!(session.lag, 0);
    }
}

#[test]
fn queued_messages_are_withheld_and_survive_an_unloaded_session() {
    let cluster = Cluster::with_config(|config| config.mqtt.max_offline_sessions = 0);
    cluster.control_plane.enable_message_log();
    let connect = one_at_a_time(persistent_connect(V5, "client"));
    let mut client = cluster.subscriber_with(&connect, "#", AtLeastOnce);
    cluster.publish_all(&["first", "s/a", "open", "s/b"]);
    let first = client.expect_message("first", b"first");
    wait_until(|| cluster.metrics().delivered.load(Ordering::Relaxed) == 4);
    let denial = cluster.deny("client", Action::Subscribe, "s/#");
    cluster.wait_for_withheld(2);
    client.acknowledge(&first.as_publish());
    expect_all(&mut client, &["open"]);
    client.expect_nothing_pending();
    client.disconnect();
    wait_until(|| cluster.metrics().sessions.load(Ordering::Relaxed) == 0);

    cluster.remove_rule(denial);
    cluster.publish_all(&["last"]);
    let mut client = cluster.expect_session(&connect, true);
    expect_all(&mut client, &["s/a", "s/b", "last"]);
}

#[test]
fn literal_denial_withholds_the_backlog_of_only_that_filter() {
    for qos in [AtLeastOnce, ExactlyOnce] {
        let cluster = Cluster::with_log();
        let connect = persistent_connect(V5, "client");
        let mut client = cluster.subscriber_with(&connect, "#", qos);
        client.subscribe_to("open", qos);
        client.disconnect();
        cluster.control_plane.wait_for_offline_session("client");
        for topic in ["a", "open", "b"] {
            cluster.publish(V5, &message(topic, qos, topic.as_bytes()));
        }
        let literal = RuleTopic::literal("#").unwrap();
        let denial = cluster.deny_topic("client", Action::Subscribe, literal);
        cluster.publish_all(&["unowed", "open"]);
        let mut client = cluster.expect_session(&connect, true);
        expect_all(&mut client, &["open", "open"]);

        cluster.remove_rule(denial);
        expect_all(&mut client, &["a", "b"]);
        cluster.publish_all(&["last"]);
        expect_all(&mut client, &["last"]);
        client.expect_nothing_pending();
    }
}

#[test]
fn backlog_of_a_suspended_subscription_survives_other_rules_and_an_unloaded_session() {
    let cluster = Cluster::with_config(|config| config.mqtt.max_offline_sessions = 0);
    cluster.control_plane.enable_message_log();
    let connect = persistent_connect(V5, "client");
    cluster.subscribe_offline(&connect, "s/#", AtLeastOnce);
    cluster.publish_all(&["s/a", "s/b"]);
    let literal = RuleTopic::literal("s/#").unwrap();
    let denial = cluster.deny_topic("client", Action::Subscribe, literal);
    let mut client = cluster.expect_session(&connect, true);
    cluster.wait_for_withheld(2);
    // Any change of the client's rules releases its holds.
    cluster.deny("client", Action::Subscribe, "other");
    cluster.wait_for_withheld(4);
    client.expect_nothing_pending();
    client.disconnect();
    wait_until(|| cluster.metrics().sessions.load(Ordering::Relaxed) == 0);

    cluster.remove_rule(denial);
    let mut client = cluster.expect_session(&connect, true);
    expect_all(&mut client, &["s/a", "s/b"]);
}

#[test]
fn backlog_is_withheld_from_a_new_user_without_the_right() {
    let cluster = Cluster::with_log();
    cluster.add_user("ann", false);
    cluster.add_user("bob", false);
    let topic = RuleTopic::filter("secret").unwrap();
    let rule = Rule {
        user: NameMatcher::exact("bob").unwrap(),
        ..Rule::new(Permission::Deny, Action::Subscribe, topic)
    };
    let denial = cluster.add_rule(rule, 0);
    let connect = |user| as_user(user, persistent_connect(V5, "client"));
    cluster.subscribe_offline(&connect("ann"), "#", AtLeastOnce);
    cluster.control_plane.wait_for_offline_session("client");
    send_all(&mut cluster.log_in("ann"), &["secret", "open"]);
    cluster.control_plane.commit(Command::TransferSession {
        client: tenants::client_id("client"),
        user: tenants::user("bob"),
    });
    wait_until(|| cluster.metrics().sessions.load(Ordering::Relaxed) == 0);
    let mut client = cluster.expect_session(&connect("bob"), true);
    expect_all(&mut client, &["open"]);
    cluster.remove_rule(denial);
    expect_all(&mut client, &["secret"]);
}

#[test]
fn group_keeps_its_backlog_while_its_only_member_lacks_the_right() {
    let cluster = Cluster::with_log();
    let connect = persistent_connect(V5, "client");
    cluster.subscribe_offline(&connect, "$share/g/t", AtLeastOnce);
    cluster.publish_all(&["t"]);
    let denial = cluster.deny("client", Action::Subscribe, "t");
    let mut client = cluster.expect_session(&connect, true);
    expect_subscribe_refused(&mut client, "$share/g/t");
    cluster.remove_rule(denial);
    expect_all(&mut client, &["t"]);
}

// Users and bans.

#[test]
fn removal_deletes_the_session_and_password_change_keeps_it() {
    let cluster = Cluster::with_log();
    cluster.add_user("ann", false);
    cluster.add_user("bob", false);
    let mut bob = cluster.log_in("bob");
    let connect = as_user("ann", persistent_connect(V5, "client"));
    let mut ann = cluster.subscriber_with(&connect, "#", AtLeastOnce);

    cluster.remove_user("ann");
    send_all(&mut bob, &["one"]);
    ann.expect_disconnect(NotAuthorized);
    cluster.add_user("ann", false);
    let mut ann = cluster.expect_session(&connect, false);
    ann.subscribe_to("#", AtLeastOnce);
    ann.expect_nothing_pending();

    cluster.edit(Edit::UpdateUser {
        name: tenants::user("ann"),
        password: quorate_auth::password::hash(b"rubber").ok(),
        is_superuser: None,
    });
    send_all(&mut bob, &["two"]);
    ann.expect_disconnect(NotAuthorized);
    let renewed = Connect {
        password: Some(b"rubber"),
        ..connect
    };
    expect_all(&mut cluster.expect_session(&renewed, true), &["two"]);
}

#[test]
fn dropping_by_user_disconnects_its_sessions_and_frees_their_client_ids() {
    let cluster = Cluster::with_log();
    cluster.add_user("ann", false);
    cluster.add_user("eve", false);
    let connect = |user, id| as_user(user, persistent_connect(V5, id));
    cluster.subscribe_offline(&connect("eve", "offline"), "t", AtLeastOnce);
    let mut connected = cluster.connect(&connect("eve", "connected"));
    cluster.expect_refusal(&connect("ann", "offline"), NotAuthorized);

    let user = tenants::user("eve");
    cluster.control_plane.commit(Command::DropSessions { user });
    connected.expect_disconnect(ReasonCode::AdministrativeAction);
    wait_until(|| cluster.metrics().sessions.load(Ordering::Relaxed) == 0);
    let owners = || cluster.control_plane.read(|state| state.owner_count());
    wait_until(|| owners() == 0);
    for id in ["offline", "connected"] {
        cluster.expect_session(&connect("ann", id), false);
    }
}

#[test]
fn client_id_pattern_confines_each_client_to_its_own_ids() {
    let cluster = Cluster::with_config(|config| {
        config.auth.allow_anonymous = Some(true);
        config.auth.client_id_pattern = Some("${username}-*".parse().unwrap());
    });
    for (user, is_superuser) in [("a", false), ("a-b", false), ("root", true)] {
        cluster.add_user(user, is_superuser);
    }
    for (user, id, is_allowed) in [
        (Some("a"), "a-1", true),
        (Some("a"), "a-b-1", false),
        (Some("a"), "unbound", false),
        (Some("a"), "", true),
        (Some("a"), "auto-0123456789abcdef", true),
        (Some("a-b"), "a-b-1", true),
        (Some("root"), "a-2", true),
        (None, "a-3", false),
        (None, "unbound", true),
    ] {
        let connect = Connect {
            user_name: user,
            password: user.map(|_| PASSWORD),
            ..Connect::new(V5, id)
        };
        if is_allowed {
            cluster.connect(&connect).disconnect();
        } else {
            cluster.expect_refusal(&connect, ReasonCode::ClientIdentifierNotValid);
        }
    }
}

#[test]
fn user_removed_while_its_claim_is_in_flight_is_refused() {
    let cluster = Cluster::start();
    cluster.add_user("ann", false);
    cluster.control_plane.pause_commits();
    let mut ann = cluster.send_connect(&as_user("ann", Connect::new(V5, "ann")));
    cluster.control_plane.wait_for_pending_proposals(1);
    cluster.remove_user("ann");
    cluster.control_plane.resume_commits();
    ann.expect_refusal(NotAuthorized);
}

#[test]
fn demoted_superuser_stays_connected_under_the_rules() {
    let cluster = Cluster::start();
    cluster.add_user("root", true);
    cluster.deny("root", Action::All, "t");
    let mut root = cluster.log_in("root");
    send_all(&mut root, &["t"]);
    cluster.add_user("root", false);
    let reason = root.publish_for_reason(&message("t", AtLeastOnce, b"x"));
    assert_eq!(reason, NotAuthorized);
}

#[test]
fn first_user_disconnects_anonymous_clients() {
    let cluster = Cluster(TestBroker::start());
    let id = |version: Version| format!("client {version}");
    let clients = VERSIONS.map(|version| cluster.client(version, &id(version)));
    cluster.add_user("ann", false);
    for mut client in clients {
        client.expect_disconnect(NotAuthorized);
    }
    cluster.remove_user("ann");
    let mut latecomer = cluster.send_connect(&Connect::new(V5, "late"));
    assert!(latecomer.expect_any_refusal().is_some());
}

#[test]
fn anonymous_session_is_adopted_even_after_a_failed_attempt() {
    for fails_first in [false, true] {
        let cluster = Cluster::with_log();
        let connect = persistent_connect(V5, "client");
        cluster.subscribe_offline(&connect, "t", AtLeastOnce);
        cluster.control_plane.wait_for_offline_session("client");
        cluster.add_user("ann", false);
        cluster.add_user("bob", false);
        let mut bob = cluster.log_in("bob");
        send_all(&mut bob, &["t"]);
        let connect = as_user("ann", connect);
        if fails_first {
            // The claim is granted, but the client is refused.
            cluster.control_plane.pause_commits();
            let mut ann = cluster.send_connect(&connect);
            cluster.control_plane.wait_for_pending_proposals(1);
            cluster.remove_user("ann");
            cluster.control_plane.resume_commits();
            ann.expect_refusal(NotAuthorized);
            cluster.control_plane.wait_for_offline_session("client");
            cluster.add_user("ann", false);
        }
        let mut ann = cluster.expect_session(&connect, true);
        expect_all(&mut ann, &["t"]);
        ann.disconnect();
        let intruder = as_user("bob", persistent_connect(V5, "client"));
        cluster.expect_refusal(&intruder, NotAuthorized);
    }
}

#[test]
fn ban_disconnects_the_clients_that_it_matches() {
    let cluster = Cluster::start();
    let mut clients = ["ann", "bob", "eve"].map(|user| {
        cluster.add_user(user, false);
        cluster.log_in(user)
    });
    let subjects = ["user:ann", "client:bob", "address:127.0.0.0/8"].map(tenants::ban_subject);
    for (index, subject) in subjects.into_iter().enumerate() {
        let ban = Ban {
            reason: "a test".to_owned(),
            until: None,
        };
        cluster.control_plane.commit(Command::Ban { subject, ban });
        clients[index].expect_disconnect(ReasonCode::AdministrativeAction);
        for spared in &mut clients[index + 1..] {
            spared.expect_nothing_pending();
        }
    }
}

/// A reactor visits 1,024 sessions per turn, and must go on without being woken.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn sweep_reaches_every_session() {
    let cluster = Cluster::with_config(|config| {
        config.broker.threads = NonZeroU16::new(1);
        config.mqtt.max_sessions = Some(10_000);
    });
    // Offline sessions fill the table, so that closing sockets does not wake the reactor.
    for number in 0..2_100 {
        let id = format!("offline-{number}");
        cluster.connect(&persistent_connect(V5, &id)).disconnect();
    }
    let mut last = cluster.client(V5, "last");
    cluster.add_user("ann", false);
    last.expect_disconnect(NotAuthorized);
}

// A node without a lease.

#[test]
fn fenced_node_holds_publishes_and_checks_them_against_the_new_rules() {
    let cluster = Cluster::start();
    let mut client = cluster.subscriber(V5, "client", "#", AtMostOnce);
    let peers = &cluster.control_plane.peers;
    peers.set_lease(ServingLease::Expired);
    for topic in ["secret", "open"] {
        client.publish_and_ping(&message(topic, AtMostOnce, topic.as_bytes()));
    }
    cluster.deny("client", Action::Publish, "secret");
    peers.set_lease(ServingLease::Unlimited);
    expect_all(&mut client, &["open"]);
}

#[test]
fn fenced_node_delivers_qos_0_only_during_an_outage() {
    let cluster = Cluster::start();
    let mut client = cluster.subscriber(V5, "client", "#", AtMostOnce);
    let peers = &cluster.control_plane.peers;
    peers.set_lease(ServingLease::Expired);
    client.publish_and_ping(&message("held", AtMostOnce, b"held"));
    peers.report_outage(Instant::now() + TEST_TIMEOUT);
    expect_all(&mut client, &["held"]);
    client.publish(&message("flows", AtMostOnce, b"flows"));
    expect_all(&mut client, &["flows"]);
    // The report lapses.
    peers.report_outage(Instant::now() - TEST_TIMEOUT);
    client.publish_and_ping(&message("held", AtMostOnce, b"held"));
    peers.set_lease(ServingLease::Unlimited);
    expect_all(&mut client, &["held"]);
}
