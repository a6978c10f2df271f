//! Tests of log messages whose packet IDs collide, and of PUBACKs from an earlier connection.

use quorate_model::session::id_range::IdRange;

use super::harness::{Client, v5};
use super::message_log::{packet_id_for, persistent_client};
use crate::time::MonotonicTime;

/// Three offsets with the same packet ID.
const FIRST: u64 = 7;
const SECOND: u64 = FIRST + 8_128;
const THIRD: u64 = SECOND + 8_128;

fn client_in_range(index: u8) -> Client {
    let mut client = persistent_client(v5());
    client.session_mut().set_id_range(IdRange::new(index));
    client
}

fn redeliver(client: &mut Client, offset: u64) -> String {
    client.deliver_with(offset, 1, MonotonicTime::NEVER, true)
}

#[test]
fn sparse_reader_is_sent_a_whole_batch() {
    let mut client = client_in_range(0);
    // These offsets have only 127 different packet IDs.
    for offset in (0..1_000).map(|number| number * 64) {
        assert!(client.deliver_from_log(offset, 1).starts_with("PUBLISH"));
    }
}

#[test]
fn session_without_an_id_range_waits_for_the_packet_id() {
    let mut client = persistent_client(v5());
    client.deliver_from_log(FIRST, 1);
    assert_eq!(client.deliver_from_log(SECOND, 1), "queued");
}

#[test]
fn substitute_is_kept_on_a_reconnect_to_the_same_node() {
    let mut client = client_in_range(0);
    let id = packet_id_for(FIRST);
    client.deliver_from_log(FIRST, 1);
    assert_eq!(client.deliver_from_log(SECOND, 1), "PUBLISH t q1 #1");
    client.close();
    client.session_mut().set_id_range(IdRange::new(1));
    let resent = format!("PUBLISH t q1 #{id} dup; PUBLISH t q1 #1 dup");
    assert_eq!(client.reconnect(), resent);
    client.puback(id);
    client.puback(1);
    // The retransmissions may be acknowledged too.
    assert_eq!(client.deliver_from_log(THIRD, 1), "PUBLISH t q1 #4096");
}

#[test]
fn stale_puback_for_a_substitute_acknowledges_nothing() {
    let mut previous = client_in_range(0);
    let id = packet_id_for(FIRST);
    previous.deliver_from_log(FIRST, 1);
    assert_eq!(previous.deliver_from_log(SECOND, 1), "PUBLISH t q1 #1");
    previous.puback(id);
    // The derived ID is not in flight, but the next owner will give it to the second message.
    assert_eq!(previous.deliver_from_log(THIRD, 1), "PUBLISH t q1 #2");
    assert_eq!(previous.checkpoint(THIRD + 1).1, (SECOND, vec![]));

    let mut next = client_in_range(1);
    assert_eq!(
        redeliver(&mut next, SECOND),
        format!("PUBLISH t q1 #{id} dup")
    );
    assert_eq!(redeliver(&mut next, THIRD), "PUBLISH t q1 #4096 dup");
    assert_eq!(next.deliver("u", 1), "PUBLISH u q1 #4097");
    next.puback(1);
    next.puback(2);
    assert_eq!(next.session().inflight_messages(), 3);
}

#[test]
fn second_puback_for_a_redelivery_acknowledges_nothing() {
    let mut client = client_in_range(1);
    let id = packet_id_for(FIRST);
    redeliver(&mut client, FIRST);
    client.puback(id);
    assert_eq!(client.deliver_from_log(SECOND, 1), "PUBLISH t q1 #4096");
    client.puback(id);
    assert_eq!(client.checkpoint(SECOND + 1).1, (SECOND, vec![]));
    client.puback(4096);
    assert_eq!(
        client.deliver_from_log(THIRD, 1),
        format!("PUBLISH t q1 #{id}")
    );
}

/// The next owner would otherwise skip the QoS 1 message as superseded.
#[test]
fn qos_2_message_waits_for_an_earlier_one_that_has_a_substitute() {
    let mut client = client_in_range(0);
    let id = packet_id_for(FIRST);
    client.deliver_from_log(FIRST, 1);
    client.deliver_from_log(SECOND, 1);
    client.puback(id);
    assert_eq!(client.deliver_from_log(THIRD, 2), "queued");
    assert!(!client.session_mut().needs_announcement());
    client.puback(1);
    let (seq, _) = client.checkpoint(THIRD + 1);
    assert_eq!(client.commit(seq), format!("PUBLISH t q2 #{id}"));
}
