//! Tests of the Session Expiry Interval, of the state that an idle session allocates, and of the
//! preconditions for resuming a session.

use super::harness::{
    Client, assert_disconnected, open_with_connect, open_with_limits, v3, v5, will,
};
use crate::packet::Packet;
use crate::reason::ReasonCode;
use crate::session::DisconnectReason;
use crate::time::MonotonicTime;

fn client_with_expiry(seconds: u32) -> Client {
    open_with_connect(|connect| connect.session_expiry_s = Some(seconds))
}

#[test]
fn session_without_expiry_ends_with_connection() {
    assert_eq!(client_with_expiry(0).close(), "ended");
    let mut client = open_with_connect(|connect| connect.session_expiry_s = None);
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
    client.assert_after_s(10, "ended");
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
    client.assert_after_s(10, "ended");
}

#[test]
fn v3_uses_broker_configured_expiry() {
    let mut client = v3()
        .with_limits(|limits| limits.session_expiry_v3_s = 60)
        .open();
    client.close();
    client.assert_after_s(60, "ended");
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
    client.assert_after_s(20, "ended");
}

#[test]
fn disconnect_with_zero_expiry_ends_session() {
    let mut client = client_with_expiry(10);
    client.disconnect_with_expiry(0);
    assert_eq!(client.close(), "ended");
}

#[test]
fn expiry_in_disconnect_is_capped() {
    let mut client = open_with_limits(|limits| limits.session_expiry_max_s = 100);
    client.disconnect_with_expiry(1000);
    client.close();
    assert_eq!(client.wait_s(100), "ended");
}

#[test]
fn disconnect_cannot_raise_expiry_from_zero() {
    let disconnect = |seconds| client_with_expiry(0).disconnect_with_expiry(seconds);
    assert_disconnected(disconnect(1), ReasonCode::ProtocolError);
    assert_disconnected(disconnect(u32::MAX), ReasonCode::ProtocolError);
    assert_eq!(disconnect(0), "close (success)");
}

/// The client's CONNECT asked for a non-zero interval, so its DISCONNECT may set one, even though
/// the broker capped the interval at zero. A protocol error would publish the will.
#[test]
fn expiry_in_disconnect_is_accepted_when_broker_maximum_is_zero() {
    let mut client = v5()
        .with_connect(|connect| connect.will = Some(will("w", 0)))
        .with_limits(|limits| limits.session_expiry_max_s = 0)
        .open();
    assert_eq!(client.disconnect_with_expiry(100), "close (success)");
    assert_eq!(client.close(), "ended");
}

#[test]
fn reconnect_replaces_expiry() {
    let mut client = client_with_expiry(10);
    client.reconnect_with(|connect| connect.session_expiry_s = Some(30));
    client.close();
    client.assert_after_s(30, "ended");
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
    client.assert_after_s(10, "ended");
}

/// A broker holds many idle sessions, so their size matters.
#[test]
fn qos0_subscriber_allocates_no_state() {
    for mut client in [v3().open(), v5().open()] {
        client.deliver("a", 0);
        client.send(Packet::PingReq);
        // Stray acknowledgements for packet ID 1 must not allocate either.
        client.puback(1);
        client.pubrec(1);
        client.pubrel(1);
        client.pubcomp(1);
        assert!(client.session().outbound.is_none());
        assert!(client.session().inbound.is_none());
    }
}

#[test]
fn qos1_publisher_allocates_no_state() {
    for mut client in [v3().open(), v5().open()] {
        client.publish("a", 1, 1);
        client.accept_publish(1);
        assert!(client.session().outbound.is_none());
        assert!(client.session().inbound.is_none());
    }
}

#[test]
fn detached_session_frees_empty_state() {
    let mut client = client_with_expiry(10);
    client.deliver("a", 1);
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
    let _ = client.session.unwrap().attach(params, client.now);
}

#[test]
#[should_panic(expected = "another client")]
fn attach_with_other_client_id_panics() {
    let mut client = client_with_expiry(10);
    client.reconnect_with(|connect| connect.client_id = "d");
}

#[test]
#[should_panic(expected = "still connected")]
fn attach_while_connected_panics() {
    client_with_expiry(10).attach();
}
