//! Conformance tests for shared subscriptions (`$share/GROUP/FILTER`): the QoS of each group
//! member, and when a message must not be redelivered to another member.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement};
use crate::support::{Client, EVERY_QOS, TestBroker, message, persistent_connect};

conformance! {
    each_member_gets_its_granted_qos: v5 ["4.8.2-3"];
    qos2_delivery_completes_with_same_member: v5 ["4.8.2-4"];
    qos2_message_is_dropped_with_member_session: v5 ["4.8.2-5"];
    rejected_message_is_not_sent_to_another_member: v5 ["4.8.2-6", "4.4.0-2"];
}

fn join_group(broker: &TestBroker, id: &str, qos: QoS) -> Client {
    broker.subscriber_with(&persistent_connect(Version::V5, id), "$share/g/t", qos)
}

fn each_member_gets_its_granted_qos() {
    let broker = TestBroker::start();
    let mut members = EVERY_QOS.map(|qos| join_group(&broker, &format!("{}", qos as u8), qos));
    let mut publisher = broker.client(Version::V5, "publisher");
    for publish_qos in EVERY_QOS {
        for number in 0..3 {
            publisher.publish(&message("t", publish_qos, &[number]));
        }
        for (member, granted_qos) in members.iter_mut().zip(EVERY_QOS) {
            // Round-robin dispatch gives each member one of the three messages.
            let received = member.receive_and_ack();
            assert_eq!(received.as_publish().qos, publish_qos.min(granted_qos));
            member.expect_nothing_pending();
        }
    }
}

/// Delivers a QoS 2 message to member "first" and disconnects it before PUBREC or, if
/// `after_pubrel`, before PUBCOMP. Returns a second member and the message's packet ID.
fn disconnect_member_mid_delivery(broker: &TestBroker, after_pubrel: bool) -> (Client, u16) {
    let mut first = join_group(broker, "first", QoS::ExactlyOnce);
    broker.publish(Version::V5, &message("t", QoS::ExactlyOnce, b"x"));
    let id = first.expect_message("t", b"x").publish_id();
    if after_pubrel {
        first.expect_reply_type(&acknowledgement(PUBREC, id), PUBREL);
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
        let mut first = broker.connect(&persistent_connect(Version::V5, "first"));
        if after_pubrel {
            first.expect_packet(PUBREL, &id.to_be_bytes());
            first.send_bytes(&acknowledgement(PUBCOMP, id));
        } else {
            let resent = first.expect_message("t", b"x");
            assert_eq!(resent.publish_id(), id);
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
        broker.discard_session(Version::V5, "first");
        second.expect_nothing_pending();
        // The remaining member still receives new messages.
        broker.publish(Version::V5, &message("t", QoS::ExactlyOnce, b"y"));
        second.expect_and_ack("t", b"y");
    }
}

fn rejected_message_is_not_sent_to_another_member() {
    let broker = TestBroker::start();
    for (qos, first_byte) in [(QoS::AtLeastOnce, PUBACK), (QoS::ExactlyOnce, PUBREC)] {
        // A sample of the failure reason codes that PUBACK and PUBREC may carry.
        for reason in [0x80, 0x83, 0x87, 0x97, 0x99] {
            let mut first = join_group(&broker, "first", qos);
            broker.publish(Version::V5, &message("t", qos, b"x"));
            let id = first.expect_message("t", b"x").publish_id();
            let mut second = join_group(&broker, "second", qos);
            first.send_bytes(&ack_with_reason(first_byte, id, reason));
            first.expect_nothing_pending();
            second.expect_nothing_pending();
            // The message is not redelivered when the rejecting member's session ends either.
            first.close_without_disconnect();
            broker.discard_session(Version::V5, "first");
            second.expect_nothing_pending();
            second.close_without_disconnect();
            broker.discard_session(Version::V5, "second");
        }
    }
}
