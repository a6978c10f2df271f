//! Tests that PUBACKs and PUBRECs are sent in the order of the client's publishes, whatever the
//! order in which the broker accepts or rejects them.

use std::num::NonZeroU16;

use proptest::prelude::*;

use super::harness::{assert_disconnected, open_with_limits, v3, v5};
use crate::reason::ReasonCode;

proptest! {
    #[test]
    fn acks_follow_publish_order(
        qos_levels in prop::collection::vec(1..3_usize, 8),
        accept_order in Just((1..=8).collect::<Vec<u16>>()).prop_shuffle(),
    ) {
        for mut client in [v3().open(), v5().open()] {
            let mut expected = Vec::new();
            for (id, qos) in (1..).zip(&qos_levels) {
                client.publish("a", *qos, id);
                let ack_name = if *qos == 1 { "PUBACK" } else { "PUBREC" };
                expected.push(format!("{ack_name} #{id}"));
            }
            let sent = accept_order.iter().map(|id| client.accept_publish(*id));
            let sent: Vec<_> = sent.filter(|line| !line.is_empty()).collect();
            prop_assert_eq!(sent.join("; "), expected.join("; "));
        }
    }
}

#[test]
fn error_acks_keep_their_position() {
    let mut client = v5().open();
    client.publish("a", 1, 1);
    client.publish("a", 2, 2);
    assert_eq!(client.reject_publish(2, ReasonCode::QuotaExceeded), "");
    assert_eq!(client.publish_as_utf8(b"\xff", 1, 3), "");
    assert_eq!(
        client.accept_publish(1),
        "PUBACK #1; PUBREC #2 (quota exceeded); PUBACK #3 (payload format invalid)"
    );
}

#[test]
fn retransmissions_are_acked_in_the_order_of_the_new_connection() {
    let mut client = v5().open();
    client.publish("a", 2, 1);
    client.publish("a", 2, 2);
    assert_eq!(client.accept_publish(2), "");
    client.reconnect();
    client.publish("a", 1, 3);
    assert_eq!(client.publish("a", 2, 1), "");
    assert_eq!(client.publish("a", 2, 2), "");
    assert_eq!(client.accept_publish(1), "");
    assert_eq!(client.accept_publish(3), "PUBACK #3; PUBREC #1; PUBREC #2");
}

#[test]
fn unsent_error_pubrec_does_not_cause_a_second_delivery() {
    let mut client = v5().open();
    client.publish("a", 1, 1);
    client.publish("a", 2, 2);
    // Subscribers received the message, but storing it failed. The error PUBREC waits behind the
    // PUBACK for ID 1, so the client never sees it and resends the message after reconnecting.
    assert_eq!(client.report_not_stored(2), "");
    client.reconnect();
    assert_eq!(
        client.publish("a", 2, 2),
        "inbound (already delivered) a q2 #2"
    );
}

#[test]
fn buffered_puback_counts_against_receive_maximum() {
    let maximum = NonZeroU16::new(2).unwrap();
    let mut client = open_with_limits(|limits| limits.receive_maximum = maximum);
    client.publish("a", 1, 1);
    client.publish("a", 1, 2);
    client.accept_publish(2);
    assert_disconnected(
        client.publish("a", 1, 3),
        ReasonCode::ReceiveMaximumExceeded,
    );
}

/// The session orders acks by a 16-bit counter, which this many publishes overflow.
#[test]
fn order_survives_sequence_wraparound() {
    let mut client = v5().open();
    for _ in 0..=u16::MAX / 3 {
        for id in 1..=3 {
            client.publish("a", 1, id);
        }
        assert_eq!(client.accept_publish(3), "");
        assert_eq!(client.accept_publish(1), "PUBACK #1");
        assert_eq!(client.accept_publish(2), "PUBACK #2; PUBACK #3");
    }
}
