//! Conformance tests for redelivery: unacknowledged PUBLISH and PUBREL packets are resent when a
//! session resumes, and at no other time.

use std::thread::sleep;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement};
use crate::support::{Client, TestBroker, VERSIONS, message, persistent_connect, retained_message};

conformance! {
    resent_publish_keeps_packet_id_and_sets_dup:
        v5 ["3.3.1-1", "4.4.0-1"], v3 ["3.3.1-1", "4.4.0-1", "2.3.1-4"];
    nothing_is_resent_on_same_connection: v5 ["4.4.0-1"], v3 ["4.4.0-1"];
    acked_messages_are_not_resent: v5 ["4.4.0-1"], v3 ["4.4.0-1", "4.3.2-1", "4.3.3-1"];
    rejected_messages_are_not_resent: v5 ["4.4.0-2"];
    resent_publish_is_unchanged: v5 ["4.4.0-1", "3.3.1-3"], v3 ["4.4.0-1", "3.3.1-3"];
}

/// Publishes `messages` and returns the packet IDs with which `client` receives them, without
/// acknowledging any.
fn publish_and_receive(
    broker: &TestBroker,
    client: &mut Client,
    messages: &[(QoS, &[u8])],
) -> Vec<u16> {
    let mut publisher = broker.client(client.version, "publisher");
    let ids = messages.iter().map(|(qos, payload)| {
        publisher.publish(&message("t", *qos, payload));
        let received = client.expect_message("t", payload);
        assert_eq!(received.as_publish().qos, *qos);
        received.publish_id()
    });
    ids.collect()
}

fn resent_publish_keeps_packet_id_and_sets_dup() {
    let messages: [(QoS, &[u8]); 4] = [
        (QoS::AtLeastOnce, b"1"),
        (QoS::ExactlyOnce, b"2"),
        (QoS::ExactlyOnce, b"3"),
        (QoS::AtLeastOnce, b"4"),
    ];
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
        let ids = publish_and_receive(&broker, &mut client, &messages);
        client.expect_reply_type(&acknowledgement(PUBREC, ids[1]), PUBREL);
        // Whether the connection ends with a network close (here), a DISCONNECT or a dropped socket
        // (below), the next one gets the same packets.
        client.close_without_disconnect();
        for round in 0..3 {
            let mut client = broker.connect(&connect);
            // 0x3a and 0x3c are PUBLISH with the DUP flag, at QoS 1 and QoS 2.
            let resent = client.receive();
            assert_eq!((resent.first_byte, resent.publish_id()), (0x3a, ids[0]));
            client.expect_packet(PUBREL, &ids[1].to_be_bytes());
            for expected in [(0x3c, ids[2]), (0x3a, ids[3])] {
                let resent = client.receive();
                assert_eq!((resent.first_byte, resent.publish_id()), expected);
            }
            client.expect_nothing_pending();
            match round {
                0 => client.disconnect(),
                1 => drop(client),
                _ => client.close_without_disconnect(),
            }
        }
    }
}

fn nothing_is_resent_on_same_connection() {
    let broker = TestBroker::start();
    let mut clients = VERSIONS.map(|version| {
        let mut client = broker.connect(&persistent_connect(version, &version.to_string()));
        client.subscribe_to("t", QoS::ExactlyOnce);
        client
    });
    let mut publisher = broker.client(Version::V5, "publisher");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish(&message("t", qos, b"x"));
        for client in &mut clients {
            client.expect_message("t", b"x");
        }
    }
    // Neither elapsed time nor other traffic triggers a resend.
    sleep(Duration::from_millis(1_200));
    publisher.publish(&message("t", QoS::AtLeastOnce, b"y"));
    for client in &mut clients {
        client.expect_message("t", b"y");
        client.subscribe(&[("t", SubscriptionOptions::from_qos(QoS::ExactlyOnce))]);
        client.expect_nothing_pending();
    }
}

fn acked_messages_are_not_resent() {
    let messages: [(QoS, &[u8]); 4] = [
        (QoS::AtLeastOnce, b"1"),
        (QoS::ExactlyOnce, b"2"),
        (QoS::AtLeastOnce, b"3"),
        (QoS::ExactlyOnce, b"4"),
    ];
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
        let ids = publish_and_receive(&broker, &mut client, &messages);
        client.send_bytes(&acknowledgement(PUBACK, ids[2]));
        client.expect_reply_type(&acknowledgement(PUBREC, ids[1]), PUBREL);
        client.send_bytes(&acknowledgement(PUBCOMP, ids[1]));
        client.close_without_disconnect();
        let mut client = broker.connect(&connect);
        client.expect_and_ack("t", b"1");
        client.expect_and_ack("t", b"4");
        client.expect_nothing_pending();
        client.close_without_disconnect();
        broker.connect(&connect).expect_nothing_pending();
    }
}

fn rejected_messages_are_not_resent() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
    for (qos, first_byte) in [(QoS::AtLeastOnce, PUBACK), (QoS::ExactlyOnce, PUBREC)] {
        // Every failure reason code that PUBACK and PUBREC may carry.
        for reason in [0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99] {
            let messages = [(qos, &b"refused"[..]), (qos, &b"unacked"[..])];
            let ids = publish_and_receive(&broker, &mut client, &messages);
            client.send_bytes(&ack_with_reason(first_byte, ids[0], reason));
            client.close_without_disconnect();
            client = broker.connect(&connect);
            let resent = client.expect_and_ack("t", b"unacked");
            assert_eq!(resent.publish_id(), ids[1]);
            client.expect_nothing_pending();
        }
    }
}

/// Only the DUP flag differs, even though the retained message was deleted and the subscription's
/// QoS lowered in the meantime.
fn resent_publish_is_unchanged() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let mut client = broker.connect(&connect);
        let mut publisher = broker.client(version, "publisher");
        let mut retained = retained_message("t", QoS::ExactlyOnce, b"unacked");
        publisher.publish(&retained);
        client.subscribe_to("t", QoS::ExactlyOnce);
        let original = client.expect_message("t", b"unacked");
        retained.payload = b"";
        publisher.publish(&retained);
        client.expect_and_ack("t", b"");
        client.subscribe_to("t", QoS::AtMostOnce);
        client.close_without_disconnect();
        let mut client = broker.connect(&connect);
        let resent = client.expect_and_ack("t", b"unacked");
        assert_eq!(resent.first_byte, original.first_byte | 0b1000);
        assert_eq!(resent.body, original.body);
        client.expect_nothing_pending();
    }
}
