//! Tests of the keep-alive timer, which disconnects a client that sends no packet for 1.5 times its
//! Keep Alive interval.
//!
//! `v3()` and `v5()` configure a session for MQTT 3.1.1 or 5.0, by default with a Keep Alive of 0.
//! Each `Client` call drives the session and returns a text trace of its reaction, empty if there
//! is none. The `wait_*` calls advance a simulated clock.
//!
//! `Client` plays both sides of the session. As the MQTT client, it sends packets with
//! `publish(topic, qos, packet_id)` (0 for no ID), `puback(packet_id)` and `disconnect`, or drops
//! the connection with `close`. As the broker, it completes a client's publish with
//! `accept_publish(packet_id)`, or passes a `test_message(topic, qos)` to `deliver`.

use super::harness::{Client, test_message, v3, v5};
use crate::packet::Packet;
use crate::reason::ReasonCode;
use crate::time::MonotonicTime;

const TIMEOUT_TRACE: &str = "DISCONNECT (keep alive timeout); close (keep alive timeout)";

fn client_with_10s_keep_alive() -> Client {
    v5().with_connect(|connect| connect.keep_alive_s = 10)
        .open()
}

#[test]
fn times_out_after_one_and_a_half_intervals() {
    let mut client = client_with_10s_keep_alive();
    assert_eq!(client.wait_ms(14_999), "");
    assert_eq!(client.wait_ms(1), TIMEOUT_TRACE);
    let mut client = v3().with_connect(|connect| connect.keep_alive_s = 2).open();
    assert_eq!(client.wait_ms(2_999), "");
    assert_eq!(client.wait_ms(1), "close (keep alive timeout)");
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
        client.deliver(&test_message("a", 0));
        // Makes room in the outgoing packet buffer and tells the session that the connection is
        // writable, which is not client activity either.
        client.set_outbox_capacity(usize::MAX);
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
    assert_eq!(client.wait_ms(14_999), "");
    assert_eq!(client.wait_ms(1), TIMEOUT_TRACE);
}

#[test]
fn reconnect_restarts_timer_with_new_interval() {
    let mut client = client_with_10s_keep_alive();
    client.wait_s(14);
    client.close();
    client.wait_s(14);
    client.reconnect_with(|connect| connect.keep_alive_s = 20);
    assert_eq!(client.wait_ms(29_999), "");
    assert_eq!(client.wait_ms(1), TIMEOUT_TRACE);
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
    // A tick tells the session to fire a timer that has expired; none has yet.
    assert_eq!(client.handle(crate::session::Input::Tick), "");
    assert_eq!(client.wait_s(15), TIMEOUT_TRACE);
}
