//! Tests of the send quota, which limits the unacknowledged QoS 1 and 2 messages sent to a client
//! to the lower of its Receive Maximum and the broker's in-flight limit.

use quorate_model::retained::QoS;

use super::harness::{Client, ack, open_with_connect, test_message, v3, v5};
use crate::packet::Packet;
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

fn client_with_quota(quota: u16) -> Client {
    open_with_connect(|connect| connect.receive_maximum = quota.try_into().ok())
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
fn default_quota_follows_the_receive_maximum_and_is_smaller_at_qos_2() {
    for (client, expected) in [
        (v3().open(), [1_024, 32]),
        (client_with_quota(100), [100, 100]),
        (client_with_quota(u16::MAX), [32_767, 1_024]),
    ] {
        let negotiated = client.session().negotiated();
        let levels = [QoS::AtLeastOnce, QoS::ExactlyOnce];
        assert_eq!(levels.map(|qos| negotiated.send_quota_for(qos)), expected);
    }
    let mut client = v3().open();
    client.deliver_all(&["a"; 32], 2);
    assert_eq!(client.deliver("b", 1), "PUBLISH b q1 #33");
    assert_eq!(client.deliver("c", 2), "queued");
}

#[test]
fn silent_clients_leave_half_of_the_window_budget_to_those_that_acknowledge() {
    let mut client = v5().open();
    client.window_budget.limit = 2_000_000;
    client.window_budget.used_by_others = 1_000_000;
    client.deliver_all(&["a"; 32], 1);
    for topic in ["b", "c"] {
        assert_eq!(client.deliver(topic, 1), "queued");
    }
    assert_eq!(client.session().wide_window_bytes(), 0);
    assert_eq!(client.puback(1), "PUBLISH b q1 #33; PUBLISH c q1 #34");
    assert!(client.session().wide_window_bytes() > 0);

    // Without any budget, the base window remains.
    client.window_budget.used_by_others = 2_000_000;
    assert_eq!(client.deliver("d", 1), "queued");
    assert_eq!(client.puback(2), "");
    assert_eq!(client.puback(3), "PUBLISH d q1 #35");
}

#[test]
fn quota_respects_broker_max_inflight() {
    for builder in [v3(), v5()] {
        let mut client = builder
            .with_limits(|limits| limits.max_inflight = 2.try_into().ok())
            .open();
        client.deliver_all(&["a", "b"], 1);
        assert_eq!(client.deliver("c", 1), "queued");
    }
}

#[test]
fn puback_frees_quota_even_with_error_code() {
    for reason in [ReasonCode::Success, ReasonCode::NotAuthorized] {
        let mut client = client_with_quota(1);
        client.deliver_all(&["a", "b"], 1);
        let trace = client.send(Packet::PubAck(ack(1, reason)));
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
    client.deliver("a", 1);
    client.deliver("b", 2);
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
    client.deliver("a", 1);
    client.deliver("b", 2);
    client.deliver("c", 1);
    client.deliver("d", 2);
    assert_eq!(client.puback(1), "PUBLISH b q2 #2");
    assert_eq!(client.pubrec(2), "PUBREL #2");
    assert_eq!(client.pubcomp(2), "PUBLISH c q1 #3");
    assert_eq!(client.deliver("e", 1), "queued");
    assert_eq!(client.puback(3), "PUBLISH d q2 #4");
    assert_eq!(client.pubrec(4), "PUBREL #4");
    assert_eq!(client.pubcomp(4), "PUBLISH e q1 #5");
}

#[test]
fn expired_message_does_not_use_quota() {
    let mut client = client_with_quota(1);
    let soon = client.time_after_s(1);
    client.deliver("a", 1);
    client.deliver_message(&test_message("b", 1).expires(soon));
    client.deliver("c", 1);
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
    client.deliver("old", 1);
    for id in 2..=PacketId::SEQUENTIAL_COUNT {
        assert_eq!(client.deliver("a", 1), format!("PUBLISH a q1 #{id}"));
        client.puback(id);
    }
    // The IDs wrap around, and ID 1 is still held by the first message.
    assert_eq!(client.deliver("a", 1), "PUBLISH a q1 #2");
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
    let sent = client.reconnect_with(|connect| connect.receive_maximum = 1.try_into().ok());
    assert_eq!(sent, "PUBLISH a q1 #1 dup");
    assert_eq!(client.deliver("d", 1), "queued");
    assert_eq!(client.puback(1), "PUBLISH b q1 #2 dup");
    assert_eq!(client.puback(2), "PUBLISH c q1 #3 dup");
    assert_eq!(client.puback(3), "PUBLISH d q1 #4");
}

#[test]
fn retransmissions_wait_for_outbox_capacity() {
    let mut client = client_with_quota(3);
    client.deliver_all(&["a", "b", "c"], 1);
    client.close();
    assert_eq!(client.attach(), None);
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH a q1 #1 dup");
    assert_eq!(client.puback(1), "");
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH b q1 #2 dup");
    assert_eq!(client.set_outbox_capacity(9), "PUBLISH c q1 #3 dup");
}

#[test]
fn messages_in_flight_are_limited_in_bytes() {
    let mut client = v5()
        .with_limits(|limits| limits.max_inflight_bytes = 1)
        .open();
    assert_eq!(
        client.deliver_all(&["a", "b"], 1),
        "PUBLISH a q1 #1; queued"
    );
    assert_eq!(client.puback(1), "PUBLISH b q1 #2");
}

#[test]
fn message_that_expires_while_it_waits_for_quota_is_counted() {
    let mut client = client_with_quota(1);
    client.deliver("a", 1);
    let expires = client.time_after_s(1);
    client.deliver_message(&test_message("b", 1).expires(expires));
    client.wait_s(2);
    assert_eq!(client.puback(1), "");
    let drops = client.session_mut().take_late_drops();
    assert_eq!(drops.map(|drops| drops.expired), Some(1));
    assert_eq!(client.session_mut().take_late_drops(), None);
}
