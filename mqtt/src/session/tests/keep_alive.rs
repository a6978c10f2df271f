//! Tests of the keep-alive timer, which disconnects a client that sends no packet for 1.5 times its
//! Keep Alive interval.

use super::harness::{Client, open_with_connect, v3, v5};
use crate::packet::Packet;
use crate::reason::ReasonCode;
use crate::session::Input;
use crate::time::MonotonicTime;

const TIMEOUT_TRACE: &str = "DISCONNECT (keep alive timeout); close (keep alive timeout)";

fn client_with_10s_keep_alive() -> Client {
    open_with_connect(|connect| connect.keep_alive_s = 10)
}

#[test]
fn times_out_after_one_and_a_half_intervals() {
    let mut client = client_with_10s_keep_alive();
    client.assert_after_s(15, TIMEOUT_TRACE);
    let mut client = v3().with_connect(|connect| connect.keep_alive_s = 2).open();
    client.assert_after_s(3, "close (keep alive timeout)");
}

#[test]
fn any_client_packet_resets_timer() {
    let mut client = client_with_10s_keep_alive();
    for _ in 0..5 {
        client.wait_s(14);
        assert_eq!(client.send(Packet::PingReq), "PINGRESP");
        client.wait_s(14);
        client.publish("a", 0, 0);
        client.wait_s(14);
        // Even a PUBACK for an unknown packet ID counts as activity.
        client.puback(9);
    }
    assert_eq!(client.wait_s(15), TIMEOUT_TRACE);
}

#[test]
fn outbound_messages_do_not_reset_timer() {
    let mut client = client_with_10s_keep_alive();
    for _ in 0..14 {
        assert_eq!(client.wait_s(1), "");
        client.deliver("a", 0);
        // A writable connection is not client activity either.
        client.unblock();
    }
    assert_eq!(client.wait_s(1), TIMEOUT_TRACE);
}

#[test]
fn sending_puback_does_not_reset_timer() {
    let mut client = client_with_10s_keep_alive();
    client.publish("a", 1, 1);
    client.wait_s(14);
    // The broker finishes processing the PUBLISH only now.
    assert_eq!(client.accept_publish(1), "PUBACK #1");
    assert_eq!(client.wait_s(1), TIMEOUT_TRACE);
}

#[test]
fn zero_keep_alive_disables_timer() {
    let mut client = v5().open();
    assert_eq!(client.session().next_timeout(), MonotonicTime::NEVER);
    client.send(Packet::PingReq);
    assert_eq!(client.session().next_timeout(), MonotonicTime::NEVER);
}

#[test]
fn server_keep_alive_overrides_client_value() {
    let mut client = v5()
        .with_connect(|connect| connect.keep_alive_s = 1000)
        .with_limits(|limits| limits.server_keep_alive_s = Some(10))
        .open();
    client.assert_after_s(15, TIMEOUT_TRACE);
}

#[test]
fn reconnect_restarts_timer_with_new_interval() {
    let mut client = client_with_10s_keep_alive();
    client.wait_s(14);
    client.close();
    client.wait_s(14);
    client.reconnect_with(|connect| connect.keep_alive_s = 20);
    client.assert_after_s(30, TIMEOUT_TRACE);
}

#[test]
fn timer_stops_on_disconnect() {
    let mut client = client_with_10s_keep_alive();
    client.disconnect(ReasonCode::Success);
    assert_eq!(client.wait_s(20), "");
    client.close();
    assert_eq!(client.wait_s(20), "");
}

#[test]
fn early_tick_has_no_effect() {
    let mut client = client_with_10s_keep_alive();
    assert_eq!(client.handle(Input::Tick), "");
    assert_eq!(client.wait_s(15), TIMEOUT_TRACE);
}
