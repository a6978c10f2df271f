//! Proptest strategies that generate well-formed packets for a given MQTT version.

use std::fmt::Debug;
use std::num::{NonZeroU16, NonZeroU32};

use proptest::option;
use proptest::prelude::*;
use quorate_model::retained::QoS;

use super::packets;
use crate::codec::UserProperties;
use crate::packet::RetainHandling::{Always, IfNew, Never};
use crate::packet::{
    Acknowledgement, Auth, ConnAck, Connect, Diagnostics, Disconnect, LastWill, Packet, Publish,
    PublishProperties, ReasonCodes, ServerCapabilities, SubAck, Subscribe, SubscriptionOptions,
    Unsubscribe,
};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::version::Version;

pub(crate) fn any_version() -> impl Strategy<Value = Version> {
    prop::sample::select(super::ALL_VERSIONS.to_vec())
}

/// Mostly short strings. The long ones push lengths past one byte of a variable byte integer.
fn any_string() -> BoxedStrategy<&'static str> {
    let short = "[^\0]{0,12}";
    let long = "[a-z/ü]{120,140}";
    prop_oneof![8 => short, 1 => long]
        .prop_map(|text: String| &*text.leak())
        .boxed()
}

fn topic() -> BoxedStrategy<&'static str> {
    "[^\0+#]{1,12}|[a-z0-9/]{1,90}"
        .prop_map(|text: String| &*text.leak())
        .boxed()
}

fn binary_data() -> BoxedStrategy<&'static [u8]> {
    prop::collection::vec(any::<u8>(), 0..150)
        .prop_map(|data| &*data.leak())
        .boxed()
}

/// Generates a field that only MQTT 5 has. In MQTT 3 it has its default value.
fn v5_only<T: Clone + Debug + Default + 'static>(
    version: Version,
    strategy: impl Strategy<Value = T> + 'static,
) -> BoxedStrategy<T> {
    if version.is_v5() {
        strategy.boxed()
    } else {
        Just(T::default()).boxed()
    }
}

fn user_properties() -> BoxedStrategy<UserProperties<'static>> {
    prop::collection::vec((any_string(), any_string()), 0..4)
        .prop_map(|pairs| packets::user_properties(&pairs))
        .boxed()
}

fn qos() -> impl Strategy<Value = QoS> {
    prop::sample::select(vec![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce])
}

fn packet_id() -> impl Strategy<Value = PacketId> {
    (1..=u16::MAX).prop_map(packets::id)
}

/// Ranges up to the largest variable byte integer.
fn subscription_id() -> impl Strategy<Value = u32> {
    1..=268_435_455_u32
}

fn reason_code(
    version: Version,
    v3: &'static [u8],
    v5: &'static [u8],
) -> BoxedStrategy<ReasonCode> {
    prop::sample::select(if version.is_v5() { v5 } else { v3 })
        .prop_map(|code| ReasonCode::from_byte(code).unwrap())
        .boxed()
}

/// Generates a non-empty list drawn from `codes`.
fn reason_codes(codes: &'static [u8]) -> BoxedStrategy<ReasonCodes<'static>> {
    prop::collection::vec(prop::sample::select(codes), 1..9)
        .prop_map(|codes| ReasonCodes::new(codes.leak()).unwrap())
        .boxed()
}

prop_compose! {
    fn diagnostics()(
        reason_string in option::of(any_string()),
        user_properties in user_properties(),
    ) -> Diagnostics<'static> {
        Diagnostics { reason_string, user_properties }
    }
}

prop_compose! {
    fn message_properties()(
        payload_is_utf8 in any::<Option<bool>>(),
        expiry_s in any::<Option<u32>>(),
        content_type in option::of(any_string()),
        response_topic in option::of(topic()),
        correlation_data in option::of(binary_data()),
        user_properties in user_properties(),
    ) -> PublishProperties<'static> {
        PublishProperties {
            payload_is_utf8, expiry_s, content_type, response_topic, correlation_data,
            user_properties,
        }
    }
}

prop_compose! {
    fn will(version: Version)(
        topic in topic(),
        payload in binary_data(),
        qos in qos(),
        retain in any::<bool>(),
        delay_s in v5_only(version, any::<u32>()),
        properties in v5_only(version, message_properties()),
    ) -> LastWill<'static> {
        LastWill { topic, payload, qos, retain, delay_s, properties }
    }
}

prop_compose! {
    fn connect(version: Version)(
        client_id in any_string(),
        (clean_start, keep_alive_s) in any::<(bool, u16)>(),
        will in option::of(will(version).boxed()),
        user_name in option::of(any_string()),
        password in option::of(binary_data()),
        (session_expiry_s, topic_alias_maximum) in v5_only(version, any::<(Option<u32>, u16)>()),
        (receive_maximum, maximum_packet_size) in v5_only(version, receive_limits()),
        (request_response_information, quiet) in v5_only(version, any::<(bool, bool)>()),
        user_properties in v5_only(version, user_properties()),
        auth in v5_only(version, option::of((any_string(), option::of(binary_data())))),
    ) -> Connect<'static> {
        Connect {
            clean_start, keep_alive_s, will, user_name, session_expiry_s, topic_alias_maximum,
            receive_maximum, maximum_packet_size, request_response_information, user_properties,
            // MQTT 3 allows a password only together with a user name.
            password: password.filter(|_| version.is_v5() || user_name.is_some()),
            request_problem_information: !quiet,
            auth_method: auth.map(|(method, _)| method),
            auth_data: auth.and_then(|(_, data)| data),
            ..Connect::new(version, client_id)
        }
    }
}

/// Generates a Receive Maximum and a Maximum Packet Size.
fn receive_limits() -> impl Strategy<Value = (Option<NonZeroU16>, Option<NonZeroU32>)> {
    (
        option::of(any::<NonZeroU16>()),
        option::of(any::<NonZeroU32>()),
    )
}

prop_compose! {
    fn server_capabilities()(
        (receive_maximum, maximum_packet_size) in receive_limits(),
        (session_expiry_s, server_keep_alive_s) in any::<(Option<u32>, Option<u16>)>(),
        (maximum_qos, topic_alias_maximum) in (qos(), any::<u16>()),
        (retain_available, wildcard_subscriptions) in any::<(bool, bool)>(),
        (subscription_ids, shared_subscriptions) in any::<(bool, bool)>(),
        assigned_client_id in option::of(any_string()),
        response_information in option::of(any_string()),
        server_reference in option::of(any_string()),
        auth_method in option::of(any_string()),
        auth_data in option::of(binary_data()),
    ) -> ServerCapabilities<'static> {
        ServerCapabilities {
            receive_maximum, maximum_packet_size, session_expiry_s, server_keep_alive_s,
            maximum_qos, topic_alias_maximum, retain_available, wildcard_subscriptions,
            subscription_ids, shared_subscriptions, assigned_client_id, response_information,
            server_reference, auth_method, auth_data,
        }
    }
}

prop_compose! {
    fn connack(version: Version)(
        is_resumed in any::<bool>(),
        reason in reason_code(
            version,
            // The MQTT 5 equivalents of the MQTT 3 return codes 0 to 5.
            &[0, 0x84, 0x85, 0x88, 0x86, 0x87],
            &[0, 0x80, 0x87, 0x8c, 0x90, 0x95, 0x9f],
        ),
        capabilities in v5_only(version, server_capabilities()),
        diagnostics in v5_only(version, diagnostics()),
    ) -> ConnAck<'static> {
        // MQTT 3.1 has no Session Present flag, and a refusal must not set it.
        let session_present = is_resumed && version != Version::V3_1 && !reason.is_error();
        ConnAck { session_present, reason, capabilities, diagnostics }
    }
}

prop_compose! {
    fn publish(version: Version)(
        (duplicate, retain, omit_topic) in any::<(bool, bool, bool)>(),
        qos in qos(),
        packet_id in packet_id(),
        topic in topic(),
        topic_alias in v5_only(version, option::of(any::<NonZeroU16>())),
        ids in v5_only(version, prop::collection::vec(subscription_id(), 0..4)),
        properties in v5_only(version, message_properties()),
        payload in binary_data(),
    ) -> Publish<'static> {
        let needs_ack = qos != QoS::AtMostOnce;
        Publish {
            qos, retain, topic_alias, properties, payload,
            duplicate: duplicate && needs_ack,
            topic: if omit_topic && topic_alias.is_some() { "" } else { topic },
            packet_id: needs_ack.then_some(packet_id),
            subscription_ids: packets::subscription_ids(&ids),
        }
    }
}

prop_compose! {
    fn acknowledgement(version: Version, v5_codes: &'static [u8])(
        packet_id in packet_id(),
        reason in reason_code(version, &[0], v5_codes),
        diagnostics in v5_only(version, diagnostics()),
    ) -> Acknowledgement<'static> {
        Acknowledgement { packet_id, reason, diagnostics }
    }
}

prop_compose! {
    fn subscription_options()(
        qos in qos(),
        (no_local, retain_as_published) in any::<(bool, bool)>(),
        retain_handling in prop::sample::select(vec![Always, IfNew, Never]),
    ) -> SubscriptionOptions {
        SubscriptionOptions { qos, no_local, retain_as_published, retain_handling }
    }
}

prop_compose! {
    fn subscribe(version: Version)(
        packet_id in packet_id(),
        id in v5_only(version, option::of(subscription_id())),
        user_properties in v5_only(version, user_properties()),
        requests in prop::collection::vec((any_string(), subscription_options()), 1..5),
    ) -> Subscribe<'static> {
        let subscription_id = id.and_then(NonZeroU32::new);
        let requests = packets::subscribe(version, &requests).requests;
        Subscribe { packet_id, subscription_id, user_properties, requests }
    }
}

prop_compose! {
    fn unsubscribe(version: Version)(
        packet_id in packet_id(),
        user_properties in v5_only(version, user_properties()),
        filters in prop::collection::vec(any_string(), 1..5),
    ) -> Unsubscribe<'static> {
        Unsubscribe { packet_id, user_properties, ..packets::unsubscribe(&filters) }
    }
}

prop_compose! {
    fn filter_ack(version: Version, codes: BoxedStrategy<ReasonCodes<'static>>)(
        packet_id in packet_id(),
        reasons in codes,
        diagnostics in v5_only(version, diagnostics()),
    ) -> SubAck<'static> {
        SubAck { packet_id, reasons, diagnostics }
    }
}

prop_compose! {
    fn disconnect(version: Version)(
        reason in reason_code(version, &[0], &[0, 4, 0x80, 0x82, 0x8e, 0x9d]),
        session_expiry_s in v5_only(version, any::<Option<u32>>()),
        server_reference in v5_only(version, option::of(any_string())),
        diagnostics in v5_only(version, diagnostics()),
    ) -> Disconnect<'static> {
        Disconnect { reason, session_expiry_s, server_reference, diagnostics }
    }
}

prop_compose! {
    fn auth()(
        reason in reason_code(Version::V5, &[], &[0, 0x18, 0x19]),
        method in any_string(),
        data in option::of(binary_data()),
        diagnostics in diagnostics(),
    ) -> Auth<'static> {
        Auth { reason, method: Some(method), data, diagnostics }
    }
}

/// Generates a well-formed packet of any type, whether sent by clients or by servers.
pub(crate) fn any_packet(version: Version) -> BoxedStrategy<Packet<'static>> {
    let puback_or_pubrec = acknowledgement(version, &[0, 0x10, 0x80, 0x91, 0x97]).boxed();
    let pubrel_or_pubcomp = acknowledgement(version, &[0, 0x92]).boxed();
    let (suback_codes, unsuback_codes) = if version.is_v5() {
        (
            reason_codes(&[0, 1, 2, 0x80, 0x87, 0x8f, 0xa2]),
            reason_codes(&[0, 0x11, 0x80, 0x91]),
        )
    } else {
        (
            reason_codes(&[0, 1, 2, 0x80]),
            Just(ReasonCodes::default()).boxed(),
        )
    };
    let common_packets = prop_oneof![
        3 => connect(version).boxed().prop_map(Packet::Connect),
        2 => connack(version).boxed().prop_map(Packet::ConnAck),
        4 => publish(version).boxed().prop_map(Packet::Publish),
        1 => puback_or_pubrec.clone().prop_map(Packet::PubAck),
        1 => puback_or_pubrec.prop_map(Packet::PubRec),
        1 => pubrel_or_pubcomp.clone().prop_map(Packet::PubRel),
        1 => pubrel_or_pubcomp.prop_map(Packet::PubComp),
        2 => subscribe(version).boxed().prop_map(Packet::Subscribe),
        2 => filter_ack(version, suback_codes).boxed().prop_map(Packet::SubAck),
        2 => unsubscribe(version).boxed().prop_map(Packet::Unsubscribe),
        2 => filter_ack(version, unsuback_codes).boxed().prop_map(Packet::UnsubAck),
        1 => Just(Packet::PingReq),
        1 => Just(Packet::PingResp),
        2 => disconnect(version).boxed().prop_map(Packet::Disconnect),
    ];
    if version.is_v5() {
        prop_oneof![15 => common_packets, 1 => auth().boxed().prop_map(Packet::Auth)].boxed()
    } else {
        common_packets.boxed()
    }
}
