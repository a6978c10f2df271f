//! Conformance tests for MQTT 5 flow control: Receive Maximum limits the QoS 1 and 2 messages in
//! flight in each direction. Here the *window* is the client's limit on the broker, with one *slot*
//! per message, and the *quota* is the broker's limit on the client.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1). The broker runs against a fake control plane, a stand-in for Raft that
//! tests use to delay commits to the cluster state.
//!
//! The raw `publish` takes the version, the flags (bit 0 is RETAIN and bits 1 and 2 are the QoS),
//! topic, packet ID, properties and payload. `expect_nothing_pending` checks with a ping that the
//! broker has sent no further packet.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::connect::persistent_connect;
use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement, publish, subscribe,
    unsubscribe,
};
use crate::support::{Client, TestBroker, message, to_packet_id};

conformance! {
    broker_respects_client_receive_maximum: v5 ["3.3.4-9", "4.9.0-1", "4.9.0-2"];
    puback_frees_one_slot: v5 ["3.3.4-9", "4.9.0-2"];
    pubrec_does_not_free_slot: v5 ["3.3.4-9", "4.9.0-2"];
    error_ack_frees_slot: v5 ["3.3.4-9", "4.4.0-2"];
    other_packets_flow_while_window_is_full: v5 ["3.3.4-10", "4.9.0-3"];
    resent_messages_count_against_window: v5 ["3.3.4-9", "4.9.0-1"];
    exceeding_receive_maximum_closes_connection: v5 ["3.3.4-7"];
    unacked_qos1_publishes_count_against_quota: v5 ["3.3.4-7"];
    acks_restore_client_quota: v5 ["3.3.4-7"];
    client_without_quota_may_send_other_packets: v5 ["3.3.4-8", "4.9.0-3"];
    qos0_uses_no_quota: v5 ["3.3.4-10", "4.9.0-2"];
}

/// Connects a subscriber with the given Receive Maximum and publishes 40 numbered messages to it.
fn subscriber_with_backlog(broker: &TestBroker, receive_maximum: u16, qos: QoS) -> Client {
    // `true` sets Clean Start, which discards the session of any earlier call.
    let mut connect = persistent_connect(Version::V5, "client", true);
    connect.receive_maximum = NonZeroU16::new(receive_maximum);
    let mut client = broker.connect(&connect);
    client.subscribe_to("t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for sequence in 0..40 {
        publisher.publish(&message("t", qos, &[sequence]));
    }
    client
}

/// Expects the message numbered `sequence` and returns its packet ID without acknowledging it.
fn receive_packet_id(client: &mut Client, sequence: u8) -> u16 {
    let received = client.expect_message("t", &[sequence]);
    received.as_publish().packet_id.unwrap().get()
}

fn broker_respects_client_receive_maximum() {
    let broker = TestBroker::start();
    for maximum in [1, 2, 7, 20] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut client = subscriber_with_backlog(&broker, maximum, qos);
            for sequence in 0..maximum {
                receive_packet_id(&mut client, sequence as u8);
            }
            client.expect_nothing_pending();
        }
    }
}

fn puback_frees_one_slot() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 3, QoS::AtLeastOnce);
    let mut in_flight: Vec<u16> = (0..3)
        .map(|sequence| receive_packet_id(&mut client, sequence))
        .collect();
    for sequence in 3..40 {
        client.expect_nothing_pending();
        // Acknowledge out of order.
        let id = in_flight.remove(usize::from(sequence) % 3);
        client.send_bytes(&acknowledgement(PUBACK, id));
        in_flight.push(receive_packet_id(&mut client, sequence));
        // A duplicate PUBACK must not free another slot.
        if !in_flight.contains(&id) {
            client.send_bytes(&acknowledgement(PUBACK, id));
        }
    }
    client.expect_nothing_pending();
}

fn pubrec_does_not_free_slot() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 2, QoS::ExactlyOnce);
    let mut in_flight: Vec<u16> = (0..2)
        .map(|sequence| receive_packet_id(&mut client, sequence))
        .collect();
    for sequence in 2..20 {
        let id = in_flight.remove(0);
        client.send_bytes(&acknowledgement(PUBREC, id));
        assert_eq!(client.receive().first_byte, PUBREL);
        client.expect_nothing_pending();
        client.send_bytes(&acknowledgement(PUBCOMP, id));
        in_flight.push(receive_packet_id(&mut client, sequence));
        client.expect_nothing_pending();
    }
}

fn error_ack_frees_slot() {
    let broker = TestBroker::start();
    for (qos, first_byte) in [(QoS::AtLeastOnce, PUBACK), (QoS::ExactlyOnce, PUBREC)] {
        let mut client = subscriber_with_backlog(&broker, 1, qos);
        for sequence in 0..20 {
            let id = receive_packet_id(&mut client, sequence);
            client.expect_nothing_pending();
            // 0x80 is Unspecified error.
            client.send_bytes(&ack_with_reason(first_byte, id, 0x80));
        }
    }
}

/// While the send window is full, the broker still responds to requests and delivers at QoS 0.
fn other_packets_flow_while_window_is_full() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 1, QoS::ExactlyOnce);
    let id = receive_packet_id(&mut client, 0);
    client.expect_nothing_pending();
    client.subscribe_to("other", QoS::AtMostOnce);
    assert_eq!(
        client.unsubscribe(&["never"]),
        [ReasonCode::NoSubscriptionExisted]
    );
    client.publish(&message("nobody", QoS::AtLeastOnce, b"x"));
    client.publish(&message("nobody", QoS::ExactlyOnce, b"x"));
    let mut publisher = broker.client(Version::V5, "publisher");
    // The subscription to "other" downgrades this message to QoS 0.
    publisher.publish(&message("other", QoS::ExactlyOnce, b"qos 0"));
    client.expect_message("other", b"qos 0");
    client.send_bytes(&acknowledgement(PUBREC, id));
    assert_eq!(client.receive().first_byte, PUBREL);
    client.expect_nothing_pending();
}

fn resent_messages_count_against_window() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 5, QoS::AtLeastOnce);
    let ids: Vec<u16> = (0..5)
        .map(|sequence| receive_packet_id(&mut client, sequence))
        .collect();
    client.close_without_disconnect();
    // Reconnect with a Receive Maximum below the number of messages in flight.
    let mut connect = persistent_connect(Version::V5, "client", false);
    connect.receive_maximum = NonZeroU16::new(2);
    let mut client = broker.connect(&connect);
    for sequence in 0..5 {
        let id = receive_packet_id(&mut client, sequence);
        assert_eq!(id, ids[usize::from(sequence)]);
        // With a window of two, each further message needs an acknowledgement of an earlier one.
        if sequence > 0 {
            client.expect_nothing_pending();
            client.send_bytes(&acknowledgement(PUBACK, ids[usize::from(sequence) - 1]));
        }
    }
    receive_packet_id(&mut client, 5);
    client.expect_nothing_pending();
}

fn start_broker_with_receive_maximum(receive_maximum: u16) -> TestBroker {
    TestBroker::with_limits(Limits {
        receive_maximum: NonZeroU16::new(receive_maximum).unwrap(),
        ..Limits::default()
    })
}

fn connect_and_read_receive_maximum(client: &mut Client) -> Option<u16> {
    let connack = client.connect(&Connect::new(Version::V5, "client"));
    match connack.packet() {
        Packet::ConnAck(connack) => connack.capabilities.receive_maximum.map(NonZeroU16::get),
        other => panic!("expected a CONNACK, got {other:?}"),
    }
}

fn qos2_publish(id: u16) -> Vec<u8> {
    publish(Version::V5, 0b0100, "nobody", Some(id), &[], b"x")
}

fn exceeding_receive_maximum_closes_connection() {
    let broker = start_broker_with_receive_maximum(3);
    let mut client = broker.open_socket(Version::V5);
    assert_eq!(connect_and_read_receive_maximum(&mut client), Some(3));
    for id in 1..=3 {
        client.send_bytes(&qos2_publish(id));
        assert_eq!(client.receive().first_byte, PUBREC);
    }
    client.send_bytes(&qos2_publish(4));
    client.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
    // A QoS 1 publish exceeds the same quota.
    let mut client = broker.client(Version::V5, "client");
    for id in 1..=3 {
        client.send_bytes(&qos2_publish(id));
        assert_eq!(client.receive().first_byte, PUBREC);
    }
    client.send_bytes(&publish(Version::V5, 0b0010, "t", Some(4), &[], b"x"));
    client.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
}

/// Retained messages are acknowledged only after the cluster commits them, so delaying commits
/// keeps them unacknowledged.
fn unacked_qos1_publishes_count_against_quota() {
    let broker = start_broker_with_receive_maximum(3);
    // The flags are QoS 1 and RETAIN.
    let retained_publish = |id| publish(Version::V5, 0b0011, "t", Some(id), &[], b"x");
    let mut compliant = broker.client(Version::V5, "compliant");
    let mut violator = broker.client(Version::V5, "violator");
    broker.control_plane.pause_commits();
    for client in [&mut compliant, &mut violator] {
        for id in 1..=3 {
            client.send_bytes(&retained_publish(id));
        }
        client.expect_nothing_pending();
    }
    violator.send_bytes(&retained_publish(4));
    violator.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
    broker.control_plane.resume_commits();
    for id in 1..=3 {
        let puback = compliant.receive();
        assert_eq!(
            (puback.first_byte, &puback.body[..2]),
            (PUBACK, &[0, id][..])
        );
    }
    // The PUBACKs restored the full quota.
    broker.control_plane.pause_commits();
    for id in 4..=6 {
        compliant.send_bytes(&retained_publish(id));
    }
    compliant.expect_nothing_pending();
    compliant.send_bytes(&retained_publish(7));
    compliant.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
    broker.control_plane.resume_commits();
}

fn acks_restore_client_quota() {
    let broker = start_broker_with_receive_maximum(2);
    let mut client = broker.client(Version::V5, "client");
    // The client never sends PUBREL for this message, so it holds one of the two units of quota
    // throughout.
    client.send_bytes(&qos2_publish(1));
    assert_eq!(client.receive().first_byte, PUBREC);
    for _ in 0..10 {
        // A PUBACK, a PUBCOMP and a PUBREC with an error code each restore the quota.
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut publish = message("nobody", qos, b"x");
            publish.packet_id = Some(to_packet_id(2));
            client.publish(&publish);
        }
        // A QoS 2 payload that is wrongly declared as UTF-8 gets Payload Format Invalid (0x99).
        let invalid_utf8 = publish(Version::V5, 0b0100, "t", Some(2), &[0x01, 1], b"\xff");
        client.send_bytes(&invalid_utf8);
        assert_eq!(client.receive().body, [0, 2, 0x99]);
    }
    // Resending a message that still awaits its PUBREL uses no additional quota.
    client.send_bytes(&qos2_publish(1));
    assert_eq!(client.receive().first_byte, PUBREC);
    client.send_bytes(&qos2_publish(2));
    assert_eq!(client.receive().first_byte, PUBREC);
    client.send_bytes(&qos2_publish(1));
    assert_eq!(client.receive().first_byte, PUBREC);
    client.send_bytes(&qos2_publish(3));
    client.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
}

fn client_without_quota_may_send_other_packets() {
    let broker = start_broker_with_receive_maximum(1);
    let mut client = broker.client(Version::V5, "client");
    client.send_bytes(&qos2_publish(1));
    assert_eq!(client.receive().first_byte, PUBREC);
    client.expect_nothing_pending();
    // Subscribe at QoS 0 with packet ID 2. 0x90 is a SUBACK and 0xb0 an UNSUBACK.
    client.send_bytes(&subscribe(Version::V5, 2, &[], &[(b"own", 0)]));
    assert_eq!(client.receive().first_byte, 0x90);
    for _ in 0..3 {
        client.send_bytes(&publish(Version::V5, 0, "own", None, &[], b"x"));
        client.expect_message("own", b"x");
    }
    client.send_bytes(&unsubscribe(Version::V5, 3, &[b"own"]));
    assert_eq!(client.receive().first_byte, 0xb0);
    client.send_bytes(&acknowledgement(PUBREL, 1));
    assert_eq!(client.receive().first_byte, PUBCOMP);
    client.disconnect();
}

fn qos0_uses_no_quota() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 1, QoS::AtMostOnce);
    for sequence in 0..40 {
        // 0x30 is a QoS 0 PUBLISH.
        assert_eq!(client.expect_message("t", &[sequence]).first_byte, 0x30);
    }
    client.expect_nothing_pending();
}
