//! Clients of different tenants with the same names. `.ci/full tenants` also runs the other
//! modules inside a tenant; see `support::tenants`.

use std::num::NonZeroU16;

use quorate_model::access::TenantSettings;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{
    Action, Permission, Rule, RuleTopic, TenantEdit, TenantName, TenantState,
};
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Connect, Publish, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version::V5;

use crate::support::{
    Client, TestBroker, last_will, message, open_client, persistent_connect, tcp_listener, tenants,
    wait_until,
};

const OPTIONS: SubscriptionOptions = SubscriptionOptions::from_qos(QoS::AtMostOnce);

const DEFAULT: usize = 0;
const ACME: usize = 1;
const GLOBEX: usize = 2;

/// A broker with one listener for each tenant. The index of a listener is its tenant's ID.
struct Tenants(TestBroker);

impl Tenants {
    fn start() -> Self {
        // These tests create their own tenants, and compare them with the default one.
        let broker = TestBroker::in_default_tenant(|config| {
            config.mqtt.allow_control_characters = true;
            for name in ["acme", "globex"] {
                let mut listener = tcp_listener();
                listener.common.tenant = Some(TenantName::new(name).unwrap());
                config.listeners.push(listener);
            }
        });
        tenants::create(&broker.control_plane, "acme");
        tenants::create(&broker.control_plane, "globex");
        Self(broker)
    }

    fn open(&self, tenant: usize) -> Client {
        open_client(self.0.broker().addresses()[tenant], V5)
    }

    fn connect(&self, tenant: usize, connect: &Connect<'_>) -> Client {
        let mut client = self.open(tenant);
        client.connect(connect);
        client
    }

    fn client(&self, tenant: usize, id: &str) -> Client {
        self.connect(tenant, &Connect::new(V5, id))
    }

    fn try_connect(&self, tenant: usize, id: &str) -> u8 {
        self.open(tenant).try_connect(&Connect::new(V5, id))
    }

    fn update(&self, tenant: usize, expected: TenantSettings, settings: TenantSettings) {
        let update = TenantEdit::Update {
            id: id(tenant),
            expected,
            settings,
        };
        tenants::edit(&self.0.control_plane, Edit::Tenant(Box::new(update)));
    }

    fn set_state(&self, tenant: usize, state: TenantState) {
        let id = id(tenant);
        let edit = Edit::Tenant(Box::new(TenantEdit::SetState { id, state }));
        tenants::edit(&self.0.control_plane, edit);
    }
}

fn id(tenant: usize) -> TenantId {
    TenantId::new(tenant as u32)
}

#[test]
fn equal_client_ids_topics_and_groups_are_separate() {
    let broker = Tenants::start();
    let mut clients = [DEFAULT, ACME, GLOBEX].map(|tenant| {
        let mut client = broker.client(tenant, "meter");
        client.subscribe_to("#", QoS::AtMostOnce);
        client.subscribe_to("$share/g/$own/+", QoS::AtMostOnce);
        client
    });
    for (client, payload) in clients.iter_mut().zip([b"0", b"1", b"2"]) {
        for topic in ["a/b", "$own/a"] {
            client.send_publish(&message(topic, QoS::AtMostOnce, payload));
            client.expect_message(topic, payload);
        }
    }
    clients.iter_mut().for_each(Client::expect_nothing_pending);
}

#[test]
fn retained_messages_wills_and_events_stay_in_their_tenant() {
    let broker = Tenants::start();
    let mut outsiders = [DEFAULT, GLOBEX].map(|tenant| {
        let mut client = broker.client(tenant, "watcher");
        client.subscribe_to("#", QoS::AtMostOnce);
        client.subscribe_to("$SYS/brokers/+/clients/meter/#", QoS::AtMostOnce);
        client
    });
    let mut events = broker.client(ACME, "events");
    events.subscribe_to("$SYS/brokers/+/clients/meter/connected", QoS::AtMostOnce);
    let connect = Connect {
        will: Some(last_will("state", QoS::AtMostOnce, b"offline")),
        ..Connect::new(V5, "meter")
    };
    let mut meter = broker.connect(ACME, &connect);
    let event = events.receive();
    let payload = String::from_utf8_lossy(event.as_publish().payload).into_owned();
    assert!(payload.contains(r#""clientid":"meter""#), "{payload}");
    meter.publish(&Publish {
        retain: true,
        ..message("state", QoS::AtLeastOnce, b"online")
    });
    let mut watcher = broker.client(ACME, "watcher");
    watcher.subscribe_to("#", QoS::AtMostOnce);
    watcher.expect_message("state", b"online");
    meter.close_without_disconnect();
    watcher.expect_message("state", b"offline");
    for outsider in &mut outsiders {
        outsider.subscribe_to("state", QoS::AtMostOnce);
        outsider.expect_nothing_pending();
    }
}

#[test]
fn prefix_of_a_tenant_cannot_be_forged() {
    let broker = Tenants::start();
    let mut victim = broker.client(ACME, "meter");
    victim.subscribe_to("#", QoS::AtMostOnce);
    let forged = id(ACME).qualify("meter");
    for tenant in [DEFAULT, GLOBEX] {
        let reason = broker.try_connect(tenant, &forged);
        assert_eq!(reason, ReasonCode::ClientIdentifierNotValid.byte());
        for topic in [forged.to_string(), format!("$delayed/0/{forged}")] {
            let publish = message(&topic, QoS::AtLeastOnce, b"forged");
            let reason = broker.client(tenant, "x").publish_for_reason(&publish);
            assert_eq!(reason, ReasonCode::TopicNameInvalid);
        }
        for filter in [forged.to_string(), format!("$share/g/{forged}")] {
            let mut client = broker.client(tenant, "x");
            client.send_subscribe(1, &[(&filter, OPTIONS)]);
            client.expect_disconnect(ReasonCode::TopicFilterInvalid);
        }
    }
    victim.expect_nothing_pending();
}

#[test]
fn prefix_shortens_no_topic_and_makes_a_long_group_invalid() {
    let broker = Tenants::start();
    broker.0.control_plane.enable_message_log();
    let longest = "x".repeat(65_535);
    let mut client = broker.connect(ACME, &persistent_connect(V5, "meter"));
    client.subscribe_to(&longest, QoS::AtLeastOnce);
    let connect = Connect {
        will: Some(last_will(&longest, QoS::AtLeastOnce, b"offline")),
        ..Connect::new(V5, "other")
    };
    broker.connect(ACME, &connect).close_without_disconnect();
    client.expect_and_ack(&longest, b"offline");
    let group = format!("{:x<65535}", "$share/g/");
    let reasons = client.subscribe(&[(&group, OPTIONS)]);
    assert_eq!(reasons, [ReasonCode::TopicFilterInvalid]);
    let reasons = client.unsubscribe(&[&group]);
    assert_eq!(reasons, [ReasonCode::NoSubscriptionExisted]);
}

#[test]
fn rules_and_bans_apply_to_one_tenant() {
    let broker = Tenants::start();
    let own_topics = RuleTopic::filter("devices/${clientid}").unwrap();
    let rule = Rule::new(Permission::Allow, Action::All, own_topics);
    let add = AccessCommand::Edit(Edit::add_rule(id(ACME), rule, 0));
    broker
        .0
        .control_plane
        .commit_now(Command::Access(Box::new(add)));
    for (tenant, subject) in [(DEFAULT, "client:old"), (GLOBEX, "address:127.0.0.0/8")] {
        broker.0.control_plane.commit(Command::Ban {
            subject: BanSubject::in_tenant(id(tenant), subject).unwrap(),
            ban: Ban {
                reason: String::new(),
                until: None,
            },
        });
    }
    let is_denied = |tenant, topic| {
        let publish = message(topic, QoS::AtLeastOnce, b"");
        broker.client(tenant, "meter").publish_for_reason(&publish) == ReasonCode::NotAuthorized
    };
    assert!(!is_denied(ACME, "devices/meter"));
    assert!(is_denied(ACME, "devices/other"));
    assert!(!is_denied(DEFAULT, "devices/other"));
    let reasons = [DEFAULT, ACME, GLOBEX].map(|tenant| broker.try_connect(tenant, "old"));
    let banned = ReasonCode::Banned.byte();
    assert_eq!(reasons, [banned, 0, banned]);
    assert_eq!(broker.try_connect(DEFAULT, "new"), 0);
}

#[test]
fn suspension_disconnects_one_tenant_until_it_ends() {
    let broker = Tenants::start();
    let mut suspended = broker.client(ACME, "meter");
    let mut bystander = broker.client(GLOBEX, "meter");
    broker.set_state(ACME, TenantState::Suspended);
    suspended.expect_disconnect(ReasonCode::NotAuthorized);
    let reason = broker.try_connect(ACME, "meter");
    assert_eq!(reason, ReasonCode::NotAuthorized.byte());
    bystander.expect_nothing_pending();
    broker.set_state(ACME, TenantState::Active);
    wait_until(|| broker.try_connect(ACME, "meter") == 0);
}

#[test]
fn rate_quota_holds_back_only_its_tenant_until_it_is_lifted() {
    let broker = Tenants::start();
    let mut subscriber = broker.client(ACME, "subscriber");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let [mut first, mut second] = ["first", "second"].map(|name| broker.client(ACME, name));
    let mut limited = TenantSettings::default();
    limited.quotas.max_byte_rate = Some(1);
    broker.update(ACME, TenantSettings::default(), limited.clone());

    // This message takes minutes to repay.
    first.send_publish(&message("t", QoS::AtMostOnce, &[0; 1_000]));
    subscriber.expect_message("t", &[0; 1_000]);
    second.send_publish(&message("t", QoS::AtMostOnce, b"held"));
    let mut other = broker.client(GLOBEX, "other");
    other.subscribe_to("t", QoS::AtMostOnce);
    other.send_publish(&message("t", QoS::AtMostOnce, b"free"));
    other.expect_message("t", b"free");
    subscriber.expect_nothing_pending();

    broker.update(ACME, limited, TenantSettings::default());
    subscriber.expect_message("t", b"held");
}

#[test]
fn client_that_waits_for_the_tenant_rate_gets_its_pingresp() {
    let broker = Tenants::start();
    let mut subscriber = broker.client(ACME, "subscriber");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut device = broker.client(ACME, "device");
    let mut limited = TenantSettings::default();
    limited.quotas.max_byte_rate = Some(1);
    broker.update(ACME, TenantSettings::default(), limited.clone());

    // This message takes minutes to repay.
    device.send_publish(&message("t", QoS::AtMostOnce, &[0; 1_000]));
    subscriber.expect_message("t", &[0; 1_000]);
    device.send_publish(&message("t", QoS::AtMostOnce, b"held"));
    // The second PINGREQ arrives while the connection is not being read.
    device.expect_nothing_pending();
    device.expect_nothing_pending();
    subscriber.expect_nothing_pending();

    broker.update(ACME, limited, TenantSettings::default());
    subscriber.expect_message("t", b"held");
}

#[test]
fn large_message_holds_back_only_large_ones_of_its_tenant() {
    let broker = Tenants::start();
    let mut subscriber = broker.client(ACME, "subscriber");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut settings = TenantSettings::default();
    settings.quotas.max_byte_rate = Some(100);
    broker.update(ACME, TenantSettings::default(), settings);

    // This message takes minutes to repay.
    let large = vec![0; 30_000];
    let mut heavy = broker.client(ACME, "heavy");
    heavy.send_publish(&message("t", QoS::AtMostOnce, &large));
    subscriber.expect_message("t", &large);
    let mut renamed = broker.client(ACME, "renamed");
    renamed.send_publish(&message("t", QoS::AtMostOnce, &large));

    // These exceed the burst, so the last ones also wait, but not behind the large one.
    let mut light = broker.client(ACME, "light");
    for _ in 0..3 {
        light.send_publish(&message("t", QoS::AtMostOnce, &[1; 40]));
        subscriber.expect_message("t", &[1; 40]);
    }
    subscriber.expect_nothing_pending();
}

#[test]
fn aliased_topic_counts_towards_the_size_of_a_message_in_the_tenant_rate() {
    let broker = Tenants::start();
    let mut subscriber = broker.client(ACME, "subscriber");
    subscriber.subscribe_to("#", QoS::AtMostOnce);
    let mut heavy = broker.client(ACME, "heavy");
    let mut send_aliased = |topic: &str, payload: &[u8]| {
        heavy.send_publish(&Publish {
            topic_alias: Some(NonZeroU16::MIN),
            ..message(topic, QoS::AtMostOnce, payload)
        });
    };
    let topic = "x".repeat(10_000);
    send_aliased(&topic, b"free");
    subscriber.expect_message(&topic, b"free");
    let mut limited = TenantSettings::default();
    limited.quotas.max_byte_rate = Some(50);
    broker.update(ACME, TenantSettings::default(), limited.clone());

    // These packets are small, but each message takes minutes to repay.
    send_aliased("", b"first");
    send_aliased("", b"held");
    subscriber.expect_message(&topic, b"first");
    let mut light = broker.client(ACME, "light");
    light.send_publish(&message("t", QoS::AtMostOnce, b"small"));
    subscriber.expect_message("t", b"small");
    subscriber.expect_nothing_pending();

    broker.update(ACME, limited, TenantSettings::default());
    subscriber.expect_message(&topic, b"held");
}
