//! Conformance tests for CONNACK: its order, flags and size, and the capabilities that it
//! advertises.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    CONNACK, PINGREQ, RawConnect, join, length_prefixed, simple_publish, subscribe,
};
use crate::support::{
    EVERY_QOS, TestBroker, VERSIONS, clean_start_connect, last_will, message, persistent_connect,
};

conformance! {
    valid_connect_gets_success_connack: v5 ["3.1.4-5"], v3 ["3.1.4-4"];
    connack_is_first_packet: v5 ["3.2.0-1"], v3 ["3.2.0-1"];
    queued_messages_follow_connack: v5 ["3.2.0-1"], v3 ["3.2.0-1"];
    only_one_connack_is_sent: v5 ["3.2.0-2"];
    refusal_clears_session_present_and_closes:
        v5 ["3.2.2-1", "3.2.2-6", "3.2.2-7", "4.13.2-1"], v3 ["3.2.2-4", "3.2.2-5"];
    connack_reserved_flags_are_zero: v5 ["3.2.2-1"];
    v3_refusal_without_return_code_sends_no_connack: v3 ["3.2.2-6"];
    all_qos_levels_are_advertised_and_honoured: v5 ["3.2.2-9", "3.2.2-10", "3.2.2-12"];
    maximum_qos_is_advertised_and_enforced:
        v5 ["3.2.2-9", "3.2.2-10", "3.2.2-12"];
    retained_will_is_refused_if_retain_is_unavailable: v5 ["3.2.2-13"];
    connack_omits_properties_to_fit: v5 ["3.2.2-19", "3.2.2-20", "3.1.2-24"];
    client_is_refused_if_connack_cannot_fit: v5 ["3.2.0-1", "3.1.2-24"];
    response_information_is_sent_only_on_request: v5 ["3.1.2-28"];
    plain_v3_client_needs_no_extensions: v3 ["7.0.0-2"];
}

fn valid_connect_gets_success_connack() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client =
            broker.open_and_send(version, &RawConnect::new(version, "client").encode());
        let received = client.receive();
        assert_eq!(received.first_byte, CONNACK);
        assert_eq!(received.body[..2], [0, 0]);
        if !version.is_v5() {
            assert_eq!(received.body.len(), 2);
        }
        client.expect_nothing_pending();
    }
}

fn connack_is_first_packet() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.open_socket(version);
        client.send_bytes(&join(&[
            &RawConnect::new(version, "client").encode(),
            &PINGREQ,
            &subscribe(version, 1, &[], &[(b"t", 1)]),
            &simple_publish(version, 0b0010, 2),
        ]));
        assert_eq!(client.receive().first_byte, CONNACK);
        let mut first_bytes = [(); 4].map(|()| client.receive().first_byte);
        first_bytes.sort_unstable();
        // PUBLISH (QoS 1), PUBACK, SUBACK and PINGRESP.
        assert_eq!(first_bytes, [0x32, 0x40, 0x90, 0xd0]);
    }
}

fn queued_messages_follow_connack() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client");
        broker.subscribe_offline(&connect, "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for number in 0..3 {
            publisher.publish(&message("t", QoS::ExactlyOnce, &[number]));
        }
        // `connect` fails unless the first packet is a CONNACK.
        let mut client = broker.connect(&connect);
        for number in 0..3 {
            client.expect_message("t", &[number]);
        }
        broker.discard_session(version, "client");
    }
}

fn only_one_connack_is_sent() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    client.expect_nothing_pending();
    client.send_bytes(&RawConnect::new(Version::V5, "client").encode());
    client.expect_disconnect(ReasonCode::ProtocolError);
    // After a refusing CONNACK, a pipelined second CONNECT gets no response.
    // No MQTT version has level 6, and 1 is the return code for an unacceptable protocol version.
    let bytes = RawConnect::new(Version::V5, "client").level(6).encode();
    let code = broker.expect_any_refusal(Version::V3_1_1, &bytes.repeat(2));
    assert_eq!(code, Some(1));
}

/// Session Present must be 0 in a refusal even though the session exists.
fn refusal_clears_session_present_and_closes() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        broker.connect(&connect).disconnect();
        broker.control_plane.set_unavailable(true);
        let mut client = broker.send_connect(&connect);
        // Server unavailable: 0x88 (followed by a property length of 0) in MQTT 5, 3 in MQTT 3.
        if version.is_v5() {
            client.expect_packet(CONNACK, &[0, 0x88, 0]);
        } else {
            client.expect_packet(CONNACK, &[0, 3]);
        }
        client.expect_closed();
        broker.control_plane.set_unavailable(false);
        broker.expect_session(&connect, true);
    }
}

fn connack_reserved_flags_are_zero() {
    let broker = TestBroker::start();
    let resume = persistent_connect(Version::V5, "client");
    for first in [&resume, &clean_start_connect(Version::V5, "client")] {
        let _first = broker.expect_session(first, false);
        broker.expect_session(&resume, true);
    }
}

fn connect_with_retained_will(version: Version) -> Connect<'static> {
    let mut connect = Connect::new(version, "client");
    connect.will = Some(LastWill {
        retain: true,
        ..last_will("will", QoS::AtMostOnce, b"bye")
    });
    connect
}

fn start_broker_without_retain() -> TestBroker {
    TestBroker::with_mqtt(|mqtt| mqtt.retain_available = false)
}

/// MQTT 3 has no return code for Retain Not Supported.
fn v3_refusal_without_return_code_sends_no_connack() {
    let broker = start_broker_without_retain();
    for version in [Version::V3_1, Version::V3_1_1] {
        let mut client = broker.send_connect(&connect_with_retained_will(version));
        client.expect_closed();
    }
}

fn retained_will_is_refused_if_retain_is_unavailable() {
    let broker = start_broker_without_retain();
    let mut connect = connect_with_retained_will(Version::V5);
    let mut client = broker.send_connect(&connect);
    // 0x9a is Retain Not Supported.
    assert_eq!(client.expect_any_refusal(), Some(0x9a));
    // Accepted clients learn from the CONNACK that retain is unavailable.
    connect.will = None;
    let received = broker.open_socket(Version::V5).connect(&connect);
    assert!(!received.as_connack().capabilities.retain_available);
    let broker = TestBroker::start();
    let received = broker.open_socket(Version::V5).connect(&connect);
    assert!(received.as_connack().capabilities.retain_available);
}

fn maximum_qos_is_advertised_and_enforced() {
    for max_qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_qos = max_qos);
        let mut watcher = broker.open_socket(Version::V5);
        let received = watcher.connect(&Connect::new(Version::V5, "watcher"));
        assert_eq!(received.as_connack().capabilities.maximum_qos, max_qos);
        for (id, requested_qos) in [(1, 0), (2, 1), (3, 2)] {
            watcher.send_bytes(&subscribe(Version::V5, id, &[], &[(b"t", requested_qos)]));
            let granted = requested_qos.min(max_qos as u8);
            // After its packet ID, the SUBACK has a property length of 0 and the granted QoS.
            assert_eq!(watcher.receive().body[2..], [0, granted]);
        }
        for requested_qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut publisher = broker.client(Version::V5, "publisher");
            publisher.send_publish(&message("t", requested_qos, b"x"));
            let mut with_will = connect_with_retained_will(Version::V5);
            with_will.will.as_mut().unwrap().qos = requested_qos;
            let mut client = broker.send_connect(&with_will);
            if requested_qos > max_qos {
                publisher.expect_disconnect(ReasonCode::QoSNotSupported);
                // 0x9b is QoS Not Supported.
                assert_eq!(client.expect_any_refusal(), Some(0x9b));
            } else {
                watcher.expect_and_ack("t", b"x");
                assert_eq!(client.receive().first_byte, CONNACK);
            }
        }
        // MQTT 3 has no reason code for this, so the broker only closes the connection.
        let mut publisher = broker.client(Version::V3_1_1, "publisher");
        publisher.send_bytes(&simple_publish(Version::V3_1_1, 0b0100, 1));
        publisher.expect_closed();
        watcher.expect_nothing_pending();
    }
}

/// A broker that supports QoS 2 must not advertise a lower Maximum QoS.
fn all_qos_levels_are_advertised_and_honoured() {
    let broker = TestBroker::start();
    let mut watcher = broker.open_socket(Version::V5);
    let received = watcher.connect(&Connect::new(Version::V5, "watcher"));
    let capabilities = received.as_connack().capabilities;
    assert_eq!(capabilities.maximum_qos, QoS::ExactlyOnce);
    watcher.subscribe_to("will", QoS::ExactlyOnce);
    watcher.subscribe_to("t", QoS::ExactlyOnce);
    for qos in EVERY_QOS {
        watcher.subscribe_to("other", qos);
        let mut connect = connect_with_retained_will(Version::V5);
        connect.will.as_mut().unwrap().qos = qos;
        let mut client = broker.connect(&connect);
        client.publish(&message("t", qos, b"x"));
        assert_eq!(watcher.expect_and_ack("t", b"x").as_publish().qos, qos);
        client.close_without_disconnect();
        assert_eq!(watcher.expect_and_ack("will", b"bye").as_publish().qos, qos);
    }
}

/// Property 0x27 is the client's Maximum Packet Size.
fn connect_with_max_size(size: u32) -> RawConnect {
    RawConnect::new(Version::V5, "client").property(&join(&[&[0x27], &size.to_be_bytes()]))
}

/// A client whose Maximum Packet Size fits the full CONNACK receives it. With any smaller limit,
/// the CONNACK must stay within that limit.
fn connack_omits_properties_to_fit() {
    let broker = TestBroker::start();
    let connack_for = |size| {
        let bytes = connect_with_max_size(size).encode();
        broker.open_and_send(Version::V5, &bytes).receive()
    };
    let full_connack = connack_for(1000);
    // Add the two bytes of the fixed header. The smallest possible CONNACK has five bytes.
    let size = full_connack.body.len() as u32 + 2;
    for smaller_size in 5..size {
        assert!(connack_for(smaller_size).body.len() as u32 + 2 <= smaller_size);
    }
    assert_eq!(connack_for(size).body, full_connack.body);
    // A refusal (here of an overlong client ID, code 0x85) also omits the properties that do not
    // fit.
    let mut refused = connect_with_max_size(5);
    refused.payload = length_prefixed("x".repeat(2000));
    let mut client = broker.open_and_send(Version::V5, &refused.encode());
    assert_eq!(client.receive().body, [0, 0x85, 0]);
    client.expect_closed();
}

fn client_is_refused_if_connack_cannot_fit() {
    let broker = TestBroker::start();
    for size in [1, 2, 4, 5, 10] {
        let bytes = join(&[&connect_with_max_size(size).encode(), &PINGREQ]);
        let code = broker.expect_any_refusal(Version::V5, &bytes);
        assert_eq!(code.is_some(), size >= 5, "a refusal needs 5 bytes");
    }
}

fn response_information_is_sent_only_on_request() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.response_prefix = Some("responses/".into()));
    // Property 0x19 is Request Response Information.
    for (property, expected) in [
        (&[][..], None),
        (&[0x19, 0], None),
        (&[0x19, 1], Some("responses/client")),
    ] {
        let connect = RawConnect::new(Version::V5, "client").property(property);
        let mut client = broker.open_and_send(Version::V5, &connect.encode());
        let received = client.receive();
        let capabilities = received.as_connack().capabilities;
        assert_eq!(capabilities.response_information, expected);
    }
}

/// Runs a minimal MQTT 3.1.1 session and compares every response byte for byte.
fn plain_v3_client_needs_no_extensions() {
    let broker = TestBroker::start();
    let mut client = broker.open_socket(Version::V3_1_1);
    let connect = join(&[
        b"\x10\x0d",
        &length_prefixed("MQTT"),
        &[4, 2, 0, 0, 0, 1, b'c'],
    ]);
    // CONNECT, SUBSCRIBE, PUBLISH (QoS 0), UNSUBSCRIBE, PUBLISH (QoS 1 and 2), PUBREL, PINGREQ.
    for (request, expected_response) in [
        (&connect[..], &b"\x20\x02\0\0"[..]),
        (b"\x82\x06\0\x01\0\x01t\x01", b"\x90\x03\0\x01\x01"),
        (b"\x30\x04\0\x01tx", b"\x30\x04\0\x01tx"),
        (b"\xa2\x05\0\x02\0\x01t", b"\xb0\x02\0\x02"),
        (b"\x32\x06\0\x01t\0\x03x", b"\x40\x02\0\x03"),
        (b"\x34\x06\0\x01t\0\x04x", b"\x50\x02\0\x04"),
        (b"\x62\x02\0\x04", b"\x70\x02\0\x04"),
        (b"\xc0\0", b"\xd0\0"),
    ] {
        client.send_bytes(request);
        let mut received = vec![0; expected_response.len()];
        client.read_exact(&mut received);
        assert_eq!(received, expected_response);
    }
    client.send_bytes(b"\xe0\0");
    client.expect_closed();
}
