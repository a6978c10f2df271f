//! Tests that a session does not allocate its inbound or outbound state unless it needs to. A
//! broker holds many idle sessions, so their size matters.
//!
//! That state tracks unfinished exchanges: `inbound` for messages from the client, and `outbound`
//! for messages to it. `v3()` and `v5()` build a test client that drives a session.

use super::harness::{test_message, v3, v5};
use crate::packet::Packet;

#[test]
fn qos0_subscriber_allocates_no_state() {
    for mut client in [v3().open(), v5().open()] {
        // The broker delivers a QoS 0 message on topic `a`.
        client.deliver(&test_message("a", 0));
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
        // A PUBLISH with QoS 1 and packet ID 1, which the broker then accepts.
        client.publish("a", 1, 1);
        client.accept_publish(1);
        assert!(client.session().outbound.is_none());
        assert!(client.session().inbound.is_none());
    }
}
