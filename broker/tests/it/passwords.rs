//! Tests of user name and password authentication over real sockets, and of the rule that a session
//! belongs to the user that created it.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::{Broker, BrokerConfig, StartError, UserFileError, user_line};
use quorate_conf::HumanDuration;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::users::{ITERATIONS, UserFile, broker_with_users, connect_as};
use crate::support::{
    self, Client, SHORT_TIMEOUT, TEST_TIMEOUT, TestBroker, VERSIONS, encode_packet,
    encode_subscribe, message, wait_until,
};

/// Enough PBKDF2 iterations for a password check to take most of a second.
const SLOW_ITERATIONS: u32 = 2_000_000;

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
            match allow_anonymous {
                true => broker.connect(&anonymous).expect_nothing_pending(),
                false => broker.expect_refusal(&anonymous, ReasonCode::NotAuthorized),
            }
            client.expect_nothing_pending();
        }
    }
}

#[test]
fn without_a_user_file_only_allow_anonymous_matters() {
    let permissive = TestBroker::start();
    let strict = TestBroker::with_config(|config| config.auth.allow_anonymous = false);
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
    let users = UserFile::with_iterations(100_000);
    let broker = TestBroker::with_authentication(users.auth_config(false));
    for version in VERSIONS {
        let mut client = send_pipelined(&broker, version, "pencil");
        // While the password is being checked, send more than the broker takes in one read.
        std::thread::sleep(Duration::from_millis(5));
        let large = vec![7; 200_000];
        client.send_publish(&message("a", QoS::AtMostOnce, &large));
        assert!(matches!(client.receive().packet(), Packet::ConnAck(_)));
        // Accept the SUBACK in any position relative to the two messages.
        let mut received = [(); 3].map(|()| client.receive());
        received.sort_by_key(|received| !matches!(received.packet(), Packet::SubAck(_)));
        assert!(matches!(received[0].packet(), Packet::SubAck(_)));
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
fn password_checks_do_not_block_clients_and_overflow_is_refused() {
    let users = UserFile::with_iterations(SLOW_ITERATIONS);
    let broker = TestBroker::with_config(|config| {
        config.auth = users.auth_config(true);
        // With one event-loop thread, password checks are queued in arrival order.
        config.broker.threads = NonZeroU16::new(1);
        config.listeners[0].common.first_packet_timeout =
            HumanDuration::new(Duration::from_secs(60));
    });
    let mut bystander = broker.client(Version::V5, "bystander");
    let late_connect = |version| connect_as(version, "late", "alice", "pencil");
    // The queue holds 256 checks, and the worker thread takes one or two more.
    let mut waiting = Vec::new();
    for number in 0..270 {
        let id = format!("waits-{number}");
        waiting.push(broker.send_connect(&connect_as(Version::V5, &id, "alice", "pencil")));
    }
    bystander.expect_nothing_pending();
    for version in VERSIONS {
        // Each finished check frees a slot in the queue, so a client may be queued instead of
        // refused. Keep connecting until one gets a prompt answer.
        wait_until(|| {
            let mut client = broker.send_connect(&late_connect(version));
            let socket = client.socket.as_ref().unwrap();
            socket
                .set_read_timeout(Some(Duration::from_millis(50)))
                .unwrap();
            let is_answered = socket.peek(&mut [0]).is_ok();
            socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            if is_answered {
                client.expect_refusal(ReasonCode::ServerBusy);
            }
            waiting.push(client);
            is_answered
        });
    }
    bystander.expect_nothing_pending();
    // A client that got into the queue is accepted eventually: its CONNACK has reason code 0.
    assert_eq!(waiting[0].receive().body[1], 0);
}

#[test]
fn queued_password_check_times_out() {
    let users = UserFile::with_iterations(SLOW_ITERATIONS);
    let broker = TestBroker::with_config(|config| {
        config.auth = users.auth_config(true);
        config.listeners[0].common.first_packet_timeout = HumanDuration::new(SHORT_TIMEOUT);
        config.broker.threads = NonZeroU16::new(1);
    });
    // The `late` sockets are opened first, so they time out first. Their checks queue behind a
    // backlog that fits into the queue but takes longer than the timeout.
    let mut late = VERSIONS.map(|version| broker.open_socket(version));
    let mut backlog: Vec<_> = (0..100).map(|_| broker.open_socket(Version::V5)).collect();
    for client in &mut backlog {
        let request = connect_as(Version::V5, "early", "alice", "wrong");
        client.send(&Packet::Connect(request));
    }
    // This round trip lets the broker queue the backlog before the `late` clients connect.
    broker
        .client(Version::V5, "barrier")
        .expect_nothing_pending();
    for client in &mut late {
        let request = connect_as(client.version, "late", "alice", "pencil");
        client.send(&Packet::Connect(request));
    }
    for client in &mut late {
        client.expect_refusal(ReasonCode::ServerBusy);
    }
}

#[test]
fn disconnect_during_password_check_is_harmless() {
    let users = UserFile::with_iterations(100_000);
    let broker = TestBroker::with_authentication(users.auth_config(false));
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
fn reload_applies_valid_user_file_and_rejects_invalid_one() {
    let (broker, users) = broker_with_users(false);
    let reload = || broker.broker().reload_users();
    let alice = connect_as(Version::V3_1_1, "alice", "alice", "pencil");
    let carol = connect_as(Version::V5, "carol", "carol", "brush");
    let mut client = broker.connect(&alice);
    broker.expect_refusal(&carol, ReasonCode::BadUserNameOrPassword);
    users.write(&user_line("carol", "brush", ITERATIONS).unwrap());
    broker.expect_refusal(&carol, ReasonCode::BadUserNameOrPassword);
    // A reload returns the number of users in the file.
    assert_eq!(reload().unwrap(), 1);
    broker.connect(&carol).expect_nothing_pending();
    broker.expect_refusal(&alice, ReasonCode::BadUserNameOrPassword);
    client.expect_nothing_pending();
    for invalid_contents in ["", "carol:brush\n"] {
        users.write(invalid_contents);
        reload().unwrap_err();
        broker.connect(&carol).expect_nothing_pending();
        broker.expect_refusal(&alice, ReasonCode::BadUserNameOrPassword);
    }
    // A broker without a user file has nothing to reload.
    assert_eq!(TestBroker::start().broker().reload_users().unwrap(), 0);
}

#[test]
fn invalid_user_file_prevents_startup() {
    let users = UserFile::new();
    users.write("# nothing\nalice:pencil\n");
    let config = BrokerConfig {
        auth: users.auth_config(true),
        ..TestBroker::default_config()
    };
    let result = Broker::start(config, Arc::new(support::LocalControlPlane::new()));
    let error = result.err().unwrap();
    let points_to_line_2 = matches!(
        &error,
        StartError::Users(UserFileError::Line { line: 2, .. })
    );
    assert!(points_to_line_2, "{error:?}");
    let error_text = error.to_string();
    assert!(
        error_text.contains("line 2: expected 5 fields")
            && error_text.contains("found 2")
            && !error_text.contains("pencil"),
        "{error_text}"
    );
}
