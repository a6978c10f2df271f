//! Conformance tests for CONNECT: validation, client IDs, takeover, and starting or resuming a
//! session.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).
//!
//! Packets are often encoded by hand, and `join` concatenates the bytes. The raw `publish` takes
//! the version, the flags (bit 0 is RETAIN and bits 1 and 2 are the QoS), topic, packet ID,
//! properties and payload. A CONNECT starts with 0x10. A CONNACK starts with 0x20, and its body
//! with the Session Present flag and the result code.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PINGREQ, PUBREL, RawConnect, acknowledgement, join, length_prefixed, packet, publish, subscribe,
};
use crate::support::users::UserFile;
use crate::support::{Client, TestBroker, VERSIONS, message};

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
    let mut watcher = broker.client(Version::V5, "watcher");
    watcher.subscribe_to("#", QoS::AtMostOnce);
    for version in VERSIONS {
        for bytes in [
            publish(version, 0, "t", None, &[], b"x"),
            publish(version, 0b0011, "t", Some(1), &[], b"x"),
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
        client.send_bytes(&join(&[&connect, &other]));
        assert_eq!(client.receive().first_byte, 0x20);
        client.expect_disconnect(ReasonCode::ProtocolError);
    }
}

fn wrong_protocol_name_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for name in ["", "mqtt", "MQTt", "MQTT ", "MQIsdq", "HTTP"] {
            let mut connect = RawConnect::new(version, "id");
            connect.protocol_name = length_prefixed(name);
            let mut client = broker.open_socket(version);
            client.send_bytes(&connect.encode());
            client.expect_any_refusal();
        }
    }
    // The correct name with a wrong or missing length prefix.
    for name in [&b"\0\x05MQTT"[..], b"\0\x03MQTT", b"MQTT"] {
        let mut connect = RawConnect::new(Version::V5, "id");
        connect.protocol_name = name.to_vec();
        let mut client = broker.open_socket(Version::V5);
        client.send_bytes(&connect.encode());
        client.expect_any_refusal();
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
        let mut connect = RawConnect::new(version, "id");
        connect.protocol_level = level;
        let mut client = broker.open_socket(version);
        client.send_bytes(&connect.encode());
        let connack = client.receive();
        assert_eq!(connack.first_byte, 0x20, "level {level}");
        // Return code 1 is Unacceptable protocol version, in the MQTT 3.1.1 format.
        assert_eq!(connack.body, [0, 1], "level {level}");
        client.expect_closed();
    }
}

/// Builds a CONNECT that requests a persistent session. In MQTT 5 the session expires after 60
/// seconds; in MQTT 3 it persists only if `clean_start` is false.
pub(crate) fn persistent_connect(version: Version, id: &str, clean_start: bool) -> Connect<'_> {
    let mut connect = Connect::new(version, id);
    connect.clean_start = clean_start;
    connect.session_expiry_s = version.is_v5().then_some(60);
    connect
}

/// Asserts a successful CONNACK and its Session Present flag, which is always 0 in MQTT 3.1.
fn assert_session_present(
    connack: &crate::support::ReceivedPacket,
    version: Version,
    present: bool,
) {
    let expected = u8::from(present && version != Version::V3_1);
    assert_eq!(connack.body[..2], [expected, 0], "{version}");
}

/// Creates an offline session with a subscription, one in-flight message and one queued message.
fn create_offline_session(broker: &TestBroker, version: Version) {
    let mut client = broker.open_socket(version);
    // In MQTT 3 a session persists only if Clean Session is 0.
    let connack = client.connect(&persistent_connect(version, "client", version.is_v5()));
    assert_session_present(&connack, version, false);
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
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", true));
        assert_session_present(&connack, version, false);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"no subscriber"));
        client.expect_nothing_pending();
        client.close_without_disconnect();
        // The discarded state does not reappear on the next connection. The new, empty session is
        // present only in MQTT 5, because an MQTT 3 clean session ends with its connection.
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", false));
        assert_session_present(&connack, version, version.is_v5());
        client.expect_nothing_pending();
    }
}

fn existing_session_is_resumed() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        create_offline_session(&broker, version);
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", false));
        assert_session_present(&connack, version, true);
        client.expect_and_ack("t", b"in flight");
        client.expect_and_ack("t", b"queued");
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"new"));
        client.expect_and_ack("t", b"new");
        client.expect_nothing_pending();
    }
}

fn missing_session_is_created() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", false));
        assert_session_present(&connack, version, false);
        client.subscribe_to("t", QoS::AtLeastOnce);
        client.disconnect();
        // The session now exists.
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", false));
        assert_session_present(&connack, version, true);
        // Discard the session, so that the next version starts without one.
        let mut connect = Connect::new(version, "client");
        connect.clean_start = true;
        broker.connect(&connect).disconnect();
    }
}

fn v3_clean_session_leaves_no_state() {
    for version in [Version::V3_1, Version::V3_1_1] {
        let broker = TestBroker::start();
        let mut client = broker.client(version, "client");
        client.subscribe_to("t", QoS::AtLeastOnce);
        client.disconnect();
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"missed"));
        let mut client = broker.open_socket(version);
        let connack = client.connect(&persistent_connect(version, "client", false));
        assert_session_present(&connack, version, false);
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
        let connect_session = |id, is_present| {
            let mut client = broker.open_socket(version);
            let connack = client.connect(&persistent_connect(version, id, false));
            assert_session_present(&connack, version, is_present);
            client
        };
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
            let mut client = broker.open_socket(version);
            client.send_bytes(&bytes);
            client.expect_refused_as_malformed();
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
        let mut client = broker.open_socket(Version::V5);
        client.send_bytes(&connect.encode());
        client.expect_any_refusal();
    }
}

fn overlong_client_id_is_refused() {
    let broker = TestBroker::start();
    let max_id_bytes = Limits::default().max_client_id_bytes;
    for version in VERSIONS {
        drop(broker.client(version, &"x".repeat(max_id_bytes)));
        let mut client = broker.open_socket(version);
        let connect = Connect::new(version, "");
        let too_long = "x".repeat(max_id_bytes + 1);
        client.send(&Packet::Connect(Connect {
            client_id: &too_long,
            ..connect
        }));
        // Client Identifier not valid: 0x85 in MQTT 5, 2 in MQTT 3.
        let code = if version.is_v5() { 0x85 } else { 2 };
        assert_eq!(client.expect_any_refusal(), Some(code));
    }
}

fn bad_credentials_are_refused() {
    let users = UserFile::new("conformance-not-known", &[("user", "secret")]);
    // `false` disallows anonymous clients.
    let broker = TestBroker::with_authentication(users.auth_config(false));
    for version in VERSIONS {
        let with_credentials = |name: &str, password: &str| {
            // The User Name, Password and Clean Start flags.
            RawConnect::new(version, "client")
                .flags(0b1100_0010)
                .payload_field(&length_prefixed(name))
                .payload_field(&length_prefixed(password))
        };
        let (bad_credentials, not_authorised) = if version.is_v5() {
            (0x86, 0x87)
        } else {
            (4, 5)
        };
        for (connect, code) in [
            (with_credentials("user", "Secret"), bad_credentials),
            (with_credentials("other", "secret"), bad_credentials),
            (RawConnect::new(version, "client"), not_authorised),
        ] {
            let mut client = broker.open_socket(version);
            client.send_bytes(&connect.encode());
            assert_eq!(client.expect_any_refusal(), Some(code));
        }
        let mut client = broker.open_socket(version);
        client.send_bytes(&with_credentials("user", "secret").encode());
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
    let mut watcher = broker.client(Version::V5, "watcher");
    watcher.subscribe_to("#", QoS::AtMostOnce);
    for version in VERSIONS {
        let mut malformed = RawConnect::new(version, "id");
        // Set the reserved connect flag.
        malformed.flags |= 1;
        let mut unknown_level = RawConnect::new(version, "id");
        unknown_level.protocol_level = 9;
        let overlong_id = RawConnect::new(version, &"x".repeat(2000));
        for connect in [malformed, unknown_level, overlong_id] {
            // An unknown level is refused in the 3.1.1 format.
            let is_known_level = connect.protocol_level == version.level();
            let mut client = broker.open_socket(if is_known_level {
                version
            } else {
                Version::V3_1_1
            });
            client.send_bytes(&join(&[
                &connect.encode(),
                &publish(version, 0b0001, "t", None, &[], b"x"),
                &RawConnect::new(version, "again").encode(),
                &publish(version, 0b0011, "t", Some(1), &[], b"x"),
            ]));
            client.expect_any_refusal();
        }
    }
    watcher.expect_nothing_pending();
    // The ignored publishes had RETAIN set, so check that none was stored either.
    let mut later = broker.client(Version::V5, "later");
    later.subscribe_to("#", QoS::AtMostOnce);
    later.expect_nothing_pending();
}

fn alphanumeric_ids_up_to_23_bytes_are_accepted() {
    let broker = TestBroker::start();
    let alphabet: Vec<char> = ('0'..='9').chain('a'..='z').chain('A'..='Z').collect();
    for version in VERSIONS {
        for length in 1..=23 {
            // Start at a different character for each length, to vary the IDs.
            let id: String = alphabet
                .iter()
                .cycle()
                .skip(length * 7)
                .take(length)
                .collect();
            broker.client(version, &id).disconnect();
        }
        for id in alphabet.chunks(23) {
            broker.client(version, &String::from_iter(id)).disconnect();
        }
    }
}

/// Connects and returns the Assigned Client Identifier from the CONNACK.
fn connect_and_read_assigned_id(client: &mut Client, connect: &Connect<'_>) -> String {
    let connack = client.connect(connect);
    let Packet::ConnAck(connack) = connack.packet() else {
        panic!("{connack:?}");
    };
    connack.capabilities.assigned_client_id.unwrap().to_owned()
}

fn empty_client_id_gets_assigned_id() {
    let broker = TestBroker::start();
    for version in [Version::V3_1_1, Version::V5] {
        // Each client gets a distinct ID, so none takes over another.
        let mut clients = [(); 5].map(|()| broker.client(version, ""));
        for client in &mut clients {
            client.subscribe_to("t", QoS::AtMostOnce);
        }
        broker
            .client(version, "publisher")
            .publish(&message("t", QoS::AtLeastOnce, b"to all"));
        for client in &mut clients {
            client.expect_message("t", b"to all");
        }
    }
    let ids: BTreeSet<String> = (0..20)
        .map(|_| {
            connect_and_read_assigned_id(
                &mut broker.open_socket(Version::V5),
                &Connect::new(Version::V5, ""),
            )
        })
        .collect();
    assert_eq!(ids.len(), 20);
    assert!(!ids.contains(""));
    // A client that supplies an ID is not assigned one.
    let mut client = broker.open_socket(Version::V5);
    let connack = client.connect(&Connect::new(Version::V5, "own"));
    let Packet::ConnAck(connack) = connack.packet() else {
        panic!("{connack:?}");
    };
    assert_eq!(connack.capabilities.assigned_client_id, None);
}

fn assigned_client_id_can_resume_session() {
    let broker = TestBroker::start();
    let mut client = broker.open_socket(Version::V5);
    let id = connect_and_read_assigned_id(&mut client, &persistent_connect(Version::V5, "", false));
    client.subscribe_to("t", QoS::AtLeastOnce);
    let mut second = broker.open_socket(Version::V5);
    let connack = second.connect(&persistent_connect(Version::V5, &id, false));
    assert_session_present(&connack, Version::V5, true);
    client.expect_disconnect(ReasonCode::SessionTakenOver);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"still there"));
    second.expect_and_ack("t", b"still there");
}

fn v3_empty_client_id_requires_clean_session() {
    let broker = TestBroker::start();
    // No flags, so Clean Session is 0. Return code 2 is Identifier rejected.
    let connect = RawConnect::new(Version::V3_1_1, "").flags(0);
    let mut client = broker.open_socket(Version::V3_1_1);
    client.send_bytes(&connect.encode());
    assert_eq!(client.expect_any_refusal(), Some(2));
    // MQTT 3.1 does not allow empty client IDs, even with Clean Session (`0b10`).
    for flags in [0, 0b10] {
        let connect = RawConnect::new(Version::V3_1, "").flags(flags);
        let mut client = broker.open_socket(Version::V3_1);
        client.send_bytes(&connect.encode());
        assert_eq!(client.expect_any_refusal(), Some(2));
    }
}
