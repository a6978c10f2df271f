//! Tests of retransmitting unacknowledged messages after a client reconnects, and of message
//! expiry.

use super::harness::{test_message, v3, v5};
use crate::reason::ReasonCode;
use crate::version::Version;

#[test]
fn retransmission_keeps_ids_and_order() {
    for mut client in [v3().open(), v5().open()] {
        client.deliver("a", 1);
        client.deliver("b", 2);
        client.deliver("c", 1);
        for _ in 0..3 {
            assert_eq!(
                client.reconnect(),
                "PUBLISH a q1 #1 dup; PUBLISH b q2 #2 dup; PUBLISH c q1 #3 dup"
            );
        }
    }
}

#[test]
fn acked_messages_are_not_retransmitted() {
    for mut client in [v3().open(), v5().open()] {
        client.deliver_all(&["a", "b", "c"], 1);
        client.puback(2);
        assert_eq!(
            client.reconnect(),
            "PUBLISH a q1 #1 dup; PUBLISH c q1 #3 dup"
        );
    }
}

#[test]
fn only_pubrel_is_retransmitted_after_pubrec() {
    for mut client in [v3().open(), v5().open()] {
        client.deliver_all(&["a", "b"], 2);
        assert_eq!(client.pubrec(1), "PUBREL #1");
        assert_eq!(client.reconnect(), "PUBREL #1; PUBLISH b q2 #2 dup");
        assert_eq!(client.reconnect(), "PUBREL #1; PUBLISH b q2 #2 dup");
        assert_eq!(client.pubcomp(1), "");
        assert_eq!(client.reconnect(), "PUBLISH b q2 #2 dup");
    }
}

#[test]
fn duplicate_pubrec_gets_another_pubrel() {
    let mut client = v5().open();
    client.deliver("a", 2);
    assert_eq!(client.pubrec(1), "PUBREL #1");
    assert_eq!(client.pubrec(1), "PUBREL #1");
    assert_eq!(client.pubcomp(1), "");
    assert_eq!(client.pubrec(1), "PUBREL #1 (packet identifier not found)");
}

#[test]
fn pubrec_for_unknown_id_gets_not_found() {
    let mut client = v5().open();
    assert_eq!(client.pubrec(9), "PUBREL #9 (packet identifier not found)");
    assert_eq!(client.pubrec_with(9, ReasonCode::UnspecifiedError), "");
    client.deliver("a", 1);
    assert_eq!(client.pubrec(9), "PUBREL #9 (packet identifier not found)");
    assert_eq!(client.pubrec_with(9, ReasonCode::UnspecifiedError), "");
}

#[test]
fn message_rejected_by_client_is_not_retransmitted() {
    let mut client = v5().open();
    client.deliver("a", 2);
    client.pubrec_with(1, ReasonCode::QuotaExceeded);
    assert_eq!(client.reconnect(), "");
}

#[test]
fn retransmissions_precede_queued_messages() {
    for qos in 1..3 {
        let mut client = v5().open();
        client.deliver("a", qos);
        client.close();
        client.deliver("b", qos);
        assert_eq!(client.attach(), None);
        // Nothing may be sent before the CONNACK.
        assert_eq!(client.deliver("c", qos), "queued");
        assert_eq!(
            client.unblock(),
            format!("PUBLISH a q{qos} #1 dup; PUBLISH b q{qos} #2; PUBLISH c q{qos} #3")
        );
    }
}

#[test]
fn new_message_waits_for_retransmissions() {
    for qos in 1..3 {
        let mut client = v5().open();
        client.deliver("a", qos);
        client.close();
        assert_eq!(client.attach(), None);
        assert_eq!(client.deliver("b", qos), "queued");
        assert_eq!(
            client.unblock(),
            format!("PUBLISH a q{qos} #1 dup; PUBLISH b q{qos} #2")
        );
    }
}

#[test]
fn ack_may_arrive_before_retransmission() {
    let mut client = v5().open();
    client.deliver_all(&["a", "b"], 1);
    client.deliver("c", 2);
    client.close();
    assert_eq!(client.attach(), None);
    client.outbox.capacity = 0;
    assert_eq!(client.puback(1), "");
    assert_eq!(client.pubrec(3), "PUBREL #3");
    assert_eq!(
        client.set_outbox_capacity(9),
        "PUBLISH b q1 #2 dup; PUBREL #3"
    );
    assert_eq!(client.session().inflight_messages(), 2);
}

#[test]
fn qos0_is_not_retransmitted() {
    let mut client = v5().open();
    client.deliver("a", 0);
    assert_eq!(client.reconnect(), "");
}

#[test]
fn qos0_waits_for_retransmissions_on_its_topic_and_stays_in_order() {
    let mut client = v5().open();
    client.deliver_all(&["a", "b", "c"], 1);
    assert_eq!(
        client.reconnect_with(|connect| connect.receive_maximum = 1.try_into().ok()),
        "PUBLISH a q1 #1 dup"
    );
    assert_eq!(client.deliver("a", 0), "PUBLISH a q0");
    assert_eq!(client.deliver_all(&["b", "d"], 0), "queued; queued");
    assert_eq!(
        client.puback(1),
        "PUBLISH b q1 #2 dup; PUBLISH b q0; PUBLISH d q0"
    );
    assert_eq!(client.deliver_all(&["b", "c"], 0), "PUBLISH b q0; queued");
    assert_eq!(client.puback(2), "PUBLISH c q1 #3 dup; PUBLISH c q0");
}

#[test]
fn packet_ids_in_use_are_not_reassigned() {
    let mut client = v5().open();
    client.deliver_all(&["a", "b"], 1);
    client.puback(1);
    client.reconnect();
    assert_eq!(client.deliver("c", 1), "PUBLISH c q1 #3");
}

#[test]
fn retransmission_keeps_retain_expiry_and_subscription_ids() {
    let mut client = v5().open();
    let message = test_message("a", 1)
        .retained()
        .subscription_ids(&[3, 4])
        .expires(client.time_after_s(10));
    assert_eq!(
        client.deliver_message(&message),
        "PUBLISH a q1 #1 retain expiry 10 ids [3, 4]"
    );
    client.close();
    client.wait_s(4);
    assert_eq!(
        client.reconnect(),
        "PUBLISH a q1 #1 dup retain expiry 6 ids [3, 4]"
    );
}

#[test]
fn queued_message_keeps_retain_expiry_and_subscription_ids() {
    let mut client = v5().open();
    client.close();
    let message = test_message("a", 1)
        .retained()
        .subscription_ids(&[3])
        .expires(client.time_after_s(10));
    client.deliver_message(&message);
    client.wait_s(4);
    assert_eq!(
        client.reconnect(),
        "PUBLISH a q1 #1 retain expiry 6 ids [3]"
    );
}

#[test]
fn retransmission_uses_version_of_new_connection() {
    let mut client = v5().open();
    client.deliver_message(
        &test_message("a", 1)
            .subscription_ids(&[3])
            .expires(client.time_after_s(10)),
    );
    client.outbox.sizes.clear();
    client.reconnect_with(|connect| connect.version = Version::V3_1_1);
    // Fixed header (2 bytes), topic (3) and packet ID (2), with no properties.
    assert_eq!(client.outbox.sizes, [7]);
}

#[test]
fn elapsed_time_is_subtracted_from_expiry() {
    let mut client = v5().open();
    let message = test_message("a", 0).expires(client.time_after_s(10));
    // The waits add up, and the remaining time is rounded up to whole seconds.
    for (millis, remaining_s) in [(0, 10), (1, 10), (999, 9), (8_000, 1), (999, 1)] {
        client.wait_ms(millis);
        assert_eq!(
            client.deliver_message(&message),
            format!("PUBLISH a q0 expiry {remaining_s}")
        );
    }
    client.wait_ms(1);
    assert_eq!(client.deliver_message(&message), "dropped, Expired");
}

#[test]
fn queued_message_may_expire() {
    for qos in 0..3 {
        let mut client = v5().open();
        client.set_outbox_capacity(0);
        let message = test_message("a", qos).expires(client.time_after_s(10));
        client.deliver_message(&message);
        client.wait_ms(9_999);
        assert_eq!(client.deliver_message(&message), "queued");
        client.wait_ms(1);
        assert_eq!(client.deliver_message(&message), "dropped, Expired");
        assert_eq!(client.set_outbox_capacity(9), "");
        assert_eq!(client.session().queued_messages(), 0);
    }
}

#[test]
fn message_may_expire_while_client_is_offline() {
    let mut client = v5().open();
    client.close();
    let message = test_message("a", 1).expires(client.time_after_s(10));
    client.deliver_message(&message);
    client.deliver("b", 1);
    client.wait_s(10);
    assert_eq!(client.deliver_message(&message), "dropped, Expired");
    let sent = client.reconnect();
    assert!(sent.starts_with("PUBLISH b"), "{sent}");
}

#[test]
fn inflight_message_does_not_expire() {
    let mut client = v5().open();
    client.deliver_message(&test_message("a", 1).expires(client.time_after_s(10)));
    client.close();
    client.wait_s(50);
    // Delivery has begun, so the message is resent although its time is up, with the minimum
    // expiry.
    assert_eq!(client.reconnect(), "PUBLISH a q1 #1 dup expiry 1");
}
