//! Tests of withdrawing the messages that a client may no longer receive.

use super::harness::{Client, open_with_connect, test_message, v5};
use super::message_log::{
    SHARD_COUNT, client_with_queue_limit, log_position, packet_id_for, persistent_client,
};
use crate::session::Input;
use crate::time::MonotonicTime;

impl Client {
    /// Withdraws the messages on topic `t`. Returns their number, and how many are redispatched.
    fn withdraw(&mut self) -> (usize, usize) {
        let (count, redispatch) = self.session_mut().withdraw(|topic, _| topic == "t");
        self.session().validate();
        (count, redispatch.len())
    }

    /// Reconnects up to the point at which the broker reviews the session.
    fn resume_without_sending(&mut self) {
        self.close();
        self.attach();
    }
}

#[test]
fn queued_messages_are_withdrawn_and_the_rest_keep_their_order() {
    let mut client = v5().open();
    assert_eq!(client.withdraw(), (0, 0));
    client.set_outbox_capacity(0);
    for (topic, qos) in [("t", 0), ("a", 1), ("t", 1), ("t", 2), ("b", 2)] {
        client.deliver(topic, qos);
    }
    client.deliver_message(&test_message("t", 1).shared(1));
    assert_eq!(client.withdraw(), (4, 1));
    assert_eq!(client.unblock(), "PUBLISH a q1 #1; PUBLISH b q2 #2");
}

#[test]
fn messages_sent_on_this_connection_complete_normally() {
    let mut client = v5().open();
    client.deliver("t", 1);
    client.deliver("t", 2);
    assert_eq!(client.withdraw(), (0, 0));
    assert_eq!(client.pubrec(2), "PUBREL #2");
    assert_eq!(client.session().inflight_messages(), 2);
}

/// The client may hold the packet ID of the QoS 2 message, so it still needs the PUBREL.
#[test]
fn withdrawn_messages_are_not_retransmitted() {
    let mut client = v5().open();
    for (topic, qos) in [("t", 1), ("t", 2), ("a", 1)] {
        client.deliver(topic, qos);
    }
    client.resume_without_sending();
    assert_eq!(client.withdraw(), (2, 0));
    assert_eq!(client.unblock(), "PUBREL #2; PUBLISH a q1 #3 dup");
    client.pubcomp(2);
    client.puback(3);
    assert_eq!(client.session().inflight_messages(), 0);
}

#[test]
fn withdrawal_during_retransmission_spares_what_has_been_resent() {
    let mut client = open_with_connect(|connect| connect.receive_maximum = 3.try_into().ok());
    client.deliver_all(&["t", "t", "a"], 1);
    let resent = client.reconnect_with(|connect| connect.receive_maximum = 1.try_into().ok());
    assert_eq!(resent, "PUBLISH t q1 #1 dup");
    assert_eq!(client.withdraw(), (1, 0));
    assert_eq!(client.puback(1), "PUBLISH a q1 #3 dup");
}

#[test]
fn only_unacknowledged_qos_1_messages_return_to_their_group() {
    let mut client = v5().open();
    for qos in [1, 2] {
        client.deliver_message(&test_message("t", qos).shared(1));
    }
    client.resume_without_sending();
    assert_eq!(client.withdraw(), (2, 1));
}

#[test]
fn cursor_moves_past_withdrawn_log_messages() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(7, 1);
    client.deliver_from_log(8, 2);
    client.resume_without_sending();
    assert_eq!(client.withdraw(), (2, 0));
    let id = packet_id_for(8);
    assert_eq!(client.unblock(), format!("PUBREL #{id}"));
    assert_eq!(client.checkpoint(9).1, (8, vec![8]));
    client.pubcomp(id);
    assert_eq!(client.checkpoint(9).1, (9, vec![]));
}

#[test]
fn withdrawal_resumes_deferred_log_messages() {
    let mut client = client_with_queue_limit(1);
    client.deliver_from_log(7, 1);
    assert_eq!(client.deliver_from_log(8, 1), "queued");
    assert_eq!(client.deliver_from_log(9, 1), "deferred");
    assert_eq!(client.withdraw(), (1, 0));
    assert_eq!(client.handle(Input::Writable), "resume delivery");
}

#[test]
fn queued_qos_2_message_is_released_only_if_it_may_have_been_sent() {
    let mut client = persistent_client(v5());
    client.set_outbox_capacity(0);
    client.session_mut().restore_unconfirmed(log_position(7));
    client.deliver_with(7, 2, MonotonicTime::NEVER, true);
    client.deliver_with(8, 2, MonotonicTime::NEVER, false);
    assert_eq!(client.withdraw(), (2, 0));
    assert_eq!(client.unblock(), format!("PUBREL #{}", packet_id_for(7)));
}

#[test]
fn unsent_message_is_released_once() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(6, 2);
    client.session_mut().restore_unconfirmed(log_position(7));
    // Offset 6 is in flight, and the packet IDs repeat after 8,128 offsets.
    for offset in [6, 6 + 8_128, 7, 7] {
        client.session_mut().release_unsent(log_position(offset));
    }
    let id = packet_id_for(7);
    assert_eq!(client.unblock(), format!("PUBREL #{id}"));
    assert_eq!(client.deliver_from_log(7, 2), "duplicate");
    client.pubcomp(id);
    assert_eq!(client.session().inflight_messages(), 1);
}

#[test]
fn releases_of_a_long_backlog_are_bounded() {
    let mut client = persistent_client(v5());
    for offset in 0..2_000 {
        client
            .session_mut()
            .restore_unconfirmed(log_position(offset));
        client.session_mut().release_unsent(log_position(offset));
    }
    assert_eq!(client.session().inflight_messages(), 1_024);
}

#[test]
fn denied_message_does_not_take_the_packet_id_of_a_queued_one() {
    let mut client = persistent_client(v5());
    client.set_outbox_capacity(0);
    client.deliver_from_log(7, 1);
    client.session_mut().release_unsent(log_position(7 + 8_128));
    assert_eq!(
        client.unblock(),
        format!("PUBLISH t q1 #{}", packet_id_for(7))
    );
}

/// Has sent the PUBREL for an unconfirmed message at offset 7, which it has withheld twice.
fn releasing_withheld() -> Client {
    let mut client = persistent_client(v5());
    client.session_mut().restore_unconfirmed(log_position(7));
    for _ in 0..2 {
        client
            .session_mut()
            .withhold(log_position(7), 0..SHARD_COUNT);
    }
    assert_eq!(client.unblock(), format!("PUBREL #{}", packet_id_for(7)));
    client
}

#[test]
fn withheld_message_is_released_without_counting_as_received() {
    let mut client = releasing_withheld();
    assert_eq!(client.checkpoint(9).1, (7, vec![]));
    assert!(!client.session().has_log_message(log_position(7)));
    client.pubcomp(packet_id_for(7));
    let (seq, progress) = client.checkpoint(9);
    assert_eq!(progress, (9, vec![]));
    client.commit(seq);
    assert!(client.session().is_log_settled());
}

#[test]
fn withheld_message_that_is_read_again_follows_its_release() {
    let mut client = releasing_withheld();
    assert_eq!(client.deliver_from_log(7, 2), "queued");
    let id = packet_id_for(7);
    assert_eq!(client.pubcomp(id), format!("PUBLISH t q2 #{id} dup"));
}

#[test]
fn packet_id_of_a_withheld_message_is_listed_only_once_the_cursor_has_passed_it() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(6, 1);
    client
        .session_mut()
        .withhold(log_position(7), 0..SHARD_COUNT);
    assert!(client.deliver_from_log(8, 2).starts_with("PUBLISH"));
    assert_eq!(client.deliver_from_log(7 + 8_128, 2), "queued");
    client.checkpoint(8 + 8_128);
    assert!(!client.session().has_log_message(log_position(7)));
    client.puback(packet_id_for(6));
    let (seq, progress) = client.checkpoint(8 + 8_128);
    assert_eq!(progress, (8, vec![]));
    assert!(client.commit(seq).contains("PUBLISH"));
}
