//! Tests of the send quota, which limits the unacknowledged QoS 1 and 2 messages sent to a client
//! to the lower of its Receive Maximum and the broker's in-flight limit.
//!
//! Each `Client` call drives the session and returns a text trace of its reaction, empty if there
//! is none. `PUBLISH a q1 #2` means that a QoS 1 message was sent on topic `a` with packet ID 2.
//! `test_message` and `deliver_all` take topics and a QoS; the acknowledgement methods take a
//! packet ID. `v3()` and `v5()` build an MQTT 3.1.1 and an MQTT 5 client, whose sessions outlive
//! the connection.

use super::harness::{Client, test_message, v3, v5};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

fn client_with_quota(quota: u16) -> Client {
    v5().with_connect(|connect| connect.receive_maximum = quota.try_into().ok())
        .open()
}

#[test]
fn quota_respects_client_receive_maximum() {
    let mut client = client_with_quota(2);
    assert_eq!(
        client.deliver_all(&["a", "b", "c"], 1),
        "PUBLISH a q1 #1; PUBLISH b q1 #2; queued"
    );
    assert_eq!(client.session().inflight_messages(), 2);
    assert_eq!(client.session().queued_messages(), 1);
}

#[test]
fn quota_respects_broker_max_inflight() {
    for builder in [v3(), v5()] {
        let mut client = builder
            .with_limits(|limits| limits.max_inflight = 2.try_into().unwrap())
            .open();
        client.deliver_all(&["a", "b"], 1);
        assert_eq!(client.deliver(&test_message("c", 1)), "queued");
    }
}

#[test]
fn puback_frees_quota_even_with_error_code() {
    for reason in [ReasonCode::Success, ReasonCode::NotAuthorized] {
        let mut client = client_with_quota(1);
        client.deliver_all(&["a", "b"], 1);
        let ack = crate::packet::Acknowledgement::new(super::harness::id(1), reason);
        let trace = client.send(crate::packet::Packet::PubAck(ack));
        assert_eq!(trace, "PUBLISH b q1 #2");
    }
}

#[test]
fn pubcomp_frees_quota_but_pubrec_does_not() {
    let mut client = client_with_quota(1);
    client.deliver_all(&["a", "b"], 2);
    assert_eq!(client.pubrec(1), "PUBREL #1");
    assert_eq!(client.pubcomp(1), "PUBLISH b q2 #2");
}

#[test]
fn error_pubrec_frees_quota() {
    let mut client = client_with_quota(1);
    client.deliver_all(&["a", "b", "c"], 2);
    for (id, expected) in [(1, "PUBLISH b q2 #2"), (2, "PUBLISH c q2 #3")] {
        assert_eq!(
            client.pubrec_with(id, ReasonCode::UnspecifiedError),
            expected
        );
    }
    assert_eq!(client.pubrec_with(3, ReasonCode::UnspecifiedError), "");
    assert_eq!(client.session().inflight_messages(), 0);
}

#[test]
fn ack_for_id_not_in_flight_is_ignored() {
    let mut client = client_with_quota(1);
    client.deliver_all(&["a", "b"], 1);
    assert_eq!(client.puback(2), "");
    assert_eq!(client.puback(9), "");
    assert_eq!(client.session().inflight_messages(), 1);
    assert_eq!(client.puback(1), "PUBLISH b q1 #2");
    assert_eq!(client.puback(1), "");
    assert_eq!(client.session().inflight_messages(), 1);
}

#[test]
fn ack_of_wrong_type_is_ignored() {
    let mut client = client_with_quota(2);
    client.deliver(&test_message("a", 1));
    client.deliver(&test_message("b", 2));
    assert_eq!(client.pubrec(1), "");
    assert_eq!(client.pubcomp(1), "");
    assert_eq!(client.puback(2), "");
    assert_eq!(client.pubcomp(2), "");
    assert_eq!(client.session().inflight_messages(), 2);
    assert_eq!(client.pubrec(2), "PUBREL #2");
    assert_eq!(client.puback(2), "");
    assert_eq!(client.session().inflight_messages(), 2);
}

#[test]
fn order_is_preserved_with_quota_of_one() {
    let mut client = client_with_quota(1);
    client.deliver(&test_message("a", 1));
    client.deliver(&test_message("b", 2));
    client.deliver(&test_message("c", 1));
    client.deliver(&test_message("d", 2));
    assert_eq!(client.puback(1), "PUBLISH b q2 #2");
    assert_eq!(client.pubrec(2), "PUBREL #2");
    assert_eq!(client.pubcomp(2), "PUBLISH c q1 #3");
    assert_eq!(client.deliver(&test_message("e", 1)), "queued");
    assert_eq!(client.puback(3), "PUBLISH d q2 #4");
    assert_eq!(client.pubrec(4), "PUBREL #4");
    assert_eq!(client.pubcomp(4), "PUBLISH e q1 #5");
}

#[test]
fn expired_message_does_not_use_quota() {
    let mut client = client_with_quota(1);
    let soon = client.time_after_s(1);
    client.deliver(&test_message("a", 1));
    client.deliver(&test_message("b", 1).expires(soon));
    client.deliver(&test_message("c", 1));
    client.wait_s(1);
    let sent = client.puback(1);
    assert!(sent.starts_with("PUBLISH c q1"), "{sent}");
}

#[test]
fn out_of_order_acks_free_quota() {
    let mut client = client_with_quota(3);
    client.deliver_all(&["a", "b", "c", "d", "e"], 1);
    assert_eq!(client.puback(2), "PUBLISH d q1 #4");
    assert_eq!(client.puback(4), "PUBLISH e q1 #5");
    assert_eq!(client.puback(1), "");
    assert_eq!(client.session().inflight_messages(), 2);
}

#[test]
fn packet_ids_wrap_around_and_skip_those_in_use() {
    let mut client = client_with_quota(2);
    client.deliver(&test_message("old", 1));
    for id in 2..=PacketId::SEQUENTIAL_COUNT {
        assert_eq!(
            client.deliver(&test_message("a", 1)),
            format!("PUBLISH a q1 #{id}")
        );
        client.puback(id);
    }
    // The IDs wrap around, and ID 1 is still held by the first message.
    assert_eq!(client.deliver(&test_message("a", 1)), "PUBLISH a q1 #2");
}

#[test]
fn messages_awaiting_pubcomp_stay_bounded_across_reconnects() {
    let mut client = client_with_quota(2);
    // The client never sends PUBCOMP, so the first two messages keep the quota used up and all
    // later ones stay queued.
    for _ in 0..10 {
        client.deliver_all(&["a", "b"], 2);
        for id in 1..=2 {
            client.pubrec(id);
        }
        client.close();
        assert_eq!(client.session().inflight_messages(), 2);
        client.reconnect();
    }
    assert!(client.pubcomp(1).starts_with("PUBLISH a q2"));
}

#[test]
fn lower_quota_after_reconnect_limits_retransmissions() {
    let mut client = client_with_quota(3);
    client.deliver_all(&["a", "b", "c"], 1);
    client.close();
    let sent = client.reconnect_with(|connect| connect.receive_maximum = 1.try_into().ok());
    assert_eq!(sent, "PUBLISH a q1 #1 dup");
    assert_eq!(client.deliver(&test_message("d", 1)), "queued");
    assert_eq!(client.puback(1), "PUBLISH b q1 #2 dup");
    assert_eq!(client.puback(2), "PUBLISH c q1 #3 dup");
    assert_eq!(client.puback(3), "PUBLISH d q1 #4");
}

/// The outbox is the connection's output buffer. Here its capacity is counted in messages.
#[test]
fn retransmissions_wait_for_outbox_capacity() {
    let mut client = client_with_quota(3);
    client.deliver_all(&["a", "b", "c"], 1);
    client.close();
    // Reconnect without making the connection writable. `None` means that no will is published.
    assert_eq!(client.attach(), None);
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH a q1 #1 dup");
    assert_eq!(client.puback(1), "");
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH b q1 #2 dup");
    assert_eq!(client.set_outbox_capacity(9), "PUBLISH c q1 #3 dup");
}
