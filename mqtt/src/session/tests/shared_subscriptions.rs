//! Tests of which shared subscription messages a session hands back for redispatch to other group
//! members when its client disconnects or the session ends.
//!
//! Each `Client` call drives the session and returns a text trace of its reaction, empty if there
//! is none. `PUBLISH a q1 #2` means that a QoS 1 message was sent on topic `a` with packet ID 2,
//! and `detached` that the session has outlived its connection. `test_message("a", 1).shared(2)` is
//! a QoS 1 message on topic `a` that matched shared subscription group 2.

use super::harness::{Client, test_message, v5};

/// A connected client with a Receive Maximum of 1, so that further QoS 1 and 2 messages are queued
/// while one is in flight.
fn client_with_quota_of_one(session_expiry_s: u32) -> Client {
    v5().with_connect(|connect| {
        connect.receive_maximum = 1.try_into().ok();
        connect.session_expiry_s = Some(session_expiry_s);
    })
    .open()
}

#[test]
fn queued_messages_are_redispatched_on_close() {
    let mut client = client_with_quota_of_one(10);
    client.deliver(&test_message("sent", 1).shared(1));
    client.deliver(&test_message("a", 1).shared(1));
    client.deliver(&test_message("mine", 1));
    client.deliver(&test_message("b", 2).shared(2));
    assert_eq!(
        client.close(),
        "detached, redispatches a to group 1, redispatches b to group 2"
    );
    assert_eq!(client.session().queued_messages(), 1);
    assert_eq!(client.reconnect(), "PUBLISH sent q1 #1 dup");
    assert_eq!(client.puback(1), "PUBLISH mine q1 #2");
}

#[test]
fn inflight_qos1_is_redispatched_when_session_ends() {
    let mut client = client_with_quota_of_one(10);
    client.deliver(&test_message("a", 1).shared(1));
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_s(10), "ended, redispatches a to group 1");

    let mut client = client_with_quota_of_one(0);
    client.deliver(&test_message("a", 1).shared(1));
    client.deliver(&test_message("b", 1).shared(1));
    assert_eq!(
        client.close(),
        "ended, redispatches a to group 1, redispatches b to group 1"
    );
}

#[test]
fn inflight_qos2_is_never_redispatched() {
    for has_sent_pubrec in [false, true] {
        let mut client = client_with_quota_of_one(10);
        client.deliver(&test_message("a", 2).shared(1));
        if has_sent_pubrec {
            client.pubrec(1);
        }
        assert_eq!(client.close(), "detached");
        let trace = client.reconnect();
        match has_sent_pubrec {
            true => assert_eq!(trace, "PUBREL #1"),
            false => assert_eq!(trace, "PUBLISH a q2 #1 dup"),
        }
        client.close();
        assert_eq!(client.wait_s(10), "ended");

        let mut client = client_with_quota_of_one(0);
        client.deliver(&test_message("a", 2).shared(1));
        if has_sent_pubrec {
            client.pubrec(1);
        }
        assert_eq!(client.close(), "ended");
    }
}

#[test]
fn acked_messages_are_not_redispatched() {
    let mut client = client_with_quota_of_one(0);
    client.deliver(&test_message("a", 1).shared(1));
    client.puback(1);
    client.deliver(&test_message("b", 2).shared(1));
    client.pubrec(2);
    client.pubcomp(2);
    assert_eq!(client.close(), "ended");
}

#[test]
fn non_shared_messages_are_not_redispatched() {
    let mut client = client_with_quota_of_one(0);
    client.deliver_all(&["a", "b", "c"], 1);
    assert_eq!(client.close(), "ended");
}

#[test]
fn qos0_is_not_redispatched() {
    let mut client = client_with_quota_of_one(10);
    // The connection accepts no output, so the message cannot be sent.
    client.set_outbox_capacity(0);
    client.deliver(&test_message("a", 0).shared(1));
    assert_eq!(client.close(), "detached");
}

#[test]
fn messages_queued_offline_are_redispatched_when_session_ends() {
    let mut client = client_with_quota_of_one(10);
    client.close();
    assert_eq!(client.deliver(&test_message("a", 2).shared(1)), "queued");
    assert_eq!(client.deliver(&test_message("b", 1)), "queued");
    assert_eq!(client.wait_s(10), "ended, redispatches a to group 1");
}

#[test]
fn discard_redispatches_inflight_qos1() {
    let mut client = client_with_quota_of_one(10);
    client.deliver(&test_message("a", 1).shared(1));
    client.close();
    let mut session = client.session.take().unwrap();
    // Ends the session before it expires, as a connection with Clean Start does.
    let output = session.discard(client.now);
    assert_eq!(
        super::recorder::describe_output(&output).as_deref(),
        Some("ended, redispatches a to group 1")
    );
}

#[test]
#[should_panic(expected = "the session is in use")]
fn discarding_connected_session_panics() {
    let mut client = client_with_quota_of_one(10);
    let now = client.now;
    drop(client.session.as_mut().unwrap().discard(now));
}
