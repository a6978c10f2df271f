//! Messages out of the message log.

use quorate_model::ids::Offset;

use super::harness::*;
use crate::message::{MessageMeta, MessageRef, SessionNumber};
use crate::moment::MonotonicTime;
use crate::packet_id::PacketId;
use crate::session::{Delivery, Input, LogPosition, Session};

const SHARDS: u8 = 4;

fn place(number: u64) -> LogPosition {
    let number = Offset::new(number);
    LogPosition {
        shard: 0,
        number,
        packet_id: PacketId::of_logged(0, SHARDS, number),
    }
}

fn id_of(number: u64) -> u16 {
    place(number).packet_id.get()
}

fn kept(setup: Setup) -> Client {
    let mut client = setup.open();
    client.session.as_mut().unwrap().keep(&[], &[]);
    client
}

impl Client {
    fn deliver_logged(&mut self, number: u64, qos: usize) -> String {
        self.deliver_as(number, qos, MonotonicTime::NEVER, false)
    }

    fn deliver_expiring(&mut self, number: u64, expires: MonotonicTime) -> String {
        self.deliver_as(number, 1, expires, false)
    }

    fn deliver_as(
        &mut self,
        number: u64,
        qos: usize,
        expires: MonotonicTime,
        is_repeated: bool,
    ) -> String {
        let traits = MessageMeta {
            qos: QOS[qos],
            retain: false,
            expires,
            publisher: None,
        };
        let passing = MessageRef::new(traits, "t", &[], b"");
        self.handle(Input::Delivery(Delivery {
            message: &passing,
            qos: QOS[qos],
            retain: false,
            subscription_ids: &[],
            group: None,
            loan: None,
            place: Some(place(number)),
            is_repeated,
        }))
    }

    /// What the cluster would be told, if the session has come to that message.
    fn note(&mut self, end: u64) -> (u32, (u64, Vec<u64>)) {
        let session = self.session.as_mut().unwrap();
        let (note, positions) = session.note(&[Offset::new(end)]);
        let received = positions[0].received.iter().map(|it| it.get());
        (note, (positions[0].next.get(), received.collect()))
    }
}

#[test]
fn its_number_gives_a_message_its_id() {
    let mut client = kept(v5());
    let (first, second) = (id_of(7), id_of(8));
    assert_eq!(
        client.deliver_logged(7, 1),
        format!("PUBLISH t q1 #{first}")
    );
    assert_eq!(
        client.deliver_logged(8, 1),
        format!("PUBLISH t q1 #{second}")
    );
    assert_eq!(client.deliver(&parcel("u", 1)), "PUBLISH u q1 #1");
    // Everything before the first that is not acknowledged is done with.
    client.puback(second);
    assert_eq!(client.note(9).1, (7, vec![]));
    client.puback(first);
    assert_eq!(client.note(9).1, (9, vec![]));
}

/// Another node would send it again, and has to say so.
#[test]
fn what_was_acknowledged_after_an_open_message_was_sent() {
    let mut client = kept(v5());
    client.deliver_logged(7, 1);
    client.deliver_logged(8, 1);
    client.puback(id_of(8));
    let session = client.session.as_mut().unwrap();
    let (_, positions) = session.note(&[Offset::new(9)]);
    assert_eq!(positions[0].next, Offset::new(7));
    assert_eq!(positions[0].sent, Offset::new(9));
}

#[test]
fn receipt_is_noted_before_a_message_is_released() {
    let mut client = kept(v5());
    let id = id_of(7);
    client.deliver_logged(7, 2);
    let (early, _) = client.note(8);
    assert_eq!(client.pubrec(id), "received");
    // A second word of it changes nothing.
    assert_eq!(client.pubrec(id), "");
    assert_eq!(client.handle(Input::Noted(early)), "");
    let (note, told) = client.note(8);
    assert_eq!(told, (7, vec![7]));
    assert_eq!(client.handle(Input::Noted(note)), format!("PUBREL #{id}"));
    assert_eq!(client.pubcomp(id), "");
    assert_eq!(client.note(8).1, (8, vec![]));
}

/// The client has given its word over a connection that is gone.
#[test]
fn what_was_noted_without_a_connection_is_released_over_the_next() {
    let mut client = kept(v5());
    let id = id_of(7);
    client.deliver_logged(7, 2);
    client.pubrec(id);
    let (note, _) = client.note(8);
    client.close();
    assert_eq!(client.reconnect(), "");
    assert_eq!(client.handle(Input::Noted(note)), format!("PUBREL #{id}"));
    client.close();
    assert_eq!(client.reconnect(), format!("PUBREL #{id}"));
}

#[test]
fn another_node_goes_on_where_one_has_stopped() {
    let mut session = Session::open(
        v5().opening(),
        SessionNumber(9),
        MonotonicTime::from_millis(1),
    );
    session.keep(&[place(7), place(9)], &[id(3)]);
    session.validate();
    let mut client = v5().open();
    client.session = Some(session);
    let (seven, nine) = (id_of(7), id_of(9));
    assert_eq!(client.room(100), format!("PUBREL #{seven}; PUBREL #{nine}"));
    assert_eq!(client.deliver_logged(7, 2), "known");
    client.pubcomp(nine);
    // Now that its id is free, it is still no new one.
    assert_eq!(client.deliver_logged(9, 2), "known");
    // What it has published there is with its receivers, and is not handed out again.
    assert_eq!(client.publish("a", 2, 3), "arrives again a q2 #3");
    // The later one is not to be sent again as long as the first is open.
    assert_eq!(client.note(10).1, (7, vec![7, 9]));
    client.pubcomp(seven);
    assert_eq!(client.note(10).1, (10, vec![]));
}

/// Another node would release the wrong one.
#[test]
fn an_id_waits_until_the_cluster_knows_that_it_is_free() {
    let mut client = kept(v5());
    let far = 7 + 8_192;
    assert_eq!(id_of(7), id_of(far));
    client.deliver_logged(7, 2);
    client.pubrec(id_of(7));
    let (note, _) = client.note(8);
    client.handle(Input::Noted(note));
    client.pubcomp(id_of(7));
    assert_eq!(client.deliver_logged(far, 2), "queued");
    let (note, _) = client.note(far + 1);
    assert_eq!(
        client.handle(Input::Noted(note)),
        format!("PUBLISH t q2 #{}", id_of(far))
    );
}

#[test]
fn what_has_no_room_stays_in_the_log() {
    let setup = v5().limits(|limits| {
        limits.max_inflight = 1.try_into().unwrap();
        limits.max_queue_messages = 2;
    });
    let mut client = kept(setup);
    client.deliver_logged(1, 1);
    let later: Vec<_> = (2..5)
        .map(|number| client.deliver_logged(number, 1))
        .collect();
    assert_eq!(later, ["queued", "queued", "deferred"]);
    assert_eq!(client.note(4).1, (1, vec![]));
    let next = client.puback(id_of(1));
    assert_eq!(next, format!("PUBLISH t q1 #{}; takes more", id_of(2)));
    assert_eq!(client.close(), "detached, defers from 3");
    assert_eq!(client.deliver_logged(4, 1), "deferred");
    assert_eq!(client.note(3).1, (2, vec![]));
}

/// The cluster is asked only when there is news for it.
#[test]
fn what_has_not_changed_since_a_note_is_known_by_it() {
    let mut client = kept(v5());
    client.deliver_logged(7, 2);
    client.pubrec(id_of(7));
    let (note, told) = client.note(8);
    assert_eq!(client.note(8).1, told);
    client.handle(Input::Noted(note));
    client.pubcomp(id_of(7));
    let (note, told) = client.note(8);
    assert_eq!(client.note(8).1, told);
    client.handle(Input::Noted(note));
    let far = 7 + 8_192;
    let sent = format!("PUBLISH t q2 #{}", id_of(far));
    assert_eq!(client.deliver_logged(far, 2), sent);
}

#[test]
fn what_expires_in_the_queue_is_done_with() {
    let setup = v5().limits(|limits| {
        limits.max_inflight = 1.try_into().unwrap();
        limits.max_queue_messages = 1;
    });
    let mut client = kept(setup);
    client.deliver_logged(1, 1);
    let expires = client.now.plus_millis(5_000);
    assert_eq!(client.deliver_expiring(2, expires), "queued");
    assert_eq!(client.deliver_expiring(2, expires), "known");
    client.now = expires;
    assert_eq!(client.deliver_logged(3, 1), "queued");
    client.puback(id_of(1));
    assert_eq!(client.note(4).1, (3, vec![]));
}

/// The client may have its id, and would take the next message under that for this one.
#[test]
fn what_another_node_may_have_sent_with_qos_2_does_not_expire() {
    let setup = v5().limits(|limits| {
        limits.max_inflight = 1.try_into().unwrap();
        limits.max_queue_messages = 1;
    });
    let mut client = kept(setup);
    let expired = client.now;
    let sent = format!("PUBLISH t q2 #{} dup expiry 1", id_of(1));
    assert_eq!(client.deliver_as(1, 2, expired, true), sent);
    assert_eq!(client.deliver_as(2, 1, expired, true), "dropped, Expired");
    assert_eq!(client.deliver_as(3, 2, expired, true), "queued");
    assert_eq!(client.deliver_logged(4, 1), "deferred");
}

#[test]
fn a_published_message_is_complete_when_its_id_is_free() {
    let mut client = kept(v5());
    client.publish("a", 2, 5);
    client.accept(5);
    assert_eq!(client.pubrel(5), "releases #5 (success)");
    // By way of another node.
    let unknown = client.pubrel(6);
    assert_eq!(unknown, "releases #6 (packet identifier not found)");
}
