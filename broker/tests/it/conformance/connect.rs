//! Conformance tests for CONNECT: validation, client IDs, takeover, and starting or resuming a
//! session.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    CONNACK, PINGREQ, PUBREL, RawConnect, acknowledgement, join, length_prefixed, packet, publish,
    simple_publish, subscribe,
};
use crate::support::users::broker_with_users;
use crate::support::{
    Client, TestBroker, VERSIONS, clean_start_connect, message, persistent_connect,
};

conformance! {
    first_packet_must_be_connect: v5 ["3.1.0-1"], v3 ["3.1.0-1"];
    second_connect_closes_connection: v5 ["3.1.0-2"], v3 ["3.1.0-2"];
    wrong_protocol_name_is_refused: v5 ["3.1.2-1"], v3 ["3.1.2-1"];
    unknown_protocol_level_is_refused: v5 ["3.1.2-2", "3.2.2-7"], v3 ["3.1.2-2", "3.2.2-5"];
    clean_start_discards_session:
        v5 ["3.1.2-4", "3.1.4-4", "3.2.2-2"], v3 ["3.1.2-6", "3.1.4-3", "3.2.2-1"];
    existing_session_is_resumed: v5 ["3.1.2-5", "3.1.4-4", "3.2.2-3"], v3 ["3.1.2-4", "3.1.4-3", "3.2.2-2"];
    missing_session_is_created: v5 ["3.1.2-6", "3.2.2-3"], v3 ["3.1.2-4", "3.2.2-3"];
    v3_clean_session_leaves_no_state: v3 ["3.1.2-6"];
    sessions_are_keyed_by_client_id: v5 ["3.1.3-2"];
    malformed_connect_is_refused: v5 ["3.1.4-1"], v3 ["3.1.4-1", "3.2.2-6"];
    overlong_client_id_is_refused: v5 ["3.1.4-2", "3.1.3-8"], v3 ["3.1.3-9"];
    bad_credentials_are_refused: v5 ["3.1.4-2", "3.2.2-7"], v3 ["3.2.2-5"];
    new_connection_takes_over_client_id: v5 ["3.1.4-3"], v3 ["3.1.4-2"];
    packets_after_refused_connect_are_ignored: v5 ["3.1.4-6"], v3 ["3.1.4-5"];
    alphanumeric_ids_up_to_23_bytes_are_accepted: v5 ["3.1.3-5"], v3 ["3.1.3-5"];
    empty_client_id_gets_assigned_id: v5 ["3.1.3-6", "3.2.2-16"], v3 ["3.1.3-7"];
    assigned_client_id_can_resume_session: v5 ["3.1.3-6", "3.2.2-16"];
    v3_empty_client_id_requires_clean_session: v3 ["3.1.3-8", "3.1.3-7"];
}

fn first_packet_must_be_connect() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    for version in VERSIONS {
        for bytes in [
            publish(version, 0, "t", None, &[], b"x"),
            simple_publish(version, 0b0011, 1),
            subscribe(version, 1, &[], &[(b"t", 0)]),
            acknowledgement(PUBREL, 1),
            PINGREQ.to_vec(),
            // DISCONNECT, AUTH and CONNACK.
            vec![0xe0, 0],
            vec![0xf0, 0],
            vec![0x20, 2, 0, 0],
        ] {
            let mut client = broker.open_socket(version);
            // A CONNECT that follows the invalid first packet must be ignored.
            let connect = RawConnect::new(version, "late").encode();
            client.send_bytes(&join(&[&bytes, &connect]));
            client.expect_closed();
        }
    }
    watcher.expect_nothing_pending();
}

fn second_connect_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = RawConnect::new(version, "twice").encode();
        let mut client = broker.client(version, "twice");
        client.send_bytes(&connect);
        client.expect_disconnect(ReasonCode::ProtocolError);
        // Two CONNECTs in one write, the second with a different client ID.
        let mut client = broker.open_socket(version);
        let other = RawConnect::new(version, "other").encode();
        client.expect_reply_type(&join(&[&connect, &other]), CONNACK);
        client.expect_disconnect(ReasonCode::ProtocolError);
    }
}

fn wrong_protocol_name_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for name in ["", "mqtt", "MQTt", "MQTT ", "MQIsdq", "HTTP"] {
            let mut connect = RawConnect::new(version, "id");
            connect.protocol_name = length_prefixed(name);
            broker.expect_any_refusal(version, &connect.encode());
        }
    }
    // The correct name with a wrong or missing length prefix.
    for name in [&b"\0\x05MQTT"[..], b"\0\x03MQTT", b"MQTT"] {
        let mut connect = RawConnect::new(Version::V5, "id");
        connect.protocol_name = name.to_vec();
        broker.expect_any_refusal(Version::V5, &connect.encode());
    }
}

fn unknown_protocol_level_is_refused() {
    let broker = TestBroker::start();
    // `version` sets the protocol name and the packet layout. Level 3 is valid only with the MQTT
    // 3.1 name, and level 4 only with `MQTT`.
    for (version, level) in [
        (Version::V3_1_1, 0),
        (Version::V3_1_1, 3),
        (Version::V3_1, 4),
        (Version::V3_1_1, 0x83),
        (Version::V5, 6),
        (Version::V5, 0x85),
        (Version::V5, 255),
    ] {
        let connect = RawConnect::new(version, "id").level(level);
        let mut client = broker.open_and_send(version, &connect.encode());
        let connack = client.receive();
        assert_eq!(connack.first_byte, CONNACK, "level {level}");
        // Return code 1 is Unacceptable protocol version, in the MQTT 3.1.1 format.
        assert_eq!(connack.body, [0, 1], "level {level}");
        client.expect_closed();
    }
}

/// Creates an offline session with a subscription, one in-flight message and one queued message.
fn create_offline_session(broker: &TestBroker, version: Version) {
    let mut connect = persistent_connect(version, "client");
    // In MQTT 3 a session persists only if Clean Session is 0.
    connect.clean_start = version.is_v5();
    let mut client = broker.expect_session(&connect, false);
    client.subscribe_to("t", QoS::AtLeastOnce);
    let mut publisher = broker.client(version, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"in flight"));
    client.expect_message("t", b"in flight");
    client.close_without_disconnect();
    publisher.publish(&message("t", QoS::AtLeastOnce, b"queued"));
}

fn clean_start_discards_session() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        create_offline_session(&broker, version);
        let mut client = broker.expect_session(&clean_start_connect(version, "client"), false);
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"no subscriber"));
        client.expect_nothing_pending();
        client.close_without_disconnect();
        // The discarded state does not reappear on the next connection. The new, empty session is
        // present only in MQTT 5, because an MQTT 3 clean session ends with its connection.
        let connect = persistent_connect(version, "client");
        let mut client = broker.expect_session(&connect, version.is_v5());
        client.expect_nothing_pending();
    }
}

fn existing_session_is_resumed() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        create_offline_session(&broker, version);
        let mut client = broker.expect_session(&persistent_connect(version, "client"), true);
        client.expect_and_ack("t", b"in flight");
        client.expect_and_ack("t", b"queued");
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"new"));
        client.expect_and_ack("t", b"new");
        client.expect_nothing_pending();
    }
}

fn missing_session_is_created() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.expect_session(&persistent_connect(version, "client"), false);
        client.subscribe_to("t", QoS::AtLeastOnce);
        client.disconnect();
        // The session now exists.
        let _resumed = broker.expect_session(&persistent_connect(version, "client"), true);
        broker.discard_session(version, "client");
    }
}

fn v3_clean_session_leaves_no_state() {
    for version in [Version::V3_1, Version::V3_1_1] {
        let broker = TestBroker::start();
        let client = broker.subscriber(version, "client", "t", QoS::AtLeastOnce);
        client.disconnect();
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"missed"));
        let mut client = broker.expect_session(&persistent_connect(version, "client"), false);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"no subscriber"));
        client.expect_nothing_pending();
    }
}

fn sessions_are_keyed_by_client_id() {
    let ids = [
        "client", "Client", "client ", "client/1", "+", "#", "cliént",
    ];
    let sessions: Vec<_> = (0..)
        .map(|number| format!("session/{number}"))
        .zip(ids)
        .collect();
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect_session =
            |id, is_present| broker.expect_session(&persistent_connect(version, id), is_present);
        for (topic, id) in &sessions {
            let mut client = connect_session(id, false);
            client.subscribe_to(topic, QoS::AtLeastOnce);
            client.disconnect();
        }
        let mut publisher = broker.client(version, "publisher");
        let mut publish_to_all = |payload| {
            for (topic, _) in &sessions {
                publisher.publish(&message(topic, QoS::AtLeastOnce, payload));
            }
        };
        publish_to_all(b"queued");
        // Resume the sessions in reverse order.
        let mut resumed: Vec<_> = sessions
            .iter()
            .rev()
            .map(|(topic, id)| (topic, connect_session(id, true)))
            .collect();
        publish_to_all(b"live");
        for (topic, client) in &mut resumed {
            client.expect_and_ack(topic, b"queued");
            client.expect_and_ack(topic, b"live");
            client.expect_nothing_pending();
        }
    }
}

fn malformed_connect_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let valid = RawConnect::new(version, "id");
        // Byte 1 is the Remaining Length, which is adjusted to match each altered body.
        let mut truncated = valid.encode();
        truncated.truncate(truncated.len() - 1);
        truncated[1] -= 1;
        let mut with_trailing_byte = join(&[&valid.encode(), &[0]]);
        with_trailing_byte[1] += 1;
        let partial_header = packet(0x10, &valid.encode()[2..8]);
        for bytes in [
            truncated,
            with_trailing_byte,
            partial_header,
            packet(0x10, &[]),
        ] {
            broker.expect_malformed_connect(version, &bytes);
        }
    }
    for property in [
        // Session Expiry Interval twice.
        &[0x11, 0, 0, 0, 1, 0x11, 0, 0, 0, 1][..],
        // Receive Maximum and Maximum Packet Size of zero.
        &[0x21, 0, 0],
        &[0x27, 0, 0, 0, 0],
        // Request Problem Information and Request Response Information other than 0 or 1.
        &[0x17, 2],
        &[0x19, 2],
        // Not allowed in a CONNECT: Maximum QoS, Topic Alias and Message Expiry Interval.
        &[0x24, 1],
        &[0x23, 0, 1],
        &[0x02, 0, 0, 0, 1],
        // Authentication Data without a method, then an unknown property.
        &[0x16, 0, 1, 7],
        &[0x7f, 0],
    ] {
        let connect = RawConnect::new(Version::V5, "id").property(property);
        broker.expect_any_refusal(Version::V5, &connect.encode());
    }
}

fn overlong_client_id_is_refused() {
    let broker = TestBroker::start();
    let max_id_bytes = Limits::default().max_client_id_bytes;
    for version in VERSIONS {
        drop(broker.client(version, &"x".repeat(max_id_bytes)));
        let too_long = "x".repeat(max_id_bytes + 1);
        let mut client = broker.send_connect(&Connect::new(version, &too_long));
        // Client Identifier not valid: 0x85 in MQTT 5, 2 in MQTT 3.
        let code = if version.is_v5() { 0x85 } else { 2 };
        assert_eq!(client.expect_any_refusal(), Some(code));
    }
}

fn bad_credentials_are_refused() {
    let (broker, _users) = broker_with_users(false);
    for version in VERSIONS {
        let anonymous = || RawConnect::new(version, "client");
        let bad_credentials = if version.is_v5() { 0x86 } else { 4 };
        let not_authorised = if version.is_v5() { 0x87 } else { 5 };
        for (connect, code) in [
            (anonymous().credentials("alice", "Pencil"), bad_credentials),
            (anonymous().credentials("other", "pencil"), bad_credentials),
            (anonymous(), not_authorised),
        ] {
            let actual = broker.expect_any_refusal(version, &connect.encode());
            assert_eq!(actual, Some(code));
        }
        let connect = anonymous().credentials("alice", "pencil");
        let mut client = broker.open_and_send(version, &connect.encode());
        assert_eq!(client.receive().body[..2], [0, 0]);
        client.expect_nothing_pending();
    }
}

fn new_connection_takes_over_client_id() {
    let broker = TestBroker::start();
    for (old_version, new_version) in VERSIONS
        .into_iter()
        .flat_map(|old_version| VERSIONS.map(|new_version| (old_version, new_version)))
    {
        let mut first = broker.client(old_version, "same");
        let mut second = broker.client(new_version, "same");
        first.expect_disconnect(ReasonCode::SessionTakenOver);
        second.expect_nothing_pending();
        // Closing the old socket must not affect the new connection.
        drop(first);
        second.expect_nothing_pending();
    }
}

fn packets_after_refused_connect_are_ignored() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    for version in VERSIONS {
        let valid = RawConnect::new(version, "id");
        for (connect, reply_version) in [
            // Clean Start and the reserved flag.
            (valid.clone().flags(0b11), version),
            // An unknown level is refused in the 3.1.1 format.
            (valid.level(9), Version::V3_1_1),
            (RawConnect::new(version, &"x".repeat(2000)), version),
        ] {
            let bytes = join(&[
                &connect.encode(),
                &publish(version, 0b0001, "t", None, &[], b"x"),
                &RawConnect::new(version, "again").encode(),
                &simple_publish(version, 0b0011, 1),
            ]);
            broker.expect_any_refusal(reply_version, &bytes);
        }
    }
    watcher.expect_nothing_pending();
    // The ignored publishes had RETAIN set, so check that none was stored either.
    let mut later = broker.subscriber(Version::V5, "later", "#", QoS::AtMostOnce);
    later.expect_nothing_pending();
}

fn alphanumeric_ids_up_to_23_bytes_are_accepted() {
    let broker = TestBroker::start();
    let alphabet: Vec<char> = ('0'..='9').chain('a'..='z').chain('A'..='Z').collect();
    for version in VERSIONS {
        for length in 1..=23 {
            // Start at a different character for each length, to vary the IDs.
            let characters = alphabet.iter().cycle().skip(length * 7);
            let id: String = characters.take(length).collect();
            broker.client(version, &id).disconnect();
        }
        for id in alphabet.chunks(23) {
            broker.client(version, &String::from_iter(id)).disconnect();
        }
    }
}

/// Connects and also returns the Assigned Client Identifier from the CONNACK.
fn connect_for_id(broker: &TestBroker, connect: &Connect<'_>) -> (Client, Option<String>) {
    let (client, connack) = broker.connect_with_connack(connect);
    let id = connack.as_connack().capabilities.assigned_client_id;
    (client, id.map(str::to_owned))
}

fn empty_client_id_gets_assigned_id() {
    let broker = TestBroker::start();
    for version in [Version::V3_1_1, Version::V5] {
        // Each client gets a distinct ID, so none takes over another.
        let mut clients = [(); 5].map(|()| broker.client(version, ""));
        for client in &mut clients {
            client.subscribe_to("t", QoS::AtMostOnce);
        }
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"to all"));
        for client in &mut clients {
            client.expect_message("t", b"to all");
        }
    }
    let assigned_id = |id| connect_for_id(&broker, &Connect::new(Version::V5, id)).1;
    let ids: BTreeSet<String> = (0..20).map(|_| assigned_id("").unwrap()).collect();
    assert_eq!(ids.len(), 20);
    assert!(!ids.contains(""));
    // A client that supplies an ID is not assigned one.
    assert_eq!(assigned_id("own"), None);
}

fn assigned_client_id_can_resume_session() {
    let broker = TestBroker::start();
    let (mut client, id) = connect_for_id(&broker, &persistent_connect(Version::V5, ""));
    let id = id.unwrap();
    client.subscribe_to("t", QoS::AtLeastOnce);
    let mut second = broker.expect_session(&persistent_connect(Version::V5, &id), true);
    client.expect_disconnect(ReasonCode::SessionTakenOver);
    broker.publish(Version::V5, &message("t", QoS::AtLeastOnce, b"still there"));
    second.expect_and_ack("t", b"still there");
}

fn v3_empty_client_id_requires_clean_session() {
    let broker = TestBroker::start();
    // MQTT 3.1 does not allow empty client IDs, even with Clean Session (`0b10`).
    for (version, flags) in [
        (Version::V3_1_1, 0),
        (Version::V3_1, 0),
        (Version::V3_1, 0b10),
    ] {
        let bytes = RawConnect::new(version, "").flags(flags).encode();
        // Return code 2 is Identifier rejected.
        let code = broker.expect_any_refusal(version, &bytes);
        assert_eq!(code, Some(2), "{version}");
    }
}
