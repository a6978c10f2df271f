//! Conformance tests for the QoS 1 flow (PUBLISH, PUBACK), with the broker as sender and as
//! receiver.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;

use super::raw_packets::{PUBACK, PUBREC, acknowledgement, simple_publish};
use crate::support::{Client, TestBroker, VERSIONS, message, persistent_connect};

conformance! {
    first_qos1_delivery_has_no_dup_flag: v5 ["4.3.2-2"], v3 ["4.3.2-1"];
    qos1_message_is_in_flight_until_puback:
        v5 ["4.3.2-3", "4.4.0-1"], v3 ["4.3.2-1", "4.4.0-1"];
    puback_transfers_ownership_to_broker: v5 ["4.3.2-4"], v3 ["4.3.2-2"];
    packet_id_reused_after_puback_is_new_message: v5 ["4.3.2-5"], v3 ["4.3.2-2"];
}

fn first_qos1_delivery_has_no_dup_flag() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&message("t", qos, b"x"));
            let received = client.expect_and_ack("t", b"x");
            // PUBLISH with QoS 1 and no DUP flag.
            assert_eq!(received.first_byte, 0x32);
            assert!(received.as_publish().packet_id.is_some());
        }
        // The same holds for a message that was queued while the client was offline.
        let connect = persistent_connect(version, "offline");
        broker.subscribe_offline(&connect, "t", QoS::AtLeastOnce);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        let received = broker.connect(&connect).expect_and_ack("t", b"x");
        assert_eq!(received.first_byte, 0x32);
        broker.discard_session(version, "offline");
    }
}

fn qos1_message_is_in_flight_until_puback() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"x"));
        let id = client.receive().publish_id();
        // Neither a PUBACK with another ID nor a PUBREC acknowledges the message.
        client.send_bytes(&acknowledgement(PUBACK, id + 1));
        client.send_bytes(&acknowledgement(PUBREC, id));
        client.close_without_disconnect();
        // 0x3a is PUBLISH with QoS 1 and the DUP flag.
        let client = expect_resent_until_acked(&broker, &connect, 0x3a, id);
        client.close_without_disconnect();
        broker.connect(&connect).expect_nothing_pending();
        broker.discard_session(version, "client");
    }
}

/// Expects the message `x` to be resent with this first byte and packet ID on every reconnect. The
/// last connection, which is returned, acknowledges it.
pub(super) fn expect_resent_until_acked(
    broker: &TestBroker,
    connect: &Connect<'_>,
    first_byte: u8,
    id: u16,
) -> Client {
    for _ in 0..2 {
        let mut client = broker.connect(connect);
        let resent = client.expect_message("t", b"x");
        assert_eq!((resent.first_byte, resent.publish_id()), (first_byte, id));
        client.close_without_disconnect();
    }
    let mut client = broker.connect(connect);
    client.expect_and_ack("t", b"x");
    client.expect_nothing_pending();
    client
}

fn puback_transfers_ownership_to_broker() {
    expect_ack_transfers_ownership(QoS::AtLeastOnce, PUBACK);
}

/// After its first ack, a message is delivered even if the publisher disconnects.
pub(super) fn expect_ack_transfers_ownership(qos: QoS, ack_first_byte: u8) {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "offline");
        broker.subscribe_offline(&connect, "t", qos);
        let mut publisher = broker.client(version, "publisher");
        publisher.send_bytes(&simple_publish(version, (qos as u8) << 1, 0x0708));
        publisher.expect_packet(ack_first_byte, &[7, 8]);
        publisher.close_without_disconnect();
        broker.connect(&connect).expect_and_ack("t", b"x");
        broker.discard_session(version, "offline");
    }
}

fn packet_id_reused_after_puback_is_new_message() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // The same packet ID and payload, with and without DUP.
        for flags in [0b0010, 0b1010, 0b0010, 0b1010] {
            publisher.expect_reply_body(&simple_publish(version, flags, 9), &[0, 9]);
            client.expect_and_ack("t", b"x");
        }
        // The same holds on a new connection.
        let mut publisher = broker.client(version, "publisher");
        publisher.expect_reply_body(&simple_publish(version, 0b1010, 9), &[0, 9]);
        client.expect_and_ack("t", b"x");
        client.expect_nothing_pending();
    }
}
