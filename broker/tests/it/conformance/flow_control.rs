//! Conformance tests for MQTT 5 flow control: Receive Maximum limits the QoS 1 and 2 messages in
//! flight in each direction. Here the *window* is the client's limit on the broker, with one *slot*
//! per message, and the *quota* is the broker's limit on the client.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, SUBACK, UNSUBACK, ack_with_reason, acknowledgement,
    invalid_utf8_publish, publish, simple_publish, subscribe, unsubscribe,
};
use crate::support::{
    Client, TestBroker, clean_start_connect, message, numbered_message, persistent_connect,
};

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
    let mut connect = clean_start_connect(Version::V5, "client");
    connect.receive_maximum = NonZeroU16::new(receive_maximum);
    let client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for sequence in 0..40 {
        publisher.publish(&message("t", qos, &[sequence]));
    }
    client
}

/// Expects the message numbered `sequence` and returns its packet ID without acknowledging it.
fn receive_packet_id(client: &mut Client, sequence: u8) -> u16 {
    client.expect_message("t", &[sequence]).publish_id()
}

/// Expects the first `count` messages and returns their packet IDs.
fn receive_packet_ids(client: &mut Client, count: u8) -> Vec<u16> {
    (0..count).map(|n| receive_packet_id(client, n)).collect()
}

fn broker_respects_client_receive_maximum() {
    let broker = TestBroker::start();
    for maximum in [1, 2, 7, 20] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut client = subscriber_with_backlog(&broker, maximum, qos);
            receive_packet_ids(&mut client, maximum as u8);
            client.expect_nothing_pending();
        }
    }
}

fn puback_frees_one_slot() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 3, QoS::AtLeastOnce);
    let mut in_flight = receive_packet_ids(&mut client, 3);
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
    let mut in_flight = receive_packet_ids(&mut client, 2);
    for sequence in 2..20 {
        let id = in_flight.remove(0);
        client.expect_reply_type(&acknowledgement(PUBREC, id), PUBREL);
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
    let codes = client.unsubscribe(&["never"]);
    assert_eq!(codes, [ReasonCode::NoSubscriptionExisted]);
    client.publish(&message("nobody", QoS::AtLeastOnce, b"x"));
    client.publish(&message("nobody", QoS::ExactlyOnce, b"x"));
    let mut publisher = broker.client(Version::V5, "publisher");
    // The subscription to "other" downgrades this message to QoS 0.
    publisher.publish(&message("other", QoS::ExactlyOnce, b"qos 0"));
    client.expect_message("other", b"qos 0");
    client.expect_reply_type(&acknowledgement(PUBREC, id), PUBREL);
    client.expect_nothing_pending();
}

fn resent_messages_count_against_window() {
    let broker = TestBroker::start();
    let mut client = subscriber_with_backlog(&broker, 5, QoS::AtLeastOnce);
    let ids = receive_packet_ids(&mut client, 5);
    client.close_without_disconnect();
    // Reconnect with a Receive Maximum below the number of messages in flight.
    let mut connect = persistent_connect(Version::V5, "client");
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
    TestBroker::with_mqtt(|mqtt| mqtt.receive_maximum = NonZeroU16::new(receive_maximum).unwrap())
}

fn qos2_publish(id: u16) -> Vec<u8> {
    publish(Version::V5, 0b0100, "nobody", Some(id), &[], b"x")
}

fn exceeding_receive_maximum_closes_connection() {
    let broker = start_broker_with_receive_maximum(3);
    // A QoS 1 publish exceeds the same quota as a QoS 2 one.
    for excess in [qos2_publish(4), simple_publish(Version::V5, 0b0010, 4)] {
        let connect = Connect::new(Version::V5, "client");
        let (mut client, connack) = broker.connect_with_connack(&connect);
        let advertised = connack.as_connack().capabilities.receive_maximum;
        assert_eq!(advertised, NonZeroU16::new(3));
        for id in 1..=3 {
            client.expect_reply_type(&qos2_publish(id), PUBREC);
        }
        client.send_bytes(&excess);
        client.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
    }
}

/// Retained messages are acknowledged only after the cluster commits them, so delaying commits
/// keeps them unacknowledged.
fn unacked_qos1_publishes_count_against_quota() {
    let broker = start_broker_with_receive_maximum(3);
    // The flags are QoS 1 and RETAIN.
    let retained_publish = |id| simple_publish(Version::V5, 0b0011, id);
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
        compliant.expect_puback(id);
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
    client.expect_reply_type(&qos2_publish(1), PUBREC);
    for _ in 0..10 {
        // A PUBACK, a PUBCOMP and a PUBREC with an error code each restore the quota.
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            client.publish(&numbered_message(2, "nobody", qos, b"x"));
        }
        client.expect_reply_body(&invalid_utf8_publish(0b0100, 2), &[0, 2, 0x99]);
    }
    // Resending a message that still awaits its PUBREL uses no additional quota.
    client.expect_reply_type(&qos2_publish(1), PUBREC);
    client.expect_reply_type(&qos2_publish(2), PUBREC);
    client.expect_reply_type(&qos2_publish(1), PUBREC);
    client.send_bytes(&qos2_publish(3));
    client.expect_disconnect(ReasonCode::ReceiveMaximumExceeded);
}

fn client_without_quota_may_send_other_packets() {
    let broker = start_broker_with_receive_maximum(1);
    let mut client = broker.client(Version::V5, "client");
    client.expect_reply_type(&qos2_publish(1), PUBREC);
    client.expect_nothing_pending();
    client.expect_reply_type(&subscribe(Version::V5, 2, &[], &[(b"own", 0)]), SUBACK);
    for _ in 0..3 {
        client.send_bytes(&publish(Version::V5, 0, "own", None, &[], b"x"));
        client.expect_message("own", b"x");
    }
    client.expect_reply_type(&unsubscribe(Version::V5, 3, &[b"own"]), UNSUBACK);
    client.expect_reply_type(&acknowledgement(PUBREL, 1), PUBCOMP);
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
