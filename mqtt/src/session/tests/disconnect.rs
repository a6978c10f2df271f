//! Tests of disconnects initiated by the broker: the DISCONNECT packet that the client receives,
//! and which packets may carry a reason string.

use super::harness::{Client, assert_disconnected, open_with_connect, v3, v5};
use crate::message::SessionNumber;
use crate::reason::ReasonCode;
use crate::session::DisconnectReason;

fn client_without_problem_information() -> Client {
    open_with_connect(|connect| connect.request_problem_information = false)
}

#[test]
fn only_v5_client_receives_disconnect() {
    for reason in [
        ReasonCode::ServerShuttingDown,
        ReasonCode::SessionTakenOver,
        ReasonCode::NotAuthorized,
    ] {
        let disconnect = DisconnectReason::new(reason);
        assert_disconnected(v5().open().server_disconnect(&disconnect), reason);
        assert_eq!(
            v3().open().server_disconnect(&disconnect),
            format!("close ({reason})")
        );
    }
}

#[test]
fn disconnect_may_carry_server_reference() {
    let disconnect = DisconnectReason {
        server_reference: Some("other:1883"),
        ..DisconnectReason::new(ReasonCode::UseAnotherServer)
    };
    assert_eq!(
        v5().open().server_disconnect(&disconnect),
        "DISCONNECT (use another server) to other:1883; close (use another server)"
    );
}

#[test]
fn server_disconnect_is_ignored_once_closing() {
    let disconnect = DisconnectReason::new(ReasonCode::ServerShuttingDown);
    let mut client = v5().open();
    client.disconnect(ReasonCode::Success);
    assert_eq!(client.server_disconnect(&disconnect), "");
    // The session outlives its connection, so closing only detaches it.
    assert_eq!(client.close(), "detached");
    assert_eq!(client.server_disconnect(&disconnect), "");
}

#[test]
#[should_panic(expected = "no connection to be closed")]
fn closing_twice_panics() {
    let mut client = v5().open();
    client.close();
    client.close();
}

#[test]
fn protocol_error_disconnect_has_reason_string() {
    for mut client in [v5().open(), client_without_problem_information()] {
        // The alias exceeds the broker's Topic Alias Maximum.
        client.publish_with(|packet| packet.topic_alias = 9999.try_into().ok());
        assert_eq!(client.outbox.with_reason_string, ["DISCONNECT"]);
    }
}

#[test]
fn acks_have_no_reason_string_without_problem_information() {
    let mut client = client_without_problem_information();
    client.publish("a", 1, 1);
    client.reject_publish(1, ReasonCode::NotAuthorized);
    client.publish("a", 2, 2);
    client.reject_publish(2, ReasonCode::NotAuthorized);
    // An unknown packet ID, then a payload that is wrongly declared to be UTF-8.
    client.pubrel(9);
    client.pubrec(9);
    client.publish_as_utf8(b"\xff", 1, 3);
    assert!(client.outbox.with_reason_string.is_empty());
}

#[test]
fn new_session_reports_initial_state() {
    let client = v5().open();
    let session = client.session();
    // The harness sets the client ID, the session's node-local number and the expiry interval.
    assert_eq!(session.client_id().as_str(), "c");
    assert_eq!(session.number(), SessionNumber(7));
    assert!(session.is_attached());
    assert_eq!(session.session_expiry_s(), 100);
    // The largest packet that MQTT can encode, including its fixed header.
    assert_eq!(session.negotiated().max_packet_bytes, 268_435_460);
    assert_eq!(session.queued_messages(), 0);
    assert_eq!(session.inflight_messages(), 0);
}
