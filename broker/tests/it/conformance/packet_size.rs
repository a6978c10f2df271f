//! Conformance tests for the client's MQTT 5 Maximum Packet Size and Request Problem Information,
//! which limit what the broker may send.
//!
//! The reason codes used here are No matching subscribers (0x10), No subscription existed (0x11),
//! Unspecified error (0x80), Packet Identifier not found (0x92) and Quota exceeded (0x97).

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, SUBACK, ack_with_reason, acknowledgement,
    invalid_utf8_publish, publish, simple_publish, subscribe, unsubscribe, user_property,
};
use crate::support::{Client, EVERY_QOS, ReceivedPacket, TestBroker, clean_start_connect, message};

conformance! {
    oversized_message_is_not_sent: v5 ["3.1.2-24", "3.1.2-25"];
    oversized_message_uses_no_quota: v5 ["3.1.2-25"];
    oversized_message_still_reaches_other_clients: v5 ["3.1.2-24", "3.1.2-25"];
    queued_message_is_dropped_if_new_limit_is_smaller: v5 ["3.1.2-24", "3.1.2-25"];
    properties_count_towards_packet_size: v5 ["3.1.2-24"];
    puback_fits_client_limit: v5 ["3.4.2-2", "3.4.2-3", "3.1.2-24"];
    pubrec_fits_client_limit: v5 ["3.5.2-2", "3.5.2-3", "3.1.2-24"];
    pubrel_fits_client_limit: v5 ["3.6.2-2", "3.6.2-3", "3.1.2-24"];
    pubcomp_fits_client_limit: v5 ["3.7.2-2", "3.7.2-3", "3.1.2-24"];
    suback_fits_client_limit: v5 ["3.9.2-1", "3.9.2-2", "3.1.2-24"];
    unsuback_fits_client_limit: v5 ["3.11.2-1", "3.11.2-2", "3.1.2-24"];
    oversized_suback_or_unsuback_closes_connection: v5 ["3.1.2-24"];
    disconnect_omits_reason_string_to_fit: v5 ["3.14.2-3", "3.14.2-4", "3.1.2-24"];
    problem_information_is_omitted_on_request: v5 ["3.1.2-29"];
}

/// A CONNECT with Clean Start and a Maximum Packet Size of `size`. The session outlives the
/// connection.
fn connect_with_max_size(size: u32) -> Connect<'static> {
    let mut connect = clean_start_connect(Version::V5, "client");
    connect.maximum_packet_size = NonZeroU32::new(size);
    connect
}

/// Returns the size of the CONNACK that the broker sends when it has ample space. These tests use
/// it as a small Maximum Packet Size with which a client can still connect.
fn connack_size(broker: &TestBroker) -> u32 {
    packet_size(&broker.connect_with_connack(&connect_with_max_size(1_000)).1)
}

/// The size of a short packet, whose fixed header takes two bytes.
fn packet_size(received: &ReceivedPacket) -> u32 {
    received.body.len() as u32 + 2
}

/// Returns a payload that makes a PUBLISH to `t` without properties exactly `size` bytes long.
/// Valid up to 129 bytes, above which the remaining length needs a second byte.
fn payload_for_packet_size(size: u32, qos: QoS) -> Vec<u8> {
    // Fixed header (2), topic (3) and property length (1), plus the packet ID above QoS 0.
    let header_len = 6 + if qos == QoS::AtMostOnce { 0 } else { 2 };
    vec![b'x'; size as usize - header_len]
}

fn oversized_message_is_not_sent() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    for size in [connack_size(&broker), 100, 127, 128] {
        let mut client =
            broker.subscriber_with(&connect_with_max_size(size), "t", QoS::ExactlyOnce);
        for qos in EVERY_QOS {
            let fits = payload_for_packet_size(size, qos);
            let too_large = payload_for_packet_size(size + 1, qos);
            for payload in [&too_large, &fits, &too_large, &vec![7; 100_000], &fits] {
                publisher.publish(&message("t", qos, payload));
            }
            for _ in 0..2 {
                let received = client.expect_and_ack("t", &fits);
                assert_eq!(packet_size(&received), size);
            }
            client.expect_nothing_pending();
        }
    }
}

/// A discarded message does not count towards the client's Receive Maximum (the send quota).
fn oversized_message_uses_no_quota() {
    let broker = TestBroker::start();
    let mut connect = connect_with_max_size(connack_size(&broker));
    connect.receive_maximum = NonZeroU16::new(1);
    let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let too_large = [7; 100];
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for _ in 0..40 {
            publisher.publish(&message("t", qos, &too_large));
        }
        publisher.publish(&message("t", qos, b"fits"));
        publisher.publish(&message("t", qos, &too_large));
        publisher.publish(&message("t", qos, b"waits"));
        client.expect_and_ack("t", b"fits");
        client.expect_and_ack("t", b"waits");
        client.expect_nothing_pending();
    }
}

fn oversized_message_still_reaches_other_clients() {
    let broker = TestBroker::start();
    let mut limited_client = broker.connect(&connect_with_max_size(connack_size(&broker)));
    limited_client.subscribe_to("t", QoS::AtLeastOnce);
    let mut others = [Version::V3_1_1, Version::V5]
        .map(|version| broker.subscriber(version, &version.to_string(), "t", QoS::AtLeastOnce));
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, &[7; 1_000]));
    publisher.publish(&message("t", QoS::AtLeastOnce, b"small"));
    for other in &mut others {
        other.expect_and_ack("t", &[7; 1_000]);
        other.expect_and_ack("t", b"small");
    }
    limited_client.expect_and_ack("t", b"small");
    limited_client.expect_nothing_pending();
}

fn queued_message_is_dropped_if_new_limit_is_smaller() {
    let broker = TestBroker::start();
    let min_size = connack_size(&broker);
    let mut client = broker.subscriber_with(&connect_with_max_size(1_000), "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, &[7; 100]));
    client.expect_message("t", &[7; 100]);
    client.close_without_disconnect();
    publisher.publish(&message("t", QoS::AtLeastOnce, &[8; 100]));
    publisher.publish(&message("t", QoS::AtLeastOnce, b"small"));
    let mut connect = connect_with_max_size(min_size);
    connect.clean_start = false;
    let mut client = broker.connect(&connect);
    client.expect_and_ack("t", b"small");
    client.expect_nothing_pending();
    client.close_without_disconnect();
    // The oversized messages were discarded as if delivered, so they do not reappear.
    connect.maximum_packet_size = None;
    broker.connect(&connect).expect_nothing_pending();
}

fn properties_count_towards_packet_size() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut client = broker.connect(&connect_with_max_size(100));
    // The Subscription Identifier (0x0b), user properties and Message Expiry Interval (0x02) all
    // add to the size.
    client.expect_reply_type(&subscribe(Version::V5, 1, &[0x0b, 1], &[(b"t", 0)]), SUBACK);
    let expiry = [0x02, 0, 0, 1, 0];
    for property_bytes in [
        user_property("key", "v".repeat(40)),
        expiry.to_vec(),
        Vec::new(),
    ] {
        // The packet limit, minus 6 bytes of header and topic and 2 of Subscription Identifier.
        let max_payload_len = 100 - 6 - 2 - property_bytes.len();
        for payload_len in [max_payload_len + 1, max_payload_len] {
            let payload = vec![7; payload_len];
            let bytes = publish(Version::V5, 0, "t", None, &property_bytes, &payload);
            publisher.send_bytes(&bytes);
        }
        let received = client.expect_message("t", &vec![7; max_payload_len]);
        assert_eq!(packet_size(&received), 100);
    }
    client.expect_nothing_pending();
}

/// Connects a client whose Maximum Packet Size equals the CONNACK size. Returns it and that limit.
fn connect_with_small_limit(broker: &TestBroker) -> (Client, u32) {
    let min_size = connack_size(broker);
    (broker.connect(&connect_with_max_size(min_size)), min_size)
}

/// Sends `request` from a client with a small limit. Expects an ack that has the given type and
/// reason code and does not exceed that limit.
#[track_caller]
fn expect_ack_fits(client: &mut Client, limit: u32, request: &[u8], first_byte: u8, reason: u8) {
    client.send_bytes(request);
    let received = client.receive();
    assert_eq!(received.first_byte, first_byte);
    assert_eq!(received.body[2], reason);
    assert!(packet_size(&received) <= limit, "{received:?}");
}

fn broker_that_retains_nothing() -> TestBroker {
    TestBroker::with_retained_quota(1, 1)
}

fn expect_publish_acks_fit(flags: u8, first_byte: u8) {
    let broker = broker_that_retains_nothing();
    let (mut client, limit) = connect_with_small_limit(&broker);
    let retained = simple_publish(Version::V5, flags | 1, 9);
    for (request, reason) in [
        (simple_publish(Version::V5, flags, 8), 0x10),
        (invalid_utf8_publish(flags, 9), 0x99),
        (retained, 0x97),
    ] {
        expect_ack_fits(&mut client, limit, &request, first_byte, reason);
    }
}

fn puback_fits_client_limit() {
    expect_publish_acks_fit(0b0010, PUBACK);
}

fn pubrec_fits_client_limit() {
    expect_publish_acks_fit(0b0100, PUBREC);
}

fn pubrel_fits_client_limit() {
    let broker = TestBroker::start();
    let (mut client, limit) = connect_with_small_limit(&broker);
    let request = acknowledgement(PUBREC, 9);
    expect_ack_fits(&mut client, limit, &request, PUBREL, 0x92);
}

fn pubcomp_fits_client_limit() {
    let broker = TestBroker::start();
    let (mut client, limit) = connect_with_small_limit(&broker);
    let request = acknowledgement(PUBREL, 9);
    expect_ack_fits(&mut client, limit, &request, PUBCOMP, 0x92);
}

fn suback_fits_client_limit() {
    let broker = TestBroker::start();
    let (mut client, limit) = connect_with_small_limit(&broker);
    broker.control_plane.set_unavailable(true);
    // Fill the SUBACK exactly: it takes 5 bytes, plus a one-byte reason code for each filter.
    let filters: Vec<String> = (5..limit).map(|number| format!("t/{number}")).collect();
    let filters: Vec<_> = filters.iter().map(|name| (name.as_bytes(), 0)).collect();
    client.send_bytes(&subscribe(Version::V5, 1, &[], &filters));
    let suback = client.receive();
    assert_eq!((suback.first_byte, packet_size(&suback)), (0x90, limit));
    assert!(suback.body[3..].iter().all(|code| *code == 0x80));
}

fn unsuback_fits_client_limit() {
    let broker = TestBroker::start();
    let (mut client, limit) = connect_with_small_limit(&broker);
    // Fill the UNSUBACK (0xb0) exactly: it takes 5 bytes, plus one for each filter.
    let filters: Vec<String> = (5..limit).map(|number| format!("t/{number}")).collect();
    let filters: Vec<_> = filters.iter().map(|filter| filter.as_bytes()).collect();
    client.send_bytes(&unsubscribe(Version::V5, 1, &filters));
    let unsuback = client.receive();
    assert_eq!((unsuback.first_byte, packet_size(&unsuback)), (0xb0, limit));
    assert!(unsuback.body[3..].iter().all(|code| *code == 0x11));
}

fn oversized_suback_or_unsuback_closes_connection() {
    let broker = TestBroker::start();
    let limit = connack_size(&broker);
    // One filter too many; the fixed header, packet ID and property length take 5 bytes.
    let filter_count = limit as usize - 5 + 1;
    let requests = [
        subscribe(Version::V5, 1, &[], &vec![(&b"t"[..], 0); filter_count]),
        unsubscribe(Version::V5, 1, &vec![&b"t"[..]; filter_count]),
    ];
    for bytes in requests {
        let (mut client, limit) = connect_with_small_limit(&broker);
        client.send_bytes(&bytes);
        let received = client.receive();
        let disconnect = received.as_disconnect();
        assert_eq!(disconnect.reason, ReasonCode::PacketTooLarge);
        assert!(packet_size(&received) <= limit);
        client.expect_closed();
    }
}

fn disconnect_omits_reason_string_to_fit() {
    let broker = TestBroker::start();
    let provoke_disconnect = |mut client: Client| {
        // A second CONNECT is a protocol error, which the DISCONNECT explains in a reason string.
        let id = "x".repeat(100);
        client.send(&Packet::Connect(Connect::new(Version::V5, &id)));
        let received = client.receive();
        let disconnect = received.as_disconnect();
        assert_eq!(disconnect.reason, ReasonCode::ProtocolError);
        let has_reason = disconnect.diagnostics.reason_string.is_some();
        client.expect_closed();
        (has_reason, packet_size(&received))
    };
    let (has_reason, full_size) = provoke_disconnect(broker.client(Version::V5, "client"));
    assert!(has_reason, "there is no reason string to omit");
    let min_size = connack_size(&broker);
    for size in min_size..=full_size {
        let (has_reason, actual_size) =
            provoke_disconnect(broker.connect(&connect_with_max_size(size)));
        assert_eq!(has_reason, size >= full_size);
        assert!(actual_size <= size);
    }
    assert!(full_size >= min_size, "no limit was tested");
}

/// With Request Problem Information set to 0, acknowledgements carry only a reason code. Each
/// expected body is the packet ID (9), an empty Property Length in a SUBACK or UNSUBACK, and the
/// reason code.
fn problem_information_is_omitted_on_request() {
    let broker = broker_that_retains_nothing();
    let mut connect = clean_start_connect(Version::V5, "client");
    connect.request_problem_information = false;
    let mut client = broker.connect(&connect);
    client.expect_reply_body(&simple_publish(Version::V5, 0b0010, 9), &[0, 9, 0x10]);
    client.expect_reply_body(&invalid_utf8_publish(0b0010, 9), &[0, 9, 0x99]);
    client.expect_reply_body(&invalid_utf8_publish(0b0100, 9), &[0, 9, 0x99]);
    client.expect_reply_body(&acknowledgement(PUBREC, 9), &[0, 9, 0x92]);
    client.expect_reply_body(&acknowledgement(PUBREL, 9), &[0, 9, 0x92]);
    client.expect_reply_body(&unsubscribe(Version::V5, 9, &[b"never"]), &[0, 9, 0, 0x11]);
    client.expect_reply_body(&simple_publish(Version::V5, 0b0011, 9), &[0, 9, 0x97]);
    client.send_bytes(&subscribe(Version::V5, 9, &[], &[(b"$stream/none", 1)]));
    assert_eq!(client.receive().body[..3], [0, 9, 0]);
    broker.control_plane.set_unavailable(true);
    client.send_bytes(&subscribe(Version::V5, 9, &[], &[(b"t", 0)]));
    assert_eq!(client.receive().body, [0, 9, 0, 0x80]);
    // A PUBREC with an error code gets no response at all.
    broker.control_plane.set_unavailable(false);
    client.subscribe_to("t", QoS::ExactlyOnce);
    broker.publish(Version::V5, &message("t", QoS::ExactlyOnce, b"x"));
    let id = client.expect_message("t", b"x").publish_id();
    client.send_bytes(&ack_with_reason(PUBREC, id, 0x80));
    client.expect_nothing_pending();
}
