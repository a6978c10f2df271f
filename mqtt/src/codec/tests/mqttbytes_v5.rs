//! Differential test against the `mqttbytes` crate: for the MQTT 5 packets that it handles
//! correctly, each codec must decode the other's output to the same packet. The bytes may differ,
//! because the codecs order properties differently.

use bytes::BytesMut;
use mqttbytes::v5;
use proptest::prelude::*;

use super::arbitrary::any_packet;
use super::mqttbytes_v3::to_mqttbytes_qos;
use super::{decode_one, encode_to_vec};
use crate::codec::UserProperties;
use crate::packet::{
    Acknowledgement, Diagnostics, Disconnect, Packet, Publish, RetainHandling, SubAck, Subscribe,
    UnsubAck,
};
use crate::version::Version::V5;

fn owned(text: Option<&str>) -> Option<String> {
    text.map(str::to_owned)
}

fn owned_pairs(properties: UserProperties<'_>) -> Vec<(String, String)> {
    let pairs = properties.iter();
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Converts a packet to its `mqttbytes` form. Returns `None` for packets that are not compared,
/// including those that `mqttbytes` cannot represent or decode.
fn to_mqttbytes(packet: &Packet<'_>) -> Option<v5::Packet> {
    Some(match packet {
        Packet::Publish(publish) => v5::Packet::Publish(convert_publish(publish)?),
        Packet::PubAck(ack) => v5::Packet::PubAck(convert_puback(ack)?),
        Packet::Subscribe(subscribe) => v5::Packet::Subscribe(convert_subscribe(subscribe)),
        Packet::SubAck(suback) => v5::Packet::SubAck(convert_suback(suback)?),
        Packet::UnsubAck(unsuback) => v5::Packet::UnsubAck(convert_unsuback(unsuback)?),
        Packet::Disconnect(disconnect) => v5::Packet::Disconnect(convert_disconnect(disconnect)?),
        Packet::PingReq => v5::Packet::PingReq,
        Packet::PingResp => v5::Packet::PingResp,
        _ => return None,
    })
}

/// Returns `None` if there are several subscription identifiers, because `mqttbytes` then miscounts
/// the property length.
fn convert_publish(publish: &Publish<'_>) -> Option<v5::Publish> {
    let ids = publish.subscription_ids.iter().map(|id| id.get() as usize);
    let properties = v5::PublishProperties {
        payload_format_indicator: publish.properties.payload_is_utf8.map(u8::from),
        message_expiry_interval: publish.properties.expiry_s,
        topic_alias: publish.topic_alias.map(|alias| alias.get()),
        response_topic: owned(publish.properties.response_topic),
        correlation_data: publish
            .properties
            .correlation_data
            .map(|data| data.to_vec().into()),
        user_properties: owned_pairs(publish.properties.user_properties),
        subscription_identifiers: ids.collect(),
        content_type: owned(publish.properties.content_type),
    };
    let has_properties = publish.topic_alias.is_some()
        || !publish.subscription_ids.is_empty()
        || !publish.properties.is_empty();
    (properties.subscription_identifiers.len() < 2).then(|| v5::Publish {
        dup: publish.duplicate,
        qos: to_mqttbytes_qos(publish.qos),
        retain: publish.retain,
        topic: publish.topic.to_owned(),
        pkid: publish.packet_id.map_or(0, |id| id.get()),
        properties: has_properties.then_some(properties),
        payload: publish.payload.to_vec().into(),
    })
}

fn has_diagnostics(diagnostics: &Diagnostics<'_>) -> bool {
    *diagnostics != Diagnostics::default()
}

fn convert_puback(ack: &Acknowledgement<'_>) -> Option<v5::PubAck> {
    Some(v5::PubAck {
        pkid: ack.packet_id.get(),
        reason: match ack.reason.byte() {
            0 => v5::PubAckReason::Success,
            0x10 => v5::PubAckReason::NoMatchingSubscribers,
            0x80 => v5::PubAckReason::UnspecifiedError,
            0x91 => v5::PubAckReason::PacketIdentifierInUse,
            0x97 => v5::PubAckReason::QuotaExceeded,
            _ => return None,
        },
        properties: has_diagnostics(&ack.diagnostics).then(|| v5::PubAckProperties {
            reason_string: owned(ack.diagnostics.reason_string),
            user_properties: owned_pairs(ack.diagnostics.user_properties),
        }),
    })
}

fn convert_subscribe(subscribe: &Subscribe<'_>) -> v5::Subscribe {
    let filters = subscribe
        .requests
        .iter()
        .map(|request| v5::SubscribeFilter {
            path: request.filter.to_owned(),
            qos: to_mqttbytes_qos(request.options.qos),
            nolocal: request.options.no_local,
            preserve_retain: request.options.retain_as_published,
            retain_forward_rule: match request.options.retain_handling {
                RetainHandling::Always => v5::RetainForwardRule::OnEverySubscribe,
                RetainHandling::IfNew => v5::RetainForwardRule::OnNewSubscribe,
                RetainHandling::Never => v5::RetainForwardRule::Never,
            },
        });
    let has_properties =
        subscribe.subscription_id.is_some() || !subscribe.user_properties.is_empty();
    v5::Subscribe {
        pkid: subscribe.packet_id.get(),
        filters: filters.collect(),
        properties: has_properties.then(|| v5::SubscribeProperties {
            id: subscribe.subscription_id.map(|id| id.get() as usize),
            user_properties: owned_pairs(subscribe.user_properties),
        }),
    }
}

fn convert_suback(suback: &SubAck<'_>) -> Option<v5::SubAck> {
    let codes = suback
        .reasons
        .iter()
        .map(|code| code.byte().try_into().ok());
    Some(v5::SubAck {
        pkid: suback.packet_id.get(),
        return_codes: codes.collect::<Option<_>>()?,
        properties: has_diagnostics(&suback.diagnostics).then(|| v5::SubAckProperties {
            reason_string: owned(suback.diagnostics.reason_string),
            user_properties: owned_pairs(suback.diagnostics.user_properties),
        }),
    })
}

fn convert_unsuback(unsuback: &UnsubAck<'_>) -> Option<v5::UnsubAck> {
    let codes = unsuback.reasons.iter().map(|code| match code.byte() {
        0 => Some(v5::UnsubAckReason::Success),
        0x11 => Some(v5::UnsubAckReason::NoSubscriptionExisted),
        0x80 => Some(v5::UnsubAckReason::UnspecifiedError),
        0x91 => Some(v5::UnsubAckReason::PacketIdentifierInUse),
        _ => None,
    });
    Some(v5::UnsubAck {
        pkid: unsuback.packet_id.get(),
        reasons: codes.collect::<Option<_>>()?,
        properties: has_diagnostics(&unsuback.diagnostics).then(|| v5::UnsubAckProperties {
            reason_string: owned(unsuback.diagnostics.reason_string),
            user_properties: owned_pairs(unsuback.diagnostics.user_properties),
        }),
    })
}

/// Returns `None` if there are no properties, because `mqttbytes` cannot decode such a DISCONNECT.
fn convert_disconnect(disconnect: &Disconnect<'_>) -> Option<v5::Disconnect> {
    let properties = v5::DisconnectProperties {
        session_expiry_interval: disconnect.session_expiry_s,
        reason_string: owned(disconnect.diagnostics.reason_string),
        user_properties: owned_pairs(disconnect.diagnostics.user_properties),
        server_reference: owned(disconnect.server_reference),
    };
    let has_properties = properties != v5::DisconnectProperties::new();
    has_properties.then_some(v5::Disconnect {
        reason_code: disconnect.reason.byte().try_into().ok()?,
        properties: Some(properties),
    })
}

fn encode_with_mqttbytes(packet: &v5::Packet) -> BytesMut {
    let mut out = BytesMut::new();
    let result = match packet {
        v5::Packet::Publish(packet) => packet.write(&mut out),
        v5::Packet::PubAck(packet) => packet.write(&mut out),
        v5::Packet::Subscribe(packet) => packet.write(&mut out),
        v5::Packet::SubAck(packet) => packet.write(&mut out),
        v5::Packet::UnsubAck(packet) => packet.write(&mut out),
        v5::Packet::Disconnect(packet) => packet.write(&mut out),
        v5::Packet::PingReq => v5::PingReq.write(&mut out),
        v5::Packet::PingResp => v5::PingResp.write(&mut out),
        other => panic!("unexpected packet type: {other:?}"),
    };
    result.unwrap();
    out
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(256, 2_000)))]

    #[test]
    fn each_codec_decodes_the_others_output(packet in any_packet(V5)) {
        let Some(reference) = to_mqttbytes(&packet) else {
            return Ok(());
        };
        let our_bytes = encode_to_vec(V5, &packet);
        let reference_decoded = v5::read(&mut BytesMut::from(&our_bytes[..]), our_bytes.len());
        prop_assert_eq!(reference_decoded.as_ref(), Ok(&reference));
        let reference_bytes = encode_with_mqttbytes(&reference);
        let decoded = decode_one(V5, &reference_bytes);
        prop_assert_eq!(decoded.as_ref(), Ok(&packet));
        prop_assert_eq!(reference_bytes.len(), our_bytes.len());
    }
}
