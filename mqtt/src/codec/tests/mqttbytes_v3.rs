//! Differential test against the `mqttbytes` crate: for every MQTT 3.1.1 packet that it can
//! represent, both codecs must produce and accept the same bytes.
//!
//! `mqttbytes` calls MQTT 3.1.1 `v4`, after its protocol level, and a packet ID `pkid`.

use bytes::BytesMut;
use mqttbytes::{Protocol, QoS, v4};
use proptest::prelude::*;

use super::arbitrary::any_packet;
use super::{decode_one, encode_to_vec};
use crate::packet::{Connect, LastWill, Packet};
use crate::version::Version::V3_1_1;

pub(super) fn to_mqttbytes_qos(qos: quorate_model::retained::QoS) -> QoS {
    mqttbytes::qos(qos as u8).unwrap()
}

/// Converts a packet to its `mqttbytes` form. Returns `None` for what that crate cannot represent:
/// an empty or non-UTF-8 password, an empty user name, or AUTH.
fn to_mqttbytes(packet: &Packet<'_>) -> Option<v4::Packet> {
    let owned = str::to_owned;
    Some(match packet {
        Packet::Connect(connect) => v4::Packet::Connect(to_mqttbytes_connect(connect)?),
        Packet::ConnAck(connack) => v4::Packet::ConnAck(v4::ConnAck::new(
            match connack.reason.to_v3_return_code() {
                0 => v4::ConnectReturnCode::Success,
                1 => v4::ConnectReturnCode::RefusedProtocolVersion,
                2 => v4::ConnectReturnCode::BadClientId,
                3 => v4::ConnectReturnCode::ServiceUnavailable,
                4 => v4::ConnectReturnCode::BadUserNamePassword,
                _ => v4::ConnectReturnCode::NotAuthorized,
            },
            connack.session_present,
        )),
        Packet::Publish(publish) => v4::Packet::Publish(v4::Publish {
            dup: publish.duplicate,
            qos: to_mqttbytes_qos(publish.qos),
            retain: publish.retain,
            topic: owned(publish.topic),
            pkid: publish.packet_id.map_or(0, |id| id.get()),
            payload: publish.payload.to_vec().into(),
        }),
        Packet::PubAck(ack) => v4::Packet::PubAck(v4::PubAck::new(ack.packet_id.get())),
        Packet::PubRec(ack) => v4::Packet::PubRec(v4::PubRec::new(ack.packet_id.get())),
        Packet::PubRel(ack) => v4::Packet::PubRel(v4::PubRel::new(ack.packet_id.get())),
        Packet::PubComp(ack) => v4::Packet::PubComp(v4::PubComp::new(ack.packet_id.get())),
        Packet::Subscribe(subscribe) => {
            let filters = subscribe.requests.iter();
            let filters = filters.map(|request| {
                v4::SubscribeFilter::new(
                    owned(request.filter),
                    to_mqttbytes_qos(request.options.qos),
                )
            });
            let mut converted = v4::Subscribe::new_many(filters);
            converted.pkid = subscribe.packet_id.get();
            v4::Packet::Subscribe(converted)
        }
        Packet::SubAck(suback) => {
            let codes = suback.reasons.iter().map(|code| match code.byte() {
                0x80 => v4::SubscribeReasonCode::Failure,
                granted => v4::SubscribeReasonCode::Success(mqttbytes::qos(granted).unwrap()),
            });
            v4::Packet::SubAck(v4::SubAck::new(suback.packet_id.get(), codes.collect()))
        }
        Packet::Unsubscribe(unsubscribe) => v4::Packet::Unsubscribe(v4::Unsubscribe {
            pkid: unsubscribe.packet_id.get(),
            topics: unsubscribe.filters.iter().map(owned).collect(),
        }),
        Packet::UnsubAck(ack) => v4::Packet::UnsubAck(v4::UnsubAck::new(ack.packet_id.get())),
        Packet::PingReq => v4::Packet::PingReq,
        Packet::PingResp => v4::Packet::PingResp,
        Packet::Disconnect(_) => v4::Packet::Disconnect,
        Packet::Auth(_) => return None,
    })
}

fn to_mqttbytes_connect(connect: &Connect<'_>) -> Option<v4::Connect> {
    let password = String::from_utf8(connect.password.unwrap_or_default().to_vec()).ok()?;
    if connect.user_name == Some("") || (connect.password.is_some() && password.is_empty()) {
        return None;
    }
    let login = connect
        .user_name
        .map(|name| v4::Login::new(name.to_owned(), password));
    let will = |will: &LastWill<'_>| v4::LastWill {
        topic: will.topic.to_owned(),
        message: will.payload.to_vec().into(),
        qos: to_mqttbytes_qos(will.qos),
        retain: will.retain,
    };
    Some(v4::Connect {
        protocol: Protocol::V4,
        keep_alive: connect.keep_alive_s,
        client_id: connect.client_id.to_owned(),
        clean_session: connect.clean_start,
        last_will: connect.will.as_ref().map(will),
        login,
    })
}

fn encode_with_mqttbytes(packet: &v4::Packet) -> BytesMut {
    let mut out = BytesMut::new();
    let result = match packet {
        v4::Packet::Connect(packet) => packet.write(&mut out),
        v4::Packet::ConnAck(packet) => packet.write(&mut out),
        v4::Packet::Publish(packet) => packet.write(&mut out),
        v4::Packet::PubAck(packet) => packet.write(&mut out),
        v4::Packet::PubRec(packet) => packet.write(&mut out),
        v4::Packet::PubRel(packet) => packet.write(&mut out),
        v4::Packet::PubComp(packet) => packet.write(&mut out),
        v4::Packet::Subscribe(packet) => packet.write(&mut out),
        v4::Packet::SubAck(packet) => packet.write(&mut out),
        v4::Packet::Unsubscribe(packet) => packet.write(&mut out),
        v4::Packet::UnsubAck(packet) => packet.write(&mut out),
        v4::Packet::PingReq => v4::PingReq.write(&mut out),
        v4::Packet::PingResp => v4::PingResp.write(&mut out),
        v4::Packet::Disconnect => v4::Disconnect.write(&mut out),
    };
    result.unwrap();
    out
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(256, 2_000)))]

    #[test]
    fn encoding_matches_mqttbytes(packet in any_packet(V3_1_1)) {
        let Some(reference) = to_mqttbytes(&packet) else {
            return Ok(());
        };
        let our_bytes = encode_to_vec(V3_1_1, &packet);
        let reference_decoded = v4::read(&mut BytesMut::from(&our_bytes[..]), our_bytes.len());
        prop_assert_eq!(reference_decoded.as_ref(), Ok(&reference));
        let reference_bytes = encode_with_mqttbytes(&reference);
        let decoded = decode_one(V3_1_1, &reference_bytes);
        prop_assert_eq!(decoded.as_ref(), Ok(&packet));
        prop_assert_eq!(&reference_bytes[..], &our_bytes[..]);
    }
}
