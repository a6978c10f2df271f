//! Tests of persistent sessions, which read messages from the message log and checkpoint their
//! progress so that another node can resume them.

use quorate_model::ids::Offset;

use super::harness::{Client, ClientBuilder, test_message, v5};
use crate::packet_id::PacketId;
use crate::session::log_progress::MAX_RECEIVED;
use crate::session::{DeliverySource, Input, LogPosition};
use crate::time::MonotonicTime;

/// These tests use only shard 0, whose packet IDs repeat every 8,128 offsets.
pub(super) const SHARD_COUNT: u8 = 4;

pub(super) fn log_position(offset: u64) -> LogPosition {
    let offset = Offset::new(offset);
    LogPosition {
        shard: 0,
        offset,
        packet_id: PacketId::for_log_message(0, SHARD_COUNT, offset),
    }
}

pub(super) fn packet_id_for(offset: u64) -> u16 {
    log_position(offset).packet_id.get()
}

pub(super) fn persistent_client(builder: ClientBuilder) -> Client {
    let mut client = builder.open();
    client.session_mut().make_persistent(&[]);
    client
}

/// A persistent client with room for one message in flight.
pub(super) fn client_with_queue_limit(messages: usize) -> Client {
    persistent_client(v5().with_limits(|limits| {
        limits.max_inflight = 1.try_into().ok();
        limits.max_queue_messages = messages;
    }))
}

impl Client {
    pub(super) fn deliver_from_log(&mut self, offset: u64, qos: usize) -> String {
        self.deliver_with(offset, qos, MonotonicTime::NEVER, false)
    }

    pub(super) fn deliver_with(
        &mut self,
        offset: u64,
        qos: usize,
        expires: MonotonicTime,
        is_redelivery: bool,
    ) -> String {
        let mut message = test_message("t", qos).expires(expires);
        message.source = DeliverySource::SessionLog(log_position(offset));
        message.is_redelivery = is_redelivery;
        let outcome = self.deliver_message(&message);
        if !self.session_mut().needs_announcement() {
            return outcome;
        }
        // As the broker does, commit the checkpoint that announces the message.
        let (seq, _) = self.checkpoint(offset + 1);
        let sent = self.commit(seq);
        if sent.contains("PUBLISH") {
            sent
        } else {
            outcome
        }
    }

    pub(super) fn commit(&mut self, seq: u32) -> String {
        self.handle(Input::CheckpointCommitted(seq))
    }

    /// Takes a checkpoint with the log read up to `end_offset`. Returns its sequence number and the
    /// progress in it: the cursor, and the offsets of received QoS 2 messages.
    pub(super) fn checkpoint(&mut self, end_offset: u64) -> (u32, (u64, Vec<u64>)) {
        let (seq, cursors) = self.session_mut().checkpoint(&[Offset::new(end_offset)]);
        let received = cursors[0].received.iter().map(|offset| offset.get());
        (seq, (cursors[0].next.get(), received.collect()))
    }
}

#[test]
fn packet_id_is_derived_from_offset() {
    let mut client = persistent_client(v5());
    let first_id = packet_id_for(7);
    let second_id = packet_id_for(8);
    for (offset, id) in [(7, first_id), (8, second_id)] {
        let sent = client.deliver_from_log(offset, 1);
        assert_eq!(sent, format!("PUBLISH t q1 #{id}"));
    }
    // A message that is not from the log gets its packet ID from a separate, sequential range.
    assert_eq!(client.deliver("u", 1), "PUBLISH u q1 #1");
    // The cursor stops at the first unacknowledged message.
    client.puback(second_id);
    assert_eq!(client.checkpoint(9).1, (7, vec![]));
    client.puback(first_id);
    assert_eq!(client.checkpoint(9).1, (9, vec![]));
}

/// A node that resumes at the cursor resends offset 8. The checkpoint's `sent` offset tells it that
/// the message may have been sent before, so that it sets DUP.
#[test]
fn sent_offset_covers_messages_acked_out_of_order() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(7, 1);
    client.deliver_from_log(8, 1);
    client.puback(packet_id_for(8));
    let (_, cursors) = client.session_mut().checkpoint(&[Offset::new(9)]);
    assert_eq!(cursors[0].next, Offset::new(7));
    assert_eq!(cursors[0].sent, Offset::new(9));
}

/// After PUBREL, the client would take a resent PUBLISH for a new message. The PUBREC must
/// therefore be committed first, so that a node that resumes the session does not resend it.
#[test]
fn pubrel_waits_for_checkpoint_of_pubrec() {
    let mut client = persistent_client(v5());
    let id = packet_id_for(7);
    client.deliver_from_log(7, 2);
    let (early_seq, _) = client.checkpoint(8);
    assert_eq!(client.pubrec(id), "checkpoint needed");
    // A duplicate PUBREC has no effect.
    assert_eq!(client.pubrec(id), "");
    assert_eq!(client.commit(early_seq), "");
    let (seq, progress) = client.checkpoint(8);
    assert_eq!(progress, (7, vec![7]));
    assert_eq!(client.commit(seq), format!("PUBREL #{id}"));
    assert_eq!(client.pubcomp(id), "");
    assert_eq!(client.checkpoint(8).1, (8, vec![]));
}

#[test]
fn held_pubrels_extend_the_window_up_to_their_limit() {
    let mut client = persistent_client(v5().with_limits(|limits| {
        limits.max_inflight = 1.try_into().ok();
        limits.max_held_pubrels = 1;
    }));
    let [first, second, third] = [7, 8, 9].map(packet_id_for);
    for offset in 7..=9 {
        client.deliver_from_log(offset, 2);
    }
    assert!(
        client
            .pubrec(first)
            .contains(&format!("PUBLISH t q2 #{second}"))
    );
    assert_eq!(client.pubrec(second), "checkpoint needed");
    let (seq, _) = client.checkpoint(10);
    assert!(!client.commit(seq).contains("PUBLISH"));
    // Once its PUBREL is sent, a message counts towards `max_inflight` again.
    assert_eq!(client.pubcomp(first), "");
    assert_eq!(client.pubcomp(second), format!("PUBLISH t q2 #{third}"));
}

/// The PUBREC remains valid after the connection on which it arrived has closed.
#[test]
fn checkpoint_committed_after_reconnect_sends_pubrel() {
    let mut client = persistent_client(v5());
    let id = packet_id_for(7);
    client.deliver_from_log(7, 2);
    client.pubrec(id);
    let (seq, _) = client.checkpoint(8);
    assert_eq!(client.reconnect(), "");
    assert_eq!(client.commit(seq), format!("PUBREL #{id}"));
    assert_eq!(client.reconnect(), format!("PUBREL #{id}"));
}

#[test]
fn session_resumes_from_another_nodes_checkpoint() {
    let mut client = v5().open();
    let session = client.session_mut();
    // In the checkpoint, offsets 7 and 9 await PUBCOMP.
    session.make_persistent(&[log_position(7), log_position(9)]);
    session.validate();
    let first_id = packet_id_for(7);
    let second_id = packet_id_for(9);
    assert_eq!(
        client.set_outbox_capacity(100),
        format!("PUBREL #{first_id}; PUBREL #{second_id}")
    );
    assert_eq!(client.deliver_from_log(7, 2), "duplicate");
    client.pubcomp(second_id);
    // The message is still recognised as a duplicate after its packet ID has been freed.
    assert_eq!(client.deliver_from_log(9, 2), "duplicate");
    // Offset 9 stays listed as received while offset 7 holds the cursor back, so that it is not
    // resent.
    assert_eq!(client.checkpoint(10).1, (7, vec![7, 9]));
    client.pubcomp(first_id);
    assert_eq!(client.checkpoint(10).1, (10, vec![]));
}

/// A node that failed after sending the message would otherwise leave no record of its packet ID.
#[test]
fn qos_2_message_is_sent_only_after_a_committed_checkpoint_lists_it() {
    let mut client = persistent_client(v5());
    let same_id_offset = 7 + 8_128;
    for offset in [7, 8, same_id_offset] {
        let mut message = test_message("t", 2);
        message.source = DeliverySource::SessionLog(log_position(offset));
        assert_eq!(client.deliver_message(&message), "queued");
    }
    let session = client.session_mut();
    assert!(session.needs_announcement());
    let (seq, cursors) = session.checkpoint(&[Offset::new(same_id_offset + 1)]);
    assert_eq!(cursors[0].unconfirmed, [7, 8].map(Offset::new));
    assert!(!session.needs_announcement());
    assert!(!client.commit(seq - 1).contains("PUBLISH"));
    assert_eq!(client.commit(seq).matches("PUBLISH").count(), 2);
    assert!(!client.session_mut().needs_announcement());
}

#[test]
fn abandoned_message_is_released_before_its_packet_id_is_reused() {
    let mut client = persistent_client(v5());
    let id = packet_id_for(7);
    let same_id_offset = 7 + 8_128;
    client.session_mut().restore_unconfirmed(log_position(7));
    // The message may yet be read from the log.
    let (seq, cursor) = client.checkpoint(7);
    assert_eq!(cursor, (7, vec![]));
    assert!(!client.commit(seq).contains("PUBREL"));

    assert_eq!(client.deliver_from_log(same_id_offset, 2), "queued");
    let (seq, _) = client.checkpoint(same_id_offset + 1);
    assert_eq!(client.commit(seq), format!("PUBREL #{id}"));
    client.pubcomp(id);
    // One checkpoint frees the ID, and the next announces the message.
    let (seq, _) = client.checkpoint(same_id_offset + 1);
    assert_eq!(client.commit(seq), "");
    let (seq, _) = client.checkpoint(same_id_offset + 1);
    assert!(client.commit(seq).starts_with("PUBLISH"));
}

/// If the ID were reused earlier, a node resuming from the old checkpoint would send PUBREL for the
/// wrong message.
#[test]
fn packet_id_is_not_reused_until_checkpoint_frees_it() {
    let mut client = persistent_client(v5());
    let same_id_offset = 7 + 8_128;
    assert_eq!(packet_id_for(7), packet_id_for(same_id_offset));
    client.deliver_from_log(7, 2);
    client.pubrec(packet_id_for(7));
    let (seq, _) = client.checkpoint(8);
    client.commit(seq);
    client.pubcomp(packet_id_for(7));
    assert_eq!(client.deliver_from_log(same_id_offset, 2), "queued");
    let (seq, _) = client.checkpoint(same_id_offset + 1);
    assert_eq!(client.commit(seq), "");
    assert!(client.session_mut().needs_announcement());
    let (seq, _) = client.checkpoint(same_id_offset + 1);
    assert_eq!(
        client.commit(seq),
        format!("PUBLISH t q2 #{}", packet_id_for(same_id_offset))
    );
}

#[test]
fn full_queue_defers_messages_to_the_log() {
    let mut client = client_with_queue_limit(2);
    client.deliver_from_log(1, 1);
    let traces: Vec<_> = (2..5)
        .map(|offset| client.deliver_from_log(offset, 1))
        .collect();
    assert_eq!(traces, ["queued", "queued", "deferred"]);
    assert_eq!(client.checkpoint(4).1, (1, vec![]));
    let trace = client.puback(packet_id_for(1));
    assert_eq!(
        trace,
        format!("PUBLISH t q1 #{}; resume delivery", packet_id_for(2))
    );
    // On disconnecting, the session drops its queued message (offset 3), to be read from the log
    // again.
    assert_eq!(client.close(), "detached, defers from 3");
    assert_eq!(client.deliver_from_log(4, 1), "deferred");
    assert_eq!(client.checkpoint(3).1, (2, vec![]));
}

/// An unchanged checkpoint is not sent to the cluster, so committing the earlier one must suffice.
#[test]
fn earlier_commit_covers_unchanged_later_checkpoint() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(7, 2);
    client.pubrec(packet_id_for(7));
    let (seq, progress) = client.checkpoint(8);
    assert_eq!(client.checkpoint(8).1, progress);
    client.commit(seq);
    client.pubcomp(packet_id_for(7));
    let (seq, progress) = client.checkpoint(8);
    assert_eq!(client.checkpoint(8).1, progress);
    client.commit(seq);
    let same_id_offset = 7 + 8_128;
    let sent = format!("PUBLISH t q2 #{}", packet_id_for(same_id_offset));
    assert_eq!(client.deliver_from_log(same_id_offset, 2), sent);
}

#[test]
fn cursor_advances_past_message_that_expired_in_queue() {
    let mut client = client_with_queue_limit(1);
    client.deliver_from_log(1, 1);
    let expires = client.now.plus_millis(5_000);
    assert_eq!(client.deliver_with(2, 1, expires, false), "queued");
    assert_eq!(client.deliver_with(2, 1, expires, false), "duplicate");
    client.now = expires;
    assert_eq!(client.deliver_from_log(3, 1), "queued");
    client.puback(packet_id_for(1));
    assert_eq!(client.checkpoint(4).1, (3, vec![]));
}

/// The client may still hold the message's packet ID, and would treat the next message with that ID
/// as a duplicate.
#[test]
fn unconfirmed_qos2_message_does_not_expire() {
    let mut client = client_with_queue_limit(1);
    for position in [1, 3].map(log_position) {
        client.session_mut().restore_unconfirmed(position);
    }
    let expired = client.now;
    let sent = format!("PUBLISH t q2 #{} dup expiry 1", packet_id_for(1));
    assert_eq!(client.deliver_with(1, 2, expired, true), sent);
    assert_eq!(client.deliver_with(2, 1, expired, true), "dropped, Expired");
    assert_eq!(client.deliver_with(3, 2, expired, true), "queued");
    assert_eq!(client.deliver_from_log(4, 1), "deferred");
}

/// After a crash, every message of the backlog counts as possibly sent.
#[test]
fn qos2_message_that_no_checkpoint_lists_expires_after_a_failover() {
    let mut client = client_with_queue_limit(1);
    let expired = client.now;
    assert_eq!(client.deliver_with(1, 2, expired, true), "dropped, Expired");

    client.deliver_from_log(2, 1);
    let expires = client.now.plus_millis(5_000);
    assert_eq!(client.deliver_with(3, 2, expires, true), "queued");
    client.now = expires;
    assert_eq!(client.puback(packet_id_for(2)), "");
    assert_eq!(client.checkpoint(4).1, (4, vec![]));
}

#[test]
fn withheld_ack_does_not_grow_checkpoints_without_bound() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(0, 1);
    let waiting = MAX_RECEIVED as u64 + 1;
    for offset in 1..waiting {
        assert!(client.deliver_from_log(offset, 2).starts_with("PUBLISH"));
        client.pubrec(packet_id_for(offset));
        let (seq, _) = client.checkpoint(offset + 1);
        client.commit(seq);
        client.pubcomp(packet_id_for(offset));
    }
    assert_eq!(client.deliver_from_log(waiting, 2), "queued");
    assert!(client.session_mut().may_need_announcement());
    assert!(!client.session_mut().needs_announcement());

    client.puback(packet_id_for(0));
    assert!(client.session_mut().needs_announcement());
    let (seq, progress) = client.checkpoint(waiting + 1);
    assert_eq!(progress, (waiting, vec![]));
    assert!(client.commit(seq).starts_with("PUBLISH"));
}

/// The cluster stores the packet IDs of the client's own QoS 2 publishes, to detect a resend to
/// another node. `releases` asks it to forget one, and gives the reason code for the PUBCOMP.
#[test]
fn pubrel_asks_cluster_to_release_packet_id() {
    let mut client = persistent_client(v5());
    client.publish("a", 2, 5);
    client.accept_publish(5);
    assert_eq!(client.pubrel(5), "releases #5 (success)");
    // An unknown ID is released too, because its PUBLISH may have gone to another node.
    let unknown = client.pubrel(6);
    assert_eq!(unknown, "releases #6 (packet identifier not found)");
}

/// The cursor was behind both messages, and the client had acknowledged the first.
#[test]
fn finished_message_does_not_block_the_unconfirmed_one_that_has_its_packet_id() {
    let mut client = persistent_client(v5());
    let same_id_offset = 7 + 8_128;
    let unconfirmed = log_position(same_id_offset);
    client.session_mut().restore_unconfirmed(unconfirmed);
    client.deliver_from_log(7, 1);
    let resent = client.deliver_from_log(same_id_offset, 2);
    assert!(resent.starts_with("PUBLISH"), "{resent}");
}

/// With steady QoS 2 traffic, there is always a newer checkpoint in flight.
#[test]
fn commit_frees_a_packet_id_although_a_later_checkpoint_is_in_flight() {
    let mut client = v5().open();
    client
        .session_mut()
        .make_persistent(&[7, 8].map(log_position));
    client.set_outbox_capacity(100);
    client.pubcomp(packet_id_for(7));
    let (seq, _) = client.checkpoint(9);
    client.pubcomp(packet_id_for(8));
    client.checkpoint(9);
    client.commit(seq);
    assert!(client.deliver_from_log(7 + 8_128, 1).starts_with("PUBLISH"));
    assert_eq!(client.deliver_from_log(8 + 8_128, 1), "queued");
}

#[test]
fn new_replay_is_not_taken_for_a_duplicate_of_the_previous_one() {
    let [new, previous] = [0, 256].map(Offset::new).map(LogPosition::replayed);
    assert_eq!(new.packet_id, previous.packet_id);
    let mut client = v5().open();
    client.session_mut().make_persistent(&[previous]);
    client.set_outbox_capacity(100);
    client.pubcomp(previous.packet_id.get());
    client.session_mut().replay_cursor(previous.offset.next());

    let mut message = test_message("t", 1);
    message.source = DeliverySource::SessionLog(new);
    assert_eq!(client.deliver_message(&message), "queued");
    let (seq, _) = client.checkpoint(0);
    assert!(client.commit(seq).starts_with("PUBLISH"));
}

fn rolled_back_client() -> Client {
    let mut client = persistent_client(v5());
    client.session_mut().mark_rolled_back();
    client
}

/// A node that resumed an announced message could not tell whether its ID had been released.
#[test]
fn rolled_back_session_announces_a_message_only_after_releasing_its_packet_id() {
    let mut client = rolled_back_client();
    let [first, second, third] = [7, 8, 9].map(packet_id_for);
    let sent = client.deliver_from_log(7, 2);
    assert!(sent.contains(&format!("PUBREL #{first}")), "{sent}");
    assert_eq!(client.deliver_from_log(8, 2), "queued");
    assert_eq!(client.deliver_from_log(9, 2), "queued");
    let (seq, cursors) = client.session_mut().checkpoint(&[Offset::new(10)]);
    assert_eq!(cursors[0].unconfirmed, []);
    assert_eq!(client.commit(seq), "");

    client.pubcomp(first);
    assert!(client.session_mut().needs_announcement());
    let (seq, cursor) = client.checkpoint(10);
    assert_eq!(cursor, (7, vec![]));
    let sent = client.commit(seq);
    assert!(
        sent.starts_with(&format!("PUBLISH t q2 #{first}")),
        "{sent}"
    );
    assert_eq!(sent.matches("PUBREL").count(), 2);

    client.pubcomp(second);
    client.pubcomp(third);
    let (seq, _) = client.checkpoint(10);
    assert_eq!(client.commit(seq).matches("PUBLISH").count(), 2);
}

#[test]
fn rolled_back_session_releases_no_packet_id_that_is_in_use() {
    let mut client = rolled_back_client();
    client.session_mut().restore_unconfirmed(log_position(7));
    assert!(client.deliver_from_log(7, 2).starts_with("PUBLISH"));
    assert!(client.deliver_from_log(8, 1).starts_with("PUBLISH"));
    assert_eq!(client.deliver_from_log(7 + 8_128, 2), "queued");
}

#[test]
fn wait_for_a_short_queue_ends_although_other_messages_refill_it() {
    let mut client = persistent_client(v5());
    assert!(!client.session_mut().await_queue_within(4_096));
    client.set_outbox_capacity(0);
    let message = test_message("t", 0).payload_len(3_000);
    for _ in 0..4 {
        client.deliver_message(&message);
    }
    assert!(client.session_mut().await_queue_within(4_096));
    let mut send_one = || {
        client.deliver_message(&message);
        client.set_outbox_capacity(1).contains("resume delivery")
    };
    assert_eq!([send_one(), send_one(), send_one()], [false, false, true]);
}
