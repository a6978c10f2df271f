//! Tests of which shared subscription messages a session hands back for redispatch to other group
//! members when its client disconnects or the session ends.

use super::harness::{Client, open_with_connect, test_message};

/// A connected client with a Receive Maximum of 1, so that further QoS 1 and 2 messages are queued
/// while one is in flight.
fn client_with_quota_of_one(session_expiry_s: u32) -> Client {
    open_with_connect(|connect| {
        connect.receive_maximum = 1.try_into().ok();
        connect.session_expiry_s = Some(session_expiry_s);
    })
}

#[test]
fn queued_messages_are_redispatched_on_close() {
    let mut client = client_with_quota_of_one(10);
    client.deliver_message(&test_message("sent", 1).shared(1));
    client.deliver_message(&test_message("a", 1).shared(1));
    client.deliver("mine", 1);
    client.deliver_message(&test_message("b", 2).shared(2));
    assert_eq!(
        client.close(),
        "detached, redispatches a to group 1, redispatches b to group 2"
    );
    assert_eq!(client.session().queued_messages(), 1);
    assert_eq!(client.reconnect(), "PUBLISH sent q1 #1 dup");
    assert_eq!(client.puback(1), "PUBLISH mine q1 #2");
}

#[test]
fn oversized_message_is_refused_instead_of_queued() {
    let mut client = open_with_connect(|connect| {
        connect.receive_maximum = 1.try_into().ok();
        connect.maximum_packet_size = 50.try_into().ok();
    });
    client.deliver("sent", 1);
    let large = test_message("a", 1).payload_len(100).shared(1);
    assert_eq!(client.deliver_message(&large), "dropped, TooLarge");
    let small = test_message("a", 1).shared(1);
    assert_eq!(client.deliver_message(&small), "queued");
}

#[test]
fn inflight_qos1_is_redispatched_when_session_ends() {
    let mut client = client_with_quota_of_one(10);
    client.deliver_message(&test_message("a", 1).shared(1));
    assert_eq!(client.close(), "detached");
    assert_eq!(client.wait_s(10), "ended, redispatches a to group 1");

    let mut client = client_with_quota_of_one(0);
    client.deliver_message(&test_message("a", 1).shared(1));
    client.deliver_message(&test_message("b", 1).shared(1));
    assert_eq!(
        client.close(),
        "ended, redispatches a to group 1, redispatches b to group 1"
    );
}

#[test]
fn inflight_qos2_is_never_redispatched() {
    for (has_sent_pubrec, resent) in [(false, "PUBLISH a q2 #1 dup"), (true, "PUBREL #1")] {
        let [mut lasting, mut transient] = [10, 0].map(client_with_quota_of_one);
        for client in [&mut lasting, &mut transient] {
            client.deliver_message(&test_message("a", 2).shared(1));
            if has_sent_pubrec {
                client.pubrec(1);
            }
        }
        assert_eq!(transient.close(), "ended");
        assert_eq!(lasting.close(), "detached");
        assert_eq!(lasting.reconnect(), resent);
        lasting.close();
        assert_eq!(lasting.wait_s(10), "ended");
    }
}

#[test]
fn acked_messages_are_not_redispatched() {
    let mut client = client_with_quota_of_one(0);
    client.deliver_message(&test_message("a", 1).shared(1));
    client.puback(1);
    client.deliver_message(&test_message("b", 2).shared(1));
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
    client.deliver_message(&test_message("a", 0).shared(1));
    assert_eq!(client.close(), "detached");
}

#[test]
fn messages_queued_offline_are_redispatched_when_session_ends() {
    let mut client = client_with_quota_of_one(10);
    client.close();
    assert_eq!(
        client.deliver_message(&test_message("a", 2).shared(1)),
        "queued"
    );
    assert_eq!(client.deliver("b", 1), "queued");
    assert_eq!(client.wait_s(10), "ended, redispatches a to group 1");
}

#[test]
fn discard_redispatches_inflight_qos1() {
    let mut client = client_with_quota_of_one(10);
    client.deliver_message(&test_message("a", 1).shared(1));
    client.close();
    assert_eq!(client.discard(), "ended, redispatches a to group 1");
}

#[test]
#[should_panic(expected = "the session is in use")]
fn discarding_connected_session_panics() {
    client_with_quota_of_one(10).discard();
}
