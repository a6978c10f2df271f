//! Tests of the broker's Receive Maximum, which limits how many unacknowledged QoS 1 and 2
//! publishes a client may have. Each such publish occupies one slot.

use std::num::NonZeroU16;

use super::harness::{Client, assert_disconnected, open_with_limits, v3};
use crate::reason::ReasonCode;

const EXCEEDED_TRACE: &str =
    "DISCONNECT (receive maximum exceeded); close (receive maximum exceeded)";

fn client_with_receive_maximum(maximum: u16) -> Client {
    let maximum = NonZeroU16::new(maximum).unwrap();
    open_with_limits(|limits| limits.receive_maximum = maximum)
}

#[test]
fn exceeding_receive_maximum_disconnects() {
    for (first_qos, second_qos, third_qos) in [(1, 1, 1), (2, 2, 2), (1, 2, 1), (2, 1, 2)] {
        let mut client = client_with_receive_maximum(2);
        client.publish("a", first_qos, 1);
        client.publish("a", second_qos, 2);
        assert_eq!(client.publish("a", third_qos, 3), EXCEEDED_TRACE);
    }
}

#[test]
fn qos0_uses_no_slot() {
    let mut client = client_with_receive_maximum(1);
    for _ in 0..3 {
        assert_eq!(client.publish("a", 0, 0), "inbound a q0");
    }
    assert_eq!(client.publish("a", 1, 1), "inbound a q1 #1");
    assert_eq!(client.publish("a", 0, 0), "inbound a q0");
}

#[test]
fn puback_error_pubrec_and_pubcomp_each_free_the_slot() {
    let mut client = client_with_receive_maximum(1);
    for id in 1..5 {
        assert_eq!(client.publish("a", 1, id), format!("inbound a q1 #{id}"));
        client.accept_publish(id);
        assert_eq!(client.publish("b", 2, id), format!("inbound b q2 #{id}"));
        client.reject_publish(id, ReasonCode::QuotaExceeded);
        assert_eq!(client.publish("c", 2, id), format!("inbound c q2 #{id}"));
        client.accept_publish(id);
        client.pubrel(id);
    }
}

#[test]
fn successful_pubrec_does_not_free_slot() {
    let mut client = client_with_receive_maximum(1);
    client.publish("a", 2, 1);
    client.accept_publish(1);
    assert_eq!(client.publish("a", 2, 2), EXCEEDED_TRACE);
}

#[test]
fn qos2_duplicate_uses_no_extra_slot() {
    let mut client = client_with_receive_maximum(2);
    client.publish("a", 2, 1);
    for _ in 0..3 {
        assert_eq!(client.publish("a", 2, 1), "");
    }
    assert_eq!(client.publish("a", 1, 2), "inbound a q1 #2");
}

#[test]
fn invalid_utf8_payload_uses_no_slot() {
    let mut client = client_with_receive_maximum(1);
    for id in 1..4 {
        let trace = client.publish_as_utf8(b"\xff", 2, id);
        assert_eq!(trace, format!("PUBREC #{id} (payload format invalid)"));
    }
}

#[test]
fn reconnect_frees_all_slots() {
    let mut client = client_with_receive_maximum(1);
    client.publish("a", 1, 1);
    client.reconnect();
    assert_eq!(client.publish("a", 1, 1), "inbound a q1 #1");

    let mut client = client_with_receive_maximum(1);
    client.publish("a", 2, 1);
    client.accept_publish(1);
    client.reconnect();
    // The first message still awaits its PUBREL, but uses no slot on the new connection.
    assert_eq!(client.publish("a", 2, 2), "inbound a q2 #2");
}

#[test]
fn pubrel_for_earlier_connection_adds_no_slots() {
    let mut client = client_with_receive_maximum(2);
    for id in [1, 2] {
        client.publish("a", 2, id);
        client.accept_publish(id);
    }
    client.reconnect();
    client.pubrel(1);
    client.pubrel(2);
    client.publish("a", 2, 3);
    client.publish("a", 2, 4);
    assert_eq!(client.publish("a", 2, 5), EXCEEDED_TRACE);
}

#[test]
fn retransmission_after_reconnect_uses_slot() {
    let mut client = client_with_receive_maximum(2);
    client.publish("a", 2, 1);
    client.accept_publish(1);
    client.reconnect();
    assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
    assert_eq!(client.publish("a", 2, 2), "inbound a q2 #2");
    assert_eq!(client.publish("a", 2, 3), EXCEEDED_TRACE);
}

#[test]
fn pubrel_before_pubrec_is_a_protocol_error() {
    let mut client = client_with_receive_maximum(1);
    client.publish("a", 2, 1);
    assert_disconnected(client.pubrel(1), ReasonCode::ProtocolError);
}

/// MQTT 3 has no Receive Maximum, so the limit is 65,535, one slot for each packet ID.
#[test]
fn v3_is_limited_by_number_of_packet_ids() {
    let mut client = v3().open();
    for id in 1..=u16::MAX {
        assert_eq!(client.publish("a", 1, id), format!("inbound a q1 #{id}"));
    }
    assert_eq!(
        client.publish("a", 1, 1),
        "close (receive maximum exceeded)"
    );
}
