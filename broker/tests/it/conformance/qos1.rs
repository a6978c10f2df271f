//! Conformance tests for the QoS 1 flow (PUBLISH, PUBACK), with the broker as sender and as
//! receiver.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1). The last argument of `persistent_connect` is Clean Start. `publish`
//! encodes a raw packet, whose flags are 0b0010 for QoS 1 and 0b1010 for QoS 1 with DUP.

use quorate_model::retained::QoS;

use super::connect::persistent_connect;
use super::raw_packets::{PUBACK, PUBREC, acknowledgement, publish};
use crate::support::{TestBroker, VERSIONS, message};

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
        let mut client = broker.client(version, "client");
        client.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&message("t", qos, b"x"));
            let received = client.expect_and_ack("t", b"x");
            // PUBLISH with QoS 1 and no DUP flag.
            assert_eq!(received.first_byte, 0x32);
            assert!(received.as_publish().packet_id.is_some());
        }
        // The same holds for a message that was queued while the client was offline.
        let connect = persistent_connect(version, "offline", false);
        let mut offline = broker.connect(&connect);
        offline.subscribe_to("t", QoS::AtLeastOnce);
        offline.disconnect();
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        assert_eq!(
            broker
                .connect(&connect)
                .expect_and_ack("t", b"x")
                .first_byte,
            0x32
        );
        // `client` connects with Clean Start, which discards the session, so that the next MQTT
        // version starts without one.
        broker.client(version, "offline").disconnect();
    }
}

fn qos1_message_is_in_flight_until_puback() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client", false);
        let mut client = broker.connect(&connect);
        client.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        let id = client.receive().as_publish().packet_id.unwrap().get();
        // Neither a PUBACK with another ID nor a PUBREC acknowledges the message.
        client.send_bytes(&acknowledgement(PUBACK, id + 1));
        client.send_bytes(&acknowledgement(PUBREC, id));
        client.close_without_disconnect();
        // The message is resent on every reconnect until it is acknowledged.
        for _ in 0..2 {
            let mut client = broker.connect(&connect);
            let resent = client.expect_message("t", b"x");
            // 0x3a is PUBLISH with QoS 1 and the DUP flag.
            assert_eq!(
                (
                    resent.first_byte,
                    resent.as_publish().packet_id.unwrap().get()
                ),
                (0x3a, id)
            );
            client.close_without_disconnect();
        }
        let mut client = broker.connect(&connect);
        client.expect_and_ack("t", b"x");
        client.expect_nothing_pending();
        client.close_without_disconnect();
        broker.connect(&connect).expect_nothing_pending();
        broker.client(version, "client").disconnect();
    }
}

/// After PUBACK the message is delivered even if the publisher disconnects.
fn puback_transfers_ownership_to_broker() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "offline", false);
        let mut offline = broker.connect(&connect);
        offline.subscribe_to("t", QoS::AtLeastOnce);
        offline.disconnect();
        let mut publisher = broker.client(version, "publisher");
        publisher.send_bytes(&publish(version, 0b0010, "t", Some(0x0708), &[], b"x"));
        // The body of the PUBACK is the packet ID, 0x0708.
        let puback = publisher.receive();
        assert_eq!((puback.first_byte, &puback.body[..]), (PUBACK, &[7, 8][..]));
        publisher.close_without_disconnect();
        broker.connect(&connect).expect_and_ack("t", b"x");
        broker.client(version, "offline").disconnect();
    }
}

fn packet_id_reused_after_puback_is_new_message() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        client.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // The same packet ID and payload, with and without DUP.
        for flags in [0b0010, 0b1010, 0b0010, 0b1010] {
            publisher.send_bytes(&publish(version, flags, "t", Some(9), &[], b"x"));
            assert_eq!(publisher.receive().body, [0, 9]);
            client.expect_and_ack("t", b"x");
        }
        // The same holds on a new connection.
        let mut publisher = broker.client(version, "publisher");
        publisher.send_bytes(&publish(version, 0b1010, "t", Some(9), &[], b"x"));
        assert_eq!(publisher.receive().body, [0, 9]);
        client.expect_and_ack("t", b"x");
        client.expect_nothing_pending();
    }
}
