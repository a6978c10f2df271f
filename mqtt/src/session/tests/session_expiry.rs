//! Tests of the Session Expiry Interval, which sets how long a session outlives its connection, and
//! of the preconditions for resuming a session.
//!
//! Each `Client` call drives the session and returns a text trace of its reaction, empty if there
//! is none. `detached` means that the session is waiting for a reconnect, and `ended` that it is
//! gone. `disconnect` sends the client's DISCONNECT, `server_disconnect` is a disconnect by the
//! broker, and `close` tells the session that the network connection has closed.
//!
//! `v5()` builds an MQTT 5 client with Clean Start and an interval of 100 seconds. `v3()` builds an
//! MQTT 3.1.1 client without Clean Session.

use super::harness::{Client, test_message, v3, v5};
use crate::reason::ReasonCode;
use crate::session::DisconnectReason;
use crate::time::MonotonicTime;

const PROTOCOL_ERROR_TRACE: &str = "DISCONNECT (protocol error); close (protocol error)";

fn client_with_expiry(seconds: u32) -> Client {
    v5().with_connect(|connect| connect.session_expiry_s = Some(seconds))
        .open()
}

#[test]
fn session_without_expiry_ends_with_connection() {
    assert_eq!(client_with_expiry(0).close(), "ended");
    let mut client = v5()
        .with_connect(|connect| connect.session_expiry_s = None)
        .open();
    assert_eq!(client.close(), "ended");
    let mut client = v3()
        .with_connect(|connect| connect.clean_start = true)
        .open();
    assert_eq!(client.close(), "ended");
}

#[test]
fn session_expires_without_reconnect() {
    let mut client = client_with_expiry(10);
    assert_eq!(client.close(), "detached");
    assert!(!client.session().is_attached());
    assert_eq!(client.wait_ms(9_999), "");
    assert_eq!(client.wait_ms(1), "ended");
}

#[test]
fn session_does_not_expire_while_connected() {
    let mut client = client_with_expiry(10);
    assert_eq!(client.wait_s(100), "");
    client.close();
    client.wait_s(9);
    client.reconnect();
    assert!(client.session().is_attached());
    assert_eq!(client.wait_s(100), "");
    client.close();
    assert_eq!(client.wait_s(9), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn v3_uses_broker_configured_expiry() {
    let mut client = v3()
        .with_limits(|limits| limits.session_expiry_v3_s = 60)
        .open();
    client.close();
    assert_eq!(client.wait_s(59), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn expiry_is_capped_by_broker_maximum() {
    for builder in [
        v3(),
        v5().with_connect(|connect| connect.session_expiry_s = Some(u32::MAX)),
    ] {
        let client = builder
            .with_limits(|limits| limits.session_expiry_max_s = 60)
            .open();
        assert_eq!(client.session().session_expiry_s(), 60);
    }
}

#[test]
fn maximum_interval_never_expires() {
    let mut client = v5()
        .with_connect(|connect| connect.session_expiry_s = Some(u32::MAX))
        .with_limits(|limits| limits.session_expiry_max_s = u32::MAX)
        .open();
    client.close();
    assert_eq!(client.session().next_timeout(), MonotonicTime::NEVER);
    assert_eq!(client.wait_s(u64::from(u32::MAX) + 1), "");
}

#[test]
fn interval_just_below_maximum_expires() {
    let mut client = v5()
        .with_connect(|connect| connect.session_expiry_s = Some(u32::MAX - 1))
        .with_limits(|limits| limits.session_expiry_max_s = u32::MAX)
        .open();
    client.close();
    assert_eq!(client.wait_s(u64::from(u32::MAX) - 1), "ended");
}

#[test]
fn disconnect_may_change_expiry() {
    let mut client = client_with_expiry(10);
    assert_eq!(client.disconnect_with_expiry(20), "close (success)");
    client.close();
    assert_eq!(client.wait_s(19), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn disconnect_with_zero_expiry_ends_session() {
    let mut client = client_with_expiry(10);
    client.disconnect_with_expiry(0);
    assert_eq!(client.close(), "ended");
}

#[test]
fn expiry_in_disconnect_is_capped() {
    let mut client = v5()
        .with_limits(|limits| limits.session_expiry_max_s = 100)
        .open();
    client.disconnect_with_expiry(1000);
    client.close();
    assert_eq!(client.wait_s(100), "ended");
}

#[test]
fn disconnect_cannot_raise_expiry_from_zero() {
    assert_eq!(
        client_with_expiry(0).disconnect_with_expiry(1),
        PROTOCOL_ERROR_TRACE
    );
    assert_eq!(
        client_with_expiry(0).disconnect_with_expiry(u32::MAX),
        PROTOCOL_ERROR_TRACE
    );
    assert_eq!(
        client_with_expiry(0).disconnect_with_expiry(0),
        "close (success)"
    );
}

/// The client's CONNECT asked for a non-zero interval, so its DISCONNECT may set one, even though
/// the broker capped the interval at zero. A protocol error would publish the will.
#[test]
fn expiry_in_disconnect_is_accepted_when_broker_maximum_is_zero() {
    let mut client = v5()
        .with_connect(|connect| connect.will = Some(super::harness::will("w", 0)))
        .with_limits(|limits| limits.session_expiry_max_s = 0)
        .open();
    assert_eq!(client.disconnect_with_expiry(100), "close (success)");
    assert_eq!(client.close(), "ended");
}

#[test]
fn reconnect_replaces_expiry() {
    let mut client = client_with_expiry(10);
    client.close();
    client.reconnect_with(|connect| connect.session_expiry_s = Some(30));
    client.close();
    assert_eq!(client.wait_s(29), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn broker_can_end_session_in_any_state() {
    let end_session = DisconnectReason {
        ends_session: true,
        ..DisconnectReason::new(ReasonCode::AdministrativeAction)
    };
    let mut attached = client_with_expiry(10);
    attached.server_disconnect(&end_session);
    assert_eq!(attached.close(), "ended");

    let mut closing = client_with_expiry(10);
    closing.disconnect(ReasonCode::Success);
    assert_eq!(closing.server_disconnect(&end_session), "");
    assert_eq!(closing.close(), "ended");

    let mut detached = client_with_expiry(10);
    detached.close();
    assert_eq!(detached.server_disconnect(&end_session), "ended");
}

#[test]
fn server_disconnect_does_not_affect_detached_session() {
    let mut client = client_with_expiry(10);
    client.close();
    assert_eq!(
        client.server_disconnect(&DisconnectReason::new(ReasonCode::ServerShuttingDown)),
        ""
    );
    assert_eq!(client.wait_s(9), "");
    assert_eq!(client.wait_s(1), "ended");
}

#[test]
fn detached_session_frees_empty_state() {
    let mut client = client_with_expiry(10);
    // Complete a QoS 1 delivery to the client and a QoS 2 publish from it, both with packet ID 1.
    // Each allocates the state for its direction, `outbound` or `inbound`.
    client.deliver(&test_message("a", 1));
    client.publish("a", 2, 1);
    client.accept_publish(1);
    client.puback(1);
    client.pubrel(1);
    client.close();
    assert!(client.session().outbound.is_none());
    assert!(client.session().inbound.is_none());
}

#[test]
#[should_panic(expected = "cannot resume a session with Clean Start set")]
fn attach_with_clean_start_panics() {
    let mut client = client_with_expiry(10);
    client.close();
    let params = v5().connect_params();
    let _ = client.session.as_mut().unwrap().attach(params, client.now);
}

#[test]
#[should_panic(expected = "another client")]
fn attach_with_other_client_id_panics() {
    let mut client = client_with_expiry(10);
    client.close();
    let params = v5()
        .with_connect(|connect| {
            connect.clean_start = false;
            connect.client_id = "d";
        })
        .connect_params();
    let _ = client.session.as_mut().unwrap().attach(params, client.now);
}

#[test]
#[should_panic(expected = "still connected")]
fn attach_while_connected_panics() {
    let mut client = client_with_expiry(10);
    let params = v5()
        .with_connect(|connect| connect.clean_start = false)
        .connect_params();
    let _ = client.session.as_mut().unwrap().attach(params, client.now);
}
