//! Conformance tests for shared subscriptions (`$share/GROUP/FILTER`): the QoS of each group
//! member, and when a message must not be redelivered to another member.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).
//!
//! The last argument of `persistent_connect` is Clean Start. `broker.client` always connects with a
//! clean start.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::connect::persistent_connect;
use super::raw_packets::{PUBACK, PUBREC, PUBREL, ack_with_reason, acknowledgement};
use crate::support::{Client, TestBroker, message};

conformance! {
    each_member_gets_its_granted_qos: v5 ["4.8.2-3"];
    qos2_delivery_completes_with_same_member: v5 ["4.8.2-4"];
    qos2_message_is_dropped_with_member_session: v5 ["4.8.2-5"];
    rejected_message_is_not_sent_to_another_member: v5 ["4.8.2-6", "4.4.0-2"];
}

/// Connects a client with a persistent session and Clean Start unset, and subscribes it to the
/// group.
fn join_group(broker: &TestBroker, id: &str, qos: QoS) -> Client {
    let mut member = broker.connect(&persistent_connect(Version::V5, id, false));
    member.subscribe_to("$share/g/t", qos);
    member
}

fn each_member_gets_its_granted_qos() {
    let broker = TestBroker::start();
    let qos_levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
    let mut members = qos_levels.map(|qos| join_group(&broker, &format!("{}", qos as u8), qos));
    let mut publisher = broker.client(Version::V5, "publisher");
    for publish_qos in qos_levels {
        for number in 0..3 {
            publisher.publish(&message("t", publish_qos, &[number]));
        }
        for (member, granted_qos) in members.iter_mut().zip(qos_levels) {
            // Round-robin dispatch gives each member one of the three messages.
            let received = member.receive();
            member.acknowledge(&received.as_publish());
            assert_eq!(received.as_publish().qos, publish_qos.min(granted_qos));
            member.expect_nothing_pending();
        }
    }
}

/// Delivers a QoS 2 message to member "first" and disconnects it before PUBREC or, if
/// `after_pubrel`, before PUBCOMP. Returns a second member and the message's packet ID.
fn disconnect_member_mid_delivery(broker: &TestBroker, after_pubrel: bool) -> (Client, u16) {
    let mut first = join_group(broker, "first", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
    let received = first.expect_message("t", b"x");
    let id = received.as_publish().packet_id.unwrap().get();
    if after_pubrel {
        first.send_bytes(&acknowledgement(PUBREC, id));
        assert_eq!(first.receive().first_byte, PUBREL);
    }
    let second = join_group(broker, "second", QoS::ExactlyOnce);
    first.close_without_disconnect();
    (second, id)
}

fn qos2_delivery_completes_with_same_member() {
    for after_pubrel in [false, true] {
        let broker = TestBroker::start();
        let (mut second, id) = disconnect_member_mid_delivery(&broker, after_pubrel);
        second.expect_nothing_pending();
        let mut first = broker.connect(&persistent_connect(Version::V5, "first", false));
        if after_pubrel {
            let pubrel = first.receive();
            assert_eq!(
                (pubrel.first_byte, &pubrel.body[..]),
                (PUBREL, &id.to_be_bytes()[..])
            );
            // 0x70 is PUBCOMP.
            first.send_bytes(&acknowledgement(0x70, id));
        } else {
            let resent = first.expect_message("t", b"x");
            assert_eq!(resent.as_publish().packet_id.unwrap().get(), id);
            assert!(resent.as_publish().duplicate);
            first.acknowledge(&resent.as_publish());
        }
        first.expect_nothing_pending();
        second.expect_nothing_pending();
    }
}

fn qos2_message_is_dropped_with_member_session() {
    for after_pubrel in [false, true] {
        let broker = TestBroker::start();
        let (mut second, _) = disconnect_member_mid_delivery(&broker, after_pubrel);
        // A clean start ends the first member's session.
        broker.client(Version::V5, "first").disconnect();
        second.expect_nothing_pending();
        // The remaining member still receives new messages.
        let mut publisher = broker.client(Version::V5, "publisher");
        publisher.publish(&message("t", QoS::ExactlyOnce, b"y"));
        second.expect_and_ack("t", b"y");
    }
}

fn rejected_message_is_not_sent_to_another_member() {
    let broker = TestBroker::start();
    for (qos, first_byte) in [(QoS::AtLeastOnce, PUBACK), (QoS::ExactlyOnce, PUBREC)] {
        // A sample of the failure reason codes that PUBACK and PUBREC may carry.
        for reason in [0x80, 0x83, 0x87, 0x97, 0x99] {
            let mut first = join_group(&broker, "first", qos);
            let mut publisher = broker.client(Version::V5, "publisher");
            publisher.publish(&message("t", qos, b"x"));
            let received = first.expect_message("t", b"x");
            let id = received.as_publish().packet_id.unwrap().get();
            let mut second = join_group(&broker, "second", qos);
            first.send_bytes(&ack_with_reason(first_byte, id, reason));
            first.expect_nothing_pending();
            second.expect_nothing_pending();
            // The message is not redelivered when the rejecting member's session ends either.
            first.close_without_disconnect();
            broker.client(Version::V5, "first").disconnect();
            second.expect_nothing_pending();
            second.close_without_disconnect();
            broker.client(Version::V5, "second").disconnect();
        }
    }
}
