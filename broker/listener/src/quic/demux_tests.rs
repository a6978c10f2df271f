//! Tests of how `Demux` routes MQTT packets to the streams of a QUIC connection.
//!
//! Raw packets start with 0x40 PUBACK, 0x50 PUBREC, 0x62 PUBREL, 0x70 PUBCOMP, 0x90 SUBACK, 0xa2
//! UNSUBSCRIBE, 0xb0 UNSUBACK, 0xd0 PINGRESP or 0xe0 DISCONNECT.

use std::num::NonZeroU16;

use proptest::prelude::*;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::codec::frame::{Split, split};
use quorate_mqtt::packet::{
    FilterRequest, Publish, PublishProperties, Subscribe, SubscribeRequests, SubscriptionOptions,
};
use quorate_mqtt::packet_id::PacketId;

use super::*;

const CONTROL: StreamRef = StreamRef::Control;
// The two data streams that `two_streams` opens. Their keys need only be distinct.
const FIRST: StreamRef = StreamRef::Data(StreamKey(4));
const SECOND: StreamRef = StreamRef::Data(StreamKey(8));

fn to_packet_id(id: u16) -> PacketId {
    PacketId::new(id).unwrap()
}

fn encoded(packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(Version::V5, packet, &mut bytes);
    bytes
}

fn frame(bytes: &[u8]) -> Frame<'_> {
    match split(bytes, usize::MAX).unwrap() {
        Split::Complete { frame, len: length } if length == bytes.len() => frame,
        other => panic!("{other:?}"),
    }
}

fn publish_packet(topic: &str, id: Option<u16>, qos: QoS) -> Vec<u8> {
    encoded(&Packet::Publish(Publish {
        duplicate: false,
        qos,
        retain: false,
        topic,
        packet_id: id.map(to_packet_id),
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties::default(),
        payload: b"payload",
    }))
}

fn qos0(topic: &str) -> Vec<u8> {
    publish_packet(topic, None, QoS::AtMostOnce)
}

fn qos1(topic: &str, id: u16) -> Vec<u8> {
    publish_packet(topic, Some(id), QoS::AtLeastOnce)
}

fn qos2(topic: &str, id: u16) -> Vec<u8> {
    publish_packet(topic, Some(id), QoS::ExactlyOnce)
}

fn subscribe_packet(id: u16, filters: &[&str]) -> Vec<u8> {
    let mut requests = Vec::new();
    let filter_requests = filters.iter().map(|filter| FilterRequest {
        filter,
        options: SubscriptionOptions::from_qos(QoS::AtMostOnce),
    });
    SubscribeRequests::write(filter_requests, Version::V5, &mut requests);
    encoded(&Packet::Subscribe(Subscribe {
        packet_id: to_packet_id(id),
        subscription_id: None,
        user_properties: Default::default(),
        requests: SubscribeRequests::from_encoded(&requests),
    }))
}

/// Encodes an acknowledgement: a packet ID and an optional reason code.
fn ack_packet(first_byte: u8, id: u16, reason: Option<u8>) -> Vec<u8> {
    let mut body = id.to_be_bytes().to_vec();
    body.extend(reason);
    let mut packet = vec![first_byte, body.len() as u8];
    packet.extend(body);
    packet
}

fn two_streams() -> Demux {
    let mut demux = Demux::new(Version::V5, 1);
    demux.open(StreamKey(4));
    demux.open(StreamKey(8));
    demux
}

impl Demux {
    fn try_client_sends(
        &mut self,
        source: StreamRef,
        packet: &[u8],
    ) -> Result<(), StreamViolation> {
        let result = self.on_client_packet(source, frame(packet));
        self.validate();
        result
    }

    #[track_caller]
    fn client_sends(&mut self, source: StreamRef, packet: &[u8]) {
        self.try_client_sends(source, packet).unwrap();
    }

    /// Returns the stream on which the broker's packet would be sent.
    fn broker_sends(&mut self, packet: &[u8]) -> StreamRef {
        let target = self.route(frame(packet));
        self.validate();
        target
    }

    /// Checks that the per-stream counters and subscriptions agree with the routing tables.
    fn validate(&self) {
        self.subscriptions.validate();
        assert!(self.subscriptions.streams().all(|key| {
            let stream = self.streams.get(&key);
            stream.is_some_and(|stream| !stream.is_half_closed)
        }));
        for (key, stream) in &self.streams {
            let target = StreamRef::Data(*key);
            let requests = self.requests.values().filter(|from| **from == target);
            assert_eq!(requests.count(), stream.pending_requests);
            let deliveries = self.deliveries.values().filter(|to| *to == key);
            assert_eq!(deliveries.count(), stream.unacked_deliveries);
        }
    }
}

#[test]
fn responses_go_to_requesting_stream() {
    let mut demux = two_streams();
    demux.client_sends(FIRST, &qos1("a", 1));
    demux.client_sends(SECOND, &qos2("a", 2));
    demux.client_sends(CONTROL, &qos1("a", 3));
    demux.client_sends(FIRST, &subscribe_packet(4, &["x"]));
    demux.client_sends(SECOND, &[0xa2, 6, 0, 5, 0, 0, 1, b'x']);
    // Each packet from the broker, with the stream that it must go to.
    let cases = [
        (ack_packet(0x40, 3, None), CONTROL),
        (ack_packet(0x40, 1, None), FIRST),
        (ack_packet(0x50, 2, None), SECOND),
        (vec![0x90, 4, 0, 4, 0, 0], FIRST),
        (vec![0xb0, 4, 0, 5, 0, 0], SECOND),
        // Packets without a pending request go to the control stream.
        (ack_packet(0x40, 1, None), CONTROL),
        (ack_packet(0x40, 9, None), CONTROL),
        (vec![0xd0, 0], CONTROL),
        (vec![0xe0, 2, 0x8b, 0], CONTROL),
    ];
    for (packet, target) in cases {
        assert_eq!(demux.broker_sends(&packet), target, "{packet:?}");
    }
    // The QoS 2 flow is still open; PUBCOMP goes to the stream that sent PUBREL.
    demux.client_sends(SECOND, &ack_packet(0x62, 2, None));
    assert_eq!(demux.broker_sends(&ack_packet(0x70, 2, None)), SECOND);
    assert_eq!(demux.broker_sends(&ack_packet(0x70, 2, None)), CONTROL);
}

#[test]
fn failed_pubrec_releases_packet_id() {
    let mut demux = two_streams();
    demux.client_sends(FIRST, &qos2("a", 1));
    // Reason code 0x97 (Quota exceeded) is an error; 0x10 (No matching subscribers) is not.
    assert_eq!(demux.broker_sends(&ack_packet(0x50, 1, Some(0x97))), FIRST);
    demux.client_sends(SECOND, &qos2("a", 1));
    assert_eq!(demux.broker_sends(&ack_packet(0x50, 1, Some(0x10))), SECOND);
    let duplicate = qos2("a", 1);
    assert_eq!(
        demux.try_client_sends(FIRST, &duplicate),
        Err(StreamViolation::PacketIdInUse(1))
    );
}

#[test]
fn messages_go_to_subscribing_stream() {
    let mut demux = two_streams();
    demux.client_sends(FIRST, &subscribe_packet(1, &["a/#", "not#valid"]));
    demux.client_sends(SECOND, &subscribe_packet(2, &["b/+"]));
    // Subscribing to "a/#" again moves that filter from `FIRST` to the control stream.
    demux.client_sends(CONTROL, &subscribe_packet(3, &["c", "a/#"]));
    for (topic, target) in [("a/x", CONTROL), ("b/x", SECOND), ("c", CONTROL)] {
        assert_eq!(demux.broker_sends(&qos0(topic)), target);
    }
    // Packet ID 3 is still in use on the control stream.
    demux
        .try_client_sends(FIRST, &subscribe_packet(3, &["a/#"]))
        .unwrap_err();
    demux.client_sends(FIRST, &subscribe_packet(4, &["a/#"]));
    assert_eq!(demux.broker_sends(&qos2("a/x", 1)), FIRST);
    assert_eq!(demux.broker_sends(&ack_packet(0x62, 1, None)), FIRST);
    // The client may unsubscribe and acknowledge on any stream.
    demux.client_sends(SECOND, &[0xa2, 8, 0, 6, 0, 0, 3, b'a', b'/', b'#']);
    assert_eq!(demux.broker_sends(&qos0("a/x")), CONTROL);
    demux.client_sends(CONTROL, &ack_packet(0x70, 1, None));
    assert_eq!(demux.broker_sends(&ack_packet(0x62, 1, None)), CONTROL);
}

#[test]
fn data_streams_reject_control_packets_and_topic_aliases() {
    let mut demux = two_streams();
    for packet_type in 0..16_u8 {
        let packet = [packet_type << 4, 0];
        let result = demux.try_client_sends(FIRST, &packet);
        match packet_type {
            // PUBLISH and its acknowledgements, SUBSCRIBE and UNSUBSCRIBE.
            3..=8 | 10 => assert_eq!(result, Ok(())),
            packet_type => assert_eq!(result, Err(StreamViolation::ControlOnlyPacket(packet_type))),
        }
        assert_eq!(demux.try_client_sends(CONTROL, &packet), Ok(()));
    }
    let mut aliased = qos0("a");
    // Insert a Topic Alias property with the value 1.
    aliased.splice(5..6, [3, 0x23, 0, 1]);
    aliased[1] += 3;
    let Ok(Packet::Publish(publish)) = decode(Version::V5, frame(&aliased)) else {
        panic!("{aliased:?}");
    };
    assert_eq!(publish.topic_alias, NonZeroU16::new(1));
    assert_eq!(
        demux.try_client_sends(FIRST, &aliased),
        Err(StreamViolation::TopicAlias)
    );
    assert_eq!(demux.try_client_sends(CONTROL, &aliased), Ok(()));
}

#[test]
fn packet_id_cannot_be_in_use_on_two_streams() {
    let mut demux = two_streams();
    let publish = qos2("a", 7);
    demux.client_sends(FIRST, &publish);
    demux.client_sends(FIRST, &publish);
    for other_stream in [SECOND, CONTROL] {
        let in_use = Err(StreamViolation::PacketIdInUse(7));
        assert_eq!(demux.try_client_sends(other_stream, &publish), in_use);
        assert_eq!(
            demux.try_client_sends(other_stream, &subscribe_packet(7, &["a"])),
            in_use
        );
    }
    // Once its stream is closed, the packet may be resent on another.
    assert!(demux.close(StreamKey(4)));
    demux.client_sends(SECOND, &publish);
    assert_eq!(demux.broker_sends(&ack_packet(0x50, 7, None)), SECOND);
}

#[test]
fn half_closed_stream_still_gets_responses() {
    let mut demux = two_streams();
    demux.client_sends(FIRST, &qos1("a", 1));
    demux.client_sends(FIRST, &subscribe_packet(2, &["a"]));
    demux.half_close(StreamKey(4));
    assert!(!demux.is_done(StreamKey(4)));
    assert_eq!(demux.broker_sends(&qos0("a")), CONTROL);
    assert_eq!(demux.broker_sends(&ack_packet(0x40, 1, None)), FIRST);
    assert!(!demux.is_done(StreamKey(4)));
    assert_eq!(demux.broker_sends(&[0x90, 4, 0, 2, 0, 0]), FIRST);
    assert!(demux.is_done(StreamKey(4)));
    assert!(!demux.close(StreamKey(4)));
    assert!(!demux.is_done(StreamKey(8)));
}

#[test]
fn closing_stream_reports_unacked_messages() {
    let mut demux = two_streams();
    demux.client_sends(FIRST, &subscribe_packet(1, &["a"]));
    demux.broker_sends(&[0x90, 4, 0, 1, 0, 0]);
    assert_eq!(demux.broker_sends(&qos1("a", 1)), FIRST);
    assert!(demux.close(StreamKey(4)));
    demux.client_sends(CONTROL, &ack_packet(0x40, 1, None));
    assert_eq!(demux.broker_sends(&qos1("a", 1)), CONTROL);
    assert!(!demux.close(StreamKey(8)));
    assert!(!demux.close(StreamKey(8)));
}

/// One action of the property test. A `u64` selects an open data stream by its 1-based position. If
/// there is no such stream, `Client` uses the control stream and the other steps do nothing.
#[derive(Clone, Debug)]
enum Step {
    Client(u64, Vec<u8>),
    Broker(Vec<u8>),
    Open,
    HalfClose(u64),
    Close(u64),
}

fn any_packet() -> impl Strategy<Value = Vec<u8>> {
    let topic = prop_oneof!["[ab]", "[ab]/[ab]"];
    let filter = prop_oneof!["[ab]", "[ab]/\\+", "#", "\\$share/g/[ab]"];
    let id = 1_u16..5;
    prop_oneof![
        (topic, id.clone(), 0_u8..3).prop_map(|(topic, id, qos)| match qos {
            0 => qos0(&topic),
            1 => qos1(&topic, id),
            _ => qos2(&topic, id),
        }),
        (id.clone(), filter).prop_map(|(id, filter)| subscribe_packet(id, &[&filter])),
        (
            4_u8..8,
            id,
            proptest::option::of(prop_oneof![Just(0), Just(0x80_u8)])
        )
            .prop_map(|(packet_type, id, reason)| ack_packet(packet_type << 4, id, reason)),
        (any::<u8>(), proptest::collection::vec(any::<u8>(), 0..6)).prop_map(
            |(first_byte, body)| {
                let mut packet = vec![first_byte, body.len() as u8];
                packet.extend(body);
                packet
            }
        ),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0_u64..4, any_packet()).prop_map(|(source, packet)| Step::Client(source, packet)),
        4 => any_packet().prop_map(Step::Broker),
        1 => Just(Step::Open),
        1 => (1_u64..4).prop_map(Step::HalfClose),
        1 => (1_u64..4).prop_map(Step::Close),
    ]
}

proptest! {
    #[test]
    fn routing_state_stays_consistent(steps in proptest::collection::vec(any_step(), 0..80)) {
        let mut demux = Demux::new(Version::V5, 1);
        let mut open_streams: Vec<u64> = Vec::new();
        let mut next_key = 4;
        for step in steps {
            let stream_at = |position: u64| open_streams.get(position.wrapping_sub(1) as usize).copied();
            match step {
                Step::Client(position, packet) => {
                    let source = stream_at(position).map_or(CONTROL, |key| StreamRef::Data(StreamKey(key)));
                    let _ = demux.try_client_sends(source, &packet);
                }
                Step::Broker(packet) => {
                    if let StreamRef::Data(StreamKey(key)) = demux.broker_sends(&packet) {
                        prop_assert!(demux.streams.contains_key(&StreamKey(key)));
                    }
                }
                Step::Open => {
                    demux.open(StreamKey(next_key));
                    open_streams.push(next_key);
                    next_key += 4;
                }
                Step::HalfClose(position) | Step::Close(position) if stream_at(position).is_none() => {}
                Step::HalfClose(position) => {
                    let key = open_streams.remove(position as usize - 1);
                    demux.half_close(StreamKey(key));
                }
                Step::Close(position) => {
                    let key = open_streams.remove(position as usize - 1);
                    demux.close(StreamKey(key));
                    prop_assert!(demux.is_done(StreamKey(key)));
                }
            }
            demux.validate();
        }
    }
}
