//! Tests of a session's outbound queue: ordering, message and byte limits, eviction, expiry, and
//! queueing for an offline client.

use super::harness::{Client, open_with_connect, open_with_limits, test_message, v3, v5};
use crate::limits::Limits;
use crate::reason::ReasonCode;

/// The bytes that a queued message counts for in addition to its topic, properties and payload.
const OVERHEAD_BYTES: usize = 96;

/// A client whose outbox is full, so that every message is queued.
fn blocked_client(modify: impl FnOnce(&mut Limits)) -> Client {
    let mut client = open_with_limits(modify);
    client.set_outbox_capacity(0);
    client
}

fn blocked_with_message_limit(messages: usize) -> Client {
    blocked_client(|limits| limits.max_queue_messages = messages)
}

fn blocked_with_byte_limit(bytes: usize) -> Client {
    blocked_client(|limits| limits.max_queue_bytes = bytes)
}

#[test]
fn messages_are_queued_while_outbox_is_full() {
    for qos in 0..3 {
        let mut client = blocked_client(|_| {});
        assert_eq!(client.deliver_all(&["a", "b"], qos), "queued; queued");
        assert_eq!(client.session().queued_messages(), 2);
        let sent = client.unblock();
        assert_eq!(sent.matches("PUBLISH").count(), 2, "{sent}");
        assert_eq!(client.session().queued_messages(), 0);
        assert_eq!(client.session().queued_bytes(), 0);
    }
}

#[test]
fn new_message_does_not_overtake_queued_ones_of_same_qos() {
    for qos in 0..3 {
        let mut client = blocked_client(|_| {});
        client.deliver("a", qos);
        // Make room without notifying the session, so that `a` is still queued.
        client.outbox.capacity = 2;
        assert_eq!(client.deliver("b", qos), "queued");
        let sent = client.set_outbox_capacity(2);
        let position_of = |topic| sent.find(topic).unwrap();
        assert!(
            position_of("PUBLISH a") < position_of("PUBLISH b"),
            "{sent}"
        );
    }
}

#[test]
fn qos0_overtakes_messages_waiting_for_send_quota() {
    let mut client = open_with_connect(|connect| connect.receive_maximum = 1.try_into().ok());
    client.deliver_all(&["a", "b"], 1);
    assert_eq!(client.deliver("c", 0), "PUBLISH c q0");
}

#[test]
fn qos0_waits_for_queued_messages_on_its_topic_and_stays_in_order() {
    let mut client = open_with_connect(|connect| connect.receive_maximum = 1.try_into().ok());
    client.deliver_all(&["a", "b", "c"], 1);
    assert_eq!(client.deliver("a", 0), "PUBLISH a q0");
    assert_eq!(client.deliver_all(&["b", "d"], 0), "queued; queued");
    assert_eq!(
        client.puback(1),
        "PUBLISH b q1 #2; PUBLISH b q0; PUBLISH d q0"
    );
    assert_eq!(client.deliver_all(&["b", "c"], 0), "PUBLISH b q0; queued");
    assert_eq!(client.puback(2), "PUBLISH c q1 #3; PUBLISH c q0");
}

#[test]
fn waiting_qos0_is_evictable_and_outlives_an_expired_leader() {
    let mut client = blocked_with_message_limit(3);
    let soon = client.time_after_s(1);
    client.deliver_message(&test_message("a", 1).expires(soon));
    client.deliver_all(&["a", "b"], 0);
    assert_eq!(client.deliver("a", 0), "queued after evicting 1");
    client.wait_s(1);
    assert_eq!(client.deliver("a", 1), "queued");
    assert_eq!(
        client.unblock(),
        "PUBLISH b q0; PUBLISH a q0; PUBLISH a q1 #1"
    );
}

#[test]
fn queue_drains_only_up_to_outbox_capacity() {
    let mut client = blocked_client(|_| {});
    client.deliver_all(&["a", "b"], 0);
    client.deliver_all(&["c", "d"], 1);
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH a q0");
    assert_eq!(
        client.set_outbox_capacity(2),
        "PUBLISH b q0; PUBLISH c q1 #1"
    );
    assert_eq!(client.set_outbox_capacity(0), "");
    assert_eq!(client.set_outbox_capacity(1), "PUBLISH d q1 #2");
}

#[test]
fn full_queue_evicts_oldest_qos0() {
    let mut client = blocked_with_message_limit(3);
    client.deliver_all(&["a", "b", "c"], 0);
    assert_eq!(client.deliver("d", 0), "queued after evicting 1");
    assert_eq!(client.deliver("e", 1), "queued after evicting 1");
    assert_eq!(
        client.unblock(),
        "PUBLISH c q0; PUBLISH d q0; PUBLISH e q1 #1"
    );
}

#[test]
fn queue_full_of_qos1_drops_new_messages() {
    let mut client = blocked_with_message_limit(2);
    client.deliver_all(&["a", "b"], 1);
    for qos in 0..3 {
        assert_eq!(client.deliver("c", qos), "dropped, QueueFull");
    }
    assert_eq!(client.unblock(), "PUBLISH a q1 #1; PUBLISH b q1 #2");
}

#[test]
fn byte_limit_is_enforced() {
    // Room for two messages with one-byte topics, plus 10 bytes of payload.
    let mut client = blocked_with_byte_limit(2 * (OVERHEAD_BYTES + 1) + 10);
    client.deliver_message(&test_message("a", 1).payload_len(10));
    assert_eq!(
        client.deliver_message(&test_message("b", 1).payload_len(1)),
        "dropped, QueueFull"
    );
    assert_eq!(client.deliver("b", 1), "queued");
    assert_eq!(
        client.session().queued_bytes(),
        2 * (OVERHEAD_BYTES + 1) + 10
    );
    assert_eq!(client.session().queued_messages(), 2);
}

#[test]
fn subscription_ids_count_towards_byte_limit() {
    // A one-byte topic and ten IDs of four bytes each.
    let size_with_ids = OVERHEAD_BYTES + 1 + 10 * 4;
    let mut client = blocked_with_byte_limit(size_with_ids + OVERHEAD_BYTES + 1);
    let ids: Vec<u32> = (1..=10).collect();
    assert_eq!(
        client.deliver_message(&test_message("a", 1).subscription_ids(&ids)),
        "queued"
    );
    assert_eq!(client.session().queued_bytes(), size_with_ids);
    let with_two_ids = test_message("b", 1).subscription_ids(&ids[..2]);
    assert_eq!(client.deliver_message(&with_two_ids), "dropped, QueueFull");
    // A single ID is not counted.
    assert_eq!(
        client.deliver_message(&test_message("b", 1).subscription_ids(&ids[..1])),
        "queued"
    );
    let sent = client.unblock();
    assert!(sent.contains(&format!("ids {ids:?}")), "{sent}");
    assert!(sent.ends_with("ids [1]"), "{sent}");
}

#[test]
fn large_message_evicts_as_many_qos0_as_needed() {
    let mut client = blocked_with_byte_limit(4 * (OVERHEAD_BYTES + 1));
    client.deliver_all(&["a", "b", "c", "d"], 0);
    let large = test_message("e", 1).payload_len(OVERHEAD_BYTES + 2);
    assert_eq!(client.deliver_message(&large), "queued after evicting 3");
}

#[test]
fn single_message_may_exceed_byte_limit() {
    for qos in 1..3 {
        let mut client = blocked_with_byte_limit(200);
        client.deliver_all(&["a", "b"], 0);
        let huge = test_message("huge", qos).payload_len(1000);
        assert_eq!(client.deliver_message(&huge), "queued after evicting 2");
        assert_eq!(client.deliver("c", 0), "dropped, QueueFull");
        assert_eq!(client.deliver("c", 1), "dropped, QueueFull");
        assert!(client.set_outbox_capacity(1).starts_with("PUBLISH huge"));
    }
}

#[test]
fn nothing_is_evicted_if_message_still_would_not_fit() {
    let mut client = blocked_with_byte_limit(4 * (OVERHEAD_BYTES + 1));
    client.deliver("a", 1);
    client.deliver_all(&["b", "c"], 0);
    let huge = test_message("huge", 1).payload_len(1000);
    assert_eq!(client.deliver_message(&huge), "dropped, QueueFull");
    assert_eq!(
        client.unblock(),
        "PUBLISH b q0; PUBLISH c q0; PUBLISH a q1 #1"
    );
}

#[test]
fn expired_messages_are_evicted_from_full_queue() {
    for qos in 0..3 {
        let mut client = blocked_with_message_limit(2);
        let soon = client.time_after_s(1);
        client.deliver_message(&test_message("a", qos).expires(soon));
        client.deliver("b", qos);
        client.wait_s(1);
        assert_eq!(client.deliver("c", qos), "queued");
        let sent = client.unblock();
        assert!(!sent.contains("PUBLISH a"), "{sent}");
        assert!(sent.contains("PUBLISH b"), "{sent}");
        assert!(sent.contains("PUBLISH c"), "{sent}");
    }
}

#[test]
fn next_expiry_is_tracked_after_eviction() {
    let mut client = blocked_with_message_limit(2);
    let first_expiry = client.time_after_s(1);
    let second_expiry = client.time_after_s(3);
    client.deliver_message(&test_message("a", 1).expires(first_expiry));
    client.deliver_message(&test_message("b", 1).expires(second_expiry));
    client.wait_s(1);
    assert_eq!(client.deliver("c", 1), "queued");
    assert_eq!(client.deliver("d", 1), "dropped, QueueFull");
    client.wait_s(2);
    assert_eq!(client.deliver("d", 1), "queued");
    assert_eq!(client.unblock(), "PUBLISH c q1 #1; PUBLISH d q1 #2");
}

#[test]
fn offline_session_queues_only_qos1_and_qos2() {
    for mut client in [v3().open(), v5().open()] {
        client.close();
        assert_eq!(client.deliver("a", 0), "dropped, Offline");
        assert_eq!(client.deliver("b", 1), "queued");
        assert_eq!(client.deliver("c", 2), "queued");
        assert_eq!(client.reconnect(), "PUBLISH b q1 #1; PUBLISH c q2 #2");
    }
}

#[test]
fn queued_qos0_is_dropped_on_close() {
    let mut client = blocked_client(|_| {});
    client.deliver_all(&["a", "b"], 0);
    client.deliver_all(&["c"], 1);
    client.close();
    assert_eq!(client.session().queued_messages(), 1);
    assert_eq!(client.reconnect(), "PUBLISH c q1 #1");
}

#[test]
fn closing_session_without_expiry_drops_messages() {
    let mut client = open_with_connect(|connect| connect.session_expiry_s = None);
    client.disconnect(ReasonCode::Success);
    for qos in 0..3 {
        assert_eq!(client.deliver("a", qos), "dropped, Offline");
    }
    assert_eq!(client.close(), "ended");
}

#[test]
fn closing_session_queues_for_next_connection() {
    let mut client = v5().open();
    client.disconnect(ReasonCode::Success);
    assert_eq!(client.deliver("a", 0), "dropped, Offline");
    assert_eq!(client.deliver("b", 1), "queued");
    assert_eq!(client.set_outbox_capacity(9), "");
    assert_eq!(client.reconnect(), "PUBLISH b q1 #1");
}
