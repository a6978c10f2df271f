//! Tests of user name and password authentication over real sockets, and of the rule that a session
//! belongs to the user that created it.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::users::{Users, broker_with_users, connect_as, mosquitto_hash};
use crate::support::{Client, TestBroker, VERSIONS, encode_packet, encode_subscribe, message};

/// Starts a broker on which checking the password of `alice` takes about a tenth of a second.
fn broker_with_slow_hash() -> TestBroker {
    let (broker, users) = broker_with_users(false);
    users.set("alice", mosquitto_hash("pencil", 100_000));
    broker
}

fn persistent_connect_as<'a>(id: &'a str, user: &'a str, password: &'a str) -> Connect<'a> {
    Connect {
        clean_start: false,
        session_expiry_s: Some(60),
        ..connect_as(Version::V5, id, user, password)
    }
}

#[test]
fn only_the_correct_password_is_accepted() {
    for allow_anonymous in [true, false] {
        let (broker, _users) = broker_with_users(allow_anonymous);
        for version in VERSIONS {
            let mut client = broker.connect(&connect_as(version, "id", "alice", "pencil"));
            client.expect_nothing_pending();
            for (user, password) in [
                ("alice", "Pencil"),
                ("alice", ""),
                ("Alice", "pencil"),
                ("bob", "pencil"),
                ("", "pencil"),
                ("nobody", "pencil"),
            ] {
                let wrong = connect_as(version, "other", user, password);
                broker.expect_refusal(&wrong, ReasonCode::BadUserNameOrPassword);
            }
            let anonymous = Connect::new(version, "nobody");
            if allow_anonymous {
                broker.connect(&anonymous).expect_nothing_pending();
            } else {
                broker.expect_refusal(&anonymous, ReasonCode::NotAuthorized);
            }
            client.expect_nothing_pending();
        }
    }
}

#[test]
fn without_users_only_allow_anonymous_matters() {
    let permissive = TestBroker::start();
    let strict = TestBroker::with_config(|config| config.auth.allow_anonymous = Some(false));
    for version in VERSIONS {
        let alice = connect_as(version, "id", "alice", "anything");
        permissive.connect(&alice).expect_nothing_pending();
        strict.expect_refusal(&alice, ReasonCode::BadUserNameOrPassword);
        let anonymous = Connect::new(version, "id");
        permissive.connect(&anonymous).expect_nothing_pending();
        strict.expect_refusal(&anonymous, ReasonCode::NotAuthorized);
    }
}

/// Sends a CONNECT as `alice`, a SUBSCRIBE and a PUBLISH in one write.
fn send_pipelined(broker: &TestBroker, version: Version, password: &str) -> Client {
    let connect = Packet::Connect(connect_as(version, "id", "alice", password));
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let publish = Packet::Publish(message("a", QoS::AtMostOnce, b"1"));
    let packets = [
        encode_packet(version, &connect),
        encode_subscribe(version, 1, &[("a", options)]),
        encode_packet(version, &publish),
    ];
    broker.open_and_send(version, &packets.concat())
}

#[test]
fn pipelined_packets_wait_for_the_password_check() {
    let broker = broker_with_slow_hash();
    for version in VERSIONS {
        let mut client = send_pipelined(&broker, version, "pencil");
        // While the password is being checked, send more than the broker takes in one read.
        thread::sleep(Duration::from_millis(5));
        let large = vec![7; 200_000];
        client.send_publish(&message("a", QoS::AtMostOnce, &large));
        assert_matches!(client.receive().packet(), Packet::ConnAck(_));
        // Accept the SUBACK in any position relative to the two messages.
        let mut received = [(); 3].map(|()| client.receive());
        received.sort_by_key(|received| !matches!(received.packet(), Packet::SubAck(_)));
        assert_matches!(received[0].packet(), Packet::SubAck(_));
        assert_eq!(received[1].as_publish().payload, b"1");
        assert!(received[2].as_publish().payload == large);
        client.expect_nothing_pending();
    }
    // Packets pipelined by a client that is then refused have no effect.
    let mut watcher = broker.connect(&connect_as(Version::V5, "watcher", "bob", "rubber"));
    watcher.subscribe_to("a", QoS::AtMostOnce);
    let mut client = send_pipelined(&broker, Version::V5, "wrong");
    client.expect_refusal(ReasonCode::BadUserNameOrPassword);
    watcher.expect_nothing_pending();
}

#[test]
fn session_cannot_be_taken_over_by_another_user() {
    let (broker, _users) = broker_with_users(true);
    let mut owner = broker.connect(&persistent_connect_as("id", "alice", "pencil"));
    let assert_others_refused = || {
        for version in VERSIONS {
            for clean_start in [true, false] {
                let mut bob = connect_as(version, "id", "bob", "rubber");
                bob.clean_start = clean_start;
                broker.expect_refusal(&bob, ReasonCode::NotAuthorized);
                let mut anonymous = Connect::new(version, "id");
                anonymous.clean_start = clean_start;
                broker.expect_refusal(&anonymous, ReasonCode::NotAuthorized);
            }
        }
    };
    assert_others_refused();
    owner.expect_nothing_pending();
    let mut reconnected = broker.connect(&persistent_connect_as("id", "alice", "pencil"));
    owner.expect_disconnect(ReasonCode::SessionTakenOver);
    reconnected.send_disconnect();
    reconnected.expect_closed();
    // The session stays reserved for its user while offline.
    assert_others_refused();
    broker.expect_session(&persistent_connect_as("id", "alice", "pencil"), true);
    // Once the session has ended, any user may claim the client ID.
    let mut clean = broker.connect(&connect_as(Version::V5, "id", "alice", "pencil"));
    clean.send_disconnect();
    clean.expect_closed();
    let mut anonymous = broker.connect(&Connect::new(Version::V5, "id"));
    // An anonymous client's session is protected too: no user may take it over.
    let bob = connect_as(Version::V5, "id", "bob", "rubber");
    broker.expect_refusal(&bob, ReasonCode::NotAuthorized);
    anonymous.expect_nothing_pending();
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn simultaneous_valid_logins_all_succeed() {
    let broker = TestBroker::with_config(|config| config.mqtt.max_sessions = Some(10_000));
    Users::add_to(&broker).set("fleet", mosquitto_hash("pencil", 1_000));
    let open = |_| broker.open_socket(Version::V5);
    let mut clients: Vec<Client> = (0..2_000).map(open).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let id = format!("device-{number}");
        client.send(&Packet::Connect(connect_as(
            Version::V5,
            &id,
            "fleet",
            "pencil",
        )));
    }
    for client in &mut clients {
        client.expect_accepted();
    }
}

#[test]
fn disconnect_during_password_check_is_harmless() {
    let broker = broker_with_slow_hash();
    // Each socket is dropped, and so closed, straight after its CONNECT.
    for _ in 0..3 {
        broker.send_connect(&persistent_connect_as("id", "alice", "pencil"));
    }
    let mut client = broker.connect(&connect_as(Version::V5, "other", "bob", "rubber"));
    client.expect_nothing_pending();
    // Shut the broker down with a password check still pending.
    let _last = broker.send_connect(&persistent_connect_as("id", "alice", "pencil"));
}

#[test]
fn first_user_ends_anonymous_access_for_good() {
    let broker = TestBroker::start();
    let anonymous = Connect::new(Version::V5, "id");
    broker.connect(&anonymous).disconnect();
    let users = Users::add_to(&broker);
    broker.expect_refusal(&anonymous, ReasonCode::NotAuthorized);
    users.remove("alice");
    users.remove("bob");
    broker.expect_refusal(&anonymous, ReasonCode::NotAuthorized);
    let alice = connect_as(Version::V5, "id", "alice", "pencil");
    broker.expect_refusal(&alice, ReasonCode::BadUserNameOrPassword);
}
