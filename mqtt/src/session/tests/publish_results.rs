//! Tests of how a session acknowledges a client's publishes once the broker accepts or rejects
//! them, including results that arrive out of order or after a reconnect.

use super::harness::{open_with_connect, v3, v5};
use crate::codec::UserProperties;
use crate::packet::CLUSTER_PROPERTY;
use crate::reason::ReasonCode;
use crate::session::Accepted;

#[test]
fn publish_is_acked_after_broker_accepts_it() {
    for mut client in [v3().open(), v5().open()] {
        assert_eq!(client.publish("a", 1, 7), "inbound a q1 #7");
        assert_eq!(client.accept_publish(7), "PUBACK #7");
        assert_eq!(client.publish("a", 2, 7), "inbound a q2 #7");
        assert_eq!(client.accept_publish(7), "PUBREC #7");
    }
}

#[test]
fn result_after_close_sends_no_ack() {
    for qos in [1, 2] {
        let mut client = v5().open();
        client.publish("a", qos, 1);
        client.publish("a", qos, 2);
        assert_eq!(client.close(), "detached");
        assert_eq!(client.accept_publish(1), "");
        assert_eq!(client.reject_publish(2, ReasonCode::QuotaExceeded), "");
    }
}

#[test]
fn result_while_closing_sends_no_ack() {
    for qos in [1, 2] {
        let mut client = v5().open();
        client.publish("a", qos, 1);
        client.disconnect(ReasonCode::Success);
        assert_eq!(client.accept_publish(1), "");
        assert_eq!(client.close(), "detached");
    }
}

#[test]
fn qos1_result_is_not_acked_on_next_connection() {
    let mut client = v5().open();
    client.publish("a", 1, 1);
    client.reconnect();
    client.publish("b", 1, 1);
    // The first result belongs to `a`, from the old connection, and the second to `b`.
    assert_eq!(client.accept_publish(1), "");
    assert_eq!(client.accept_publish(1), "PUBACK #1");
}

#[test]
fn ack_reports_no_matching_subscribers() {
    let no_subscribers = Ok(Accepted {
        has_subscribers: false,
    });
    let mut client = v5().open();
    for (qos, id, ack) in [(1, 1, "PUBACK"), (2, 2, "PUBREC")] {
        client.publish("a", qos, id);
        let trace = client.complete_publish(id, no_subscribers);
        assert_eq!(trace, format!("{ack} #{id} (no matching subscribers)"));
    }
}

#[test]
fn qos2_retransmission_shares_the_pending_result() {
    let mut client = v5().open();
    assert_eq!(client.publish("a", 2, 1), "inbound a q2 #1");
    client.reconnect();
    assert_eq!(client.publish("a", 2, 1), "");
    assert_eq!(client.accept_publish(1), "PUBREC #1");
    assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
    assert_eq!(client.pubrel(1), "PUBCOMP #1");
}

#[test]
fn accepted_qos2_is_acked_when_retransmitted() {
    let mut client = v5().open();
    client.publish("a", 2, 1);
    client.reconnect();
    assert_eq!(client.accept_publish(1), "");
    assert_eq!(client.publish("a", 2, 1), "PUBREC #1");
}

#[test]
fn qos2_rejected_while_offline_is_processed_again() {
    let mut client = v5().open();
    client.publish("a", 2, 1);
    client.close();
    assert_eq!(client.reject_publish(1, ReasonCode::QuotaExceeded), "");
    client.reconnect();
    assert_eq!(client.publish("a", 2, 1), "inbound a q2 #1");
}

#[test]
fn qos2_rejection_is_sent_for_retransmission() {
    let mut client = v5().open();
    client.publish("a", 2, 1);
    client.reconnect();
    client.publish("a", 2, 1);
    assert_eq!(
        client.reject_publish(1, ReasonCode::QuotaExceeded),
        "PUBREC #1 (quota exceeded)"
    );
    assert_eq!(client.publish("b", 2, 1), "inbound b q2 #1");
}

#[test]
fn rejection_maps_to_reason_code_allowed_in_ack() {
    use ReasonCode::{ImplementationSpecificError, NotAuthorized, ServerMoved, Success};
    for (reason, ack_reason) in [
        (NotAuthorized, NotAuthorized),
        (ImplementationSpecificError, ImplementationSpecificError),
        (ServerMoved, ImplementationSpecificError),
        (Success, ImplementationSpecificError),
    ] {
        let mut client = v5().open();
        for (qos, id, ack) in [(1, 1, "PUBACK"), (2, 2, "PUBREC")] {
            client.publish("a", qos, id);
            let trace = client.reject_publish(id, reason);
            assert_eq!(trace, format!("{ack} #{id} ({ack_reason})"));
        }
    }
}

#[test]
fn v3_rejection_acks_if_unauthorised_and_otherwise_closes() {
    for (qos, success_ack) in [(1, "PUBACK #1"), (2, "PUBREC #1")] {
        let mut client = v3().open();
        client.publish("a", qos, 1);
        assert_eq!(
            client.reject_publish(1, ReasonCode::NotAuthorized),
            success_ack
        );
        client.publish("a", qos, 2);
        assert_eq!(
            client.reject_publish(2, ReasonCode::QuotaExceeded),
            "close (quota exceeded)"
        );
    }
}

/// The client retransmits because it does not know that subscribers already have the message.
#[test]
fn retransmission_of_unstored_qos2_is_marked_already_delivered() {
    for mut client in [v3().open(), v5().open()] {
        client.publish("a", 2, 7);
        client.close();
        assert_eq!(client.report_not_stored(7), "");
        client.reconnect();
        assert_eq!(
            client.publish("a", 2, 7),
            "inbound (already delivered) a q2 #7"
        );
        assert_eq!(client.publish("a", 2, 7), "");
        assert_eq!(client.accept_publish(7), "PUBREC #7");
        assert_eq!(client.pubrel(7), "PUBCOMP #7");
        assert_eq!(client.publish("a", 2, 7), "inbound a q2 #7");
    }
}

#[test]
fn v5_storage_failure_is_reported_in_ack() {
    for (qos, expected) in [
        (1, "PUBACK #7 (quota exceeded)"),
        (2, "PUBREC #7 (quota exceeded)"),
    ] {
        let mut client = v5().open();
        client.publish("a", qos, 7);
        assert_eq!(client.report_not_stored(7), expected);
        // The error ack freed the packet ID, so this is a new message.
        assert_eq!(client.publish("b", qos, 7), format!("inbound b q{qos} #7"));
    }
}

#[test]
fn temporary_failure_closes_the_connection_after_the_earlier_acks() {
    for qos in [1, 2] {
        for mut client in [v3().open(), v5().open()] {
            for (qos, id) in [(1, 1), (qos, 2), (1, 3)] {
                client.publish("a", qos, id);
            }
            assert_eq!(client.reject_publish(2, ReasonCode::ServerBusy), "");
            assert_eq!(client.accept_publish(3), "");
            // A later publish does not reach the broker.
            assert_eq!(client.publish("a", 1, 4), "");
            let trace = client.accept_publish(1);
            assert!(trace.starts_with("PUBACK #1; "), "{trace}");
            assert!(trace.ends_with("close (server busy)"), "{trace}");
            assert_eq!(trace.matches('#').count(), 1, "{trace}");
            client.reconnect();
            assert_eq!(client.publish("a", qos, 2), format!("inbound a q{qos} #2"));
        }
    }
}

#[test]
fn message_of_a_sink_does_not_overtake_one_that_exceeded_a_quota() {
    let buffer = Box::leak(Box::default());
    let properties = UserProperties::build([(CLUSTER_PROPERTY, "other")], buffer);
    let mut client = open_with_connect(|connect| connect.user_properties = properties);
    client.publish("a", 1, 1);
    client.publish("a", 1, 2);
    assert_eq!(client.reject_publish(2, ReasonCode::QuotaExceeded), "");
    assert_eq!(client.publish("a", 1, 3), "");
    let trace = client.accept_publish(1);
    assert!(trace.ends_with("close (quota exceeded)"), "{trace}");
}

#[test]
fn sink_may_exceed_the_receive_maximum_of_a_device() {
    let buffer = Box::leak(Box::default());
    let properties = UserProperties::build([(CLUSTER_PROPERTY, "other")], buffer);
    let mut client = open_with_connect(|connect| connect.user_properties = properties);
    for packet_id in 1..=1_100 {
        let trace = client.publish("a", 1, packet_id);
        assert!(!trace.contains("close"), "{trace}");
    }
}

#[test]
fn temporary_failure_does_not_close_the_next_connection() {
    let mut client = v5().open();
    client.publish("a", 1, 1);
    client.reconnect();
    assert_eq!(client.reject_publish(1, ReasonCode::ServerBusy), "");
}

#[test]
fn pubrel_after_an_error_pubrec_does_not_get_a_successful_pubcomp() {
    let mut client = v5().open();
    client.session_mut().make_persistent(&[]);
    client.publish("a", 2, 1);
    client.reject_publish(1, ReasonCode::QuotaExceeded);
    let reason = ReasonCode::PacketIdentifierNotFound;
    assert_eq!(client.pubrel(1), format!("PUBCOMP #1 ({reason})"));
}
