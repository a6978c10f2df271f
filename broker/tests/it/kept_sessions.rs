//! Sessions that the cluster keeps: what it is told of them.

use quorate_model::ids::NodeId;
use quorate_model::message_log::FullDisk;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{Client, TestBroker, message};

fn lasting(client: &str) -> Connect<'_> {
    let mut connect = Connect::new(Version::V5, client);
    connect.clean_start = false;
    connect.session_expiry_s = Some(60);
    connect
}

/// Its node has told the cluster under a claim that was void by then, and has to tell it again.
#[test]
fn what_a_client_has_is_known_though_it_came_again_and_gave_up() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("t", QoS::AtLeastOnce);
    let mut writer = broker.client(Version::V5, "writer");
    writer.publish(&message("t", QoS::AtLeastOnce, b"one"));
    reader.take_message("t", b"one");
    broker.plane.hold_back();
    let mut again = broker.socket(Version::V5);
    again.send(&Packet::Connect(lasting("reader")));
    broker.plane.wait_for_undecided(1);
    drop(again);
    broker.plane.decide_all();
    assert_eq!(broker.plane.session_when_left("reader").behind, 0);
    drop(reader);
}

/// Its client would have it again at the next node, although it was told that it has not.
#[test]
fn a_subscription_is_over_when_the_cluster_has_forgotten_it() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("t", QoS::AtLeastOnce);
    broker.plane.hold_back();
    reader.ask_to_unsubscribe(&["t", "u"]);
    for _ in 0..2 {
        broker.plane.wait_for_undecided(1);
        reader.expect_silence();
        broker.plane.lose_one();
    }
    broker.plane.decide_all();
    let codes = [ReasonCode::Success, ReasonCode::NoSubscriptionExisted];
    assert_eq!(reader.take_unsuback(), codes);
    reader.leave();
    assert_eq!(broker.plane.session_when_left("reader").subscriptions, 0);
}

/// Many libraries ask for an earlier session when they connect again, and want none to last.
#[test]
fn a_session_that_ends_with_its_connection_is_not_kept() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut connect = lasting("reader");
    connect.session_expiry_s = None;
    let mut reader = broker.connect(&connect);
    reader.subscribe_to("t", QoS::AtLeastOnce);
    let mut writer = broker.client(Version::V5, "writer");
    writer.publish(&message("t", QoS::AtLeastOnce, b"one"));
    reader.take_message("t", b"one");
    assert_eq!(broker.plane.kept(), (0, 0));
    reader.leave();
    // One that has lasted until now is gone on with, and ends.
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("t", QoS::AtLeastOnce);
    reader.leave();
    writer.publish(&message("t", QoS::AtLeastOnce, b"two"));
    let mut reader = broker.connect(&connect);
    reader.take_message("t", b"two");
    reader.leave();
    let mut reader = broker.connect(&lasting("reader"));
    writer.publish(&message("t", QoS::AtLeastOnce, b"three"));
    reader.expect_silence();
    assert_eq!(broker.plane.kept(), (1, 1));
}

fn member(broker: &TestBroker, id: &str) -> Client {
    let mut member = broker.connect(&lasting(id));
    member.subscribe_to("$share/g/t", QoS::AtLeastOnce);
    member
}

#[test]
fn what_a_member_leaves_behind_goes_to_the_others() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut first = member(&broker, "first");
    let mut writer = broker.client(Version::V5, "writer");
    for payload in [b"one", b"two"] {
        writer.publish(&message("t", QoS::AtLeastOnce, payload));
    }
    first.take_message("t", b"one");
    first.expect_message("t", b"two");
    let mut second = member(&broker, "second");
    first.vanish();
    second.take_message("t", b"two");
    second.vanish();
    // Nobody is there, and who comes first has it.
    writer.publish(&message("t", QoS::AtLeastOnce, b"three"));
    let mut first = broker.connect(&lasting("first"));
    first.take_message("t", b"three");
    first.expect_silence();
}

fn answer_to(writer: &mut Client, topic: &str, qos: QoS) -> ReasonCode {
    writer.send(&Packet::Publish(message(topic, qos, b"x")));
    match writer.receive().packet() {
        Packet::PubAck(ack) | Packet::PubRec(ack) => ack.reason,
        other => panic!("{other:?} instead of an acknowledgement"),
    }
}

/// Somebody may want it, here or elsewhere.
#[test]
fn nothing_is_acknowledged_by_a_node_that_does_not_know_who_wants_it() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("t", QoS::AtLeastOnce);
    reader.leave();
    let mut writer = broker.client(Version::V5, "writer");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        writer.publish(&message("t", qos, b"x"));
        broker.plane.blank(true);
        writer.send(&Packet::Publish(message("t", qos, b"x")));
        // Whoever is told that it was refused may send it anew.
        writer.expect_end(ReasonCode::ServerBusy);
        broker.plane.blank(false);
        writer = broker.client(Version::V5, "writer");
    }
}

#[test]
fn publishers_are_refused_while_a_disk_is_nearly_full() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("kept", QoS::AtLeastOnce);
    let mut writer = broker.client(Version::V5, "writer");
    let mut publish = |topic, qos| answer_to(&mut writer, topic, qos);
    let disk = FullDisk::of(NodeId::new(1));
    broker.plane.decide(disk.begins());
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        assert_eq!(publish("kept", qos), ReasonCode::QuotaExceeded);
    }
    // What nobody has to keep goes its way.
    assert!(!publish("other", QoS::AtLeastOnce).is_error());
    // What comes again may be there already: whoever is refused sends it as a new one.
    let mut traveller = broker.connect(&lasting("traveller"));
    let mut again = message("kept", QoS::ExactlyOnce, b"again");
    again.duplicate = true;
    traveller.send(&Packet::Publish(again));
    traveller.expect_end(ReasonCode::ServerBusy);
    broker.plane.decide(disk.over());
    assert_eq!(publish("kept", QoS::AtLeastOnce), ReasonCode::Success);
    reader.take_message("kept", b"x");
    reader.expect_silence();
}

/// Some of its messages may wait from the time before.
#[test]
fn who_wants_less_from_now_on_loses_nothing() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut reader = broker.connect(&lasting("reader"));
    reader.subscribe_to("t", QoS::AtLeastOnce);
    reader.subscribe_to("t", QoS::AtMostOnce);
    let mut writer = broker.client(Version::V5, "writer");
    writer.publish(&message("t", QoS::AtLeastOnce, b"one"));
    let received = reader.expect_message("t", b"one");
    assert_eq!(received.publish().qos, QoS::AtMostOnce);
    reader.leave();
    writer.publish(&message("t", QoS::AtLeastOnce, b"two"));
    let mut reader = broker.connect(&lasting("reader"));
    reader.expect_message("t", b"two");
    reader.expect_silence();
}

/// Its client sends it again, by way of this node. The one before may have had it logged, and nobody
/// wants it any more: the log would take the next one with that id for the same.
#[test]
fn what_may_have_been_logged_elsewhere_is_released() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut writer = broker.connect(&lasting("writer"));
    for (duplicate, released) in [(false, 0), (true, 1)] {
        let mut publish = message("t", QoS::ExactlyOnce, b"x");
        publish.duplicate = duplicate;
        writer.publish(&publish);
        assert_eq!(broker.plane.released(), released);
    }
}

/// The one before may not have come to say so. Its client would take the message for refused.
#[test]
fn what_another_node_may_have_released_is_no_error() {
    let broker = TestBroker::start();
    broker.plane.keep_messages();
    let mut writer = broker.connect(&lasting("writer"));
    let id = PacketId::new(9).unwrap();
    writer.send(&Packet::PubRel(Acknowledgement::new(
        id,
        ReasonCode::Success,
    )));
    let received = writer.receive();
    let Packet::PubComp(answer) = received.packet() else {
        panic!("{received:?} instead of a PUBCOMP");
    };
    assert_eq!((answer.packet_id, answer.reason), (id, ReasonCode::Success));
    // The next one with that id is another message.
    assert_eq!(broker.plane.released(), 1);
}

#[test]
fn messages_of_qos_0_are_kept_if_that_is_wanted() {
    for keeps_qos_0 in [false, true] {
        let broker = TestBroker::configured(|config| config.keeps_qos_0 = keeps_qos_0);
        broker.plane.keep_messages();
        let mut reader = broker.connect(&lasting("reader"));
        reader.subscribe_to("t", QoS::AtLeastOnce);
        let mut writer = broker.client(Version::V5, "writer");
        writer.publish_and_settle(&message("t", QoS::AtMostOnce, b"one"));
        let received = reader.expect_message("t", b"one");
        assert_eq!(received.publish().qos, QoS::AtMostOnce);
        reader.leave();
        writer.publish_and_settle(&message("t", QoS::AtMostOnce, b"two"));
        writer.publish(&message("t", QoS::AtLeastOnce, b"three"));
        let mut reader = broker.connect(&lasting("reader"));
        if keeps_qos_0 {
            reader.expect_message("t", b"two");
        }
        reader.take_message("t", b"three");
        reader.leave();
        assert_eq!(broker.plane.session_when_left("reader").behind, 0);
    }
}
