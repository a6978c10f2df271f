//! Proptest strategies that generate well-formed packets for a given MQTT version.
//!
//! Packets borrow their contents, so the strategies leak their allocations to obtain a `'static`
//! lifetime.

use std::num::{NonZeroU16, NonZeroU32};

use proptest::option;
use proptest::prelude::*;
use quorate_model::retained::QoS;

use crate::codec::{SubscriptionIds, UserProperties};
use crate::packet::{
    Acknowledgement, Auth, ConnAck, Connect, Diagnostics, Disconnect, FilterRequest, LastWill,
    Packet, Publish, PublishProperties, ReasonCodes, RetainHandling, ServerCapabilities, SubAck,
    Subscribe, SubscribeRequests, SubscriptionOptions, UnsubAck, Unsubscribe, UnsubscribeFilters,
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

fn leaked_buffer() -> &'static mut Vec<u8> {
    Box::leak(Box::default())
}

fn user_properties() -> BoxedStrategy<UserProperties<'static>> {
    prop::collection::vec((any_string(), any_string()), 0..4)
        .prop_map(|pairs| UserProperties::build(pairs, leaked_buffer()))
        .boxed()
}

/// Generates the Reason String and User Properties that may accompany an MQTT 5 reason code.
fn diagnostics(version: Version) -> BoxedStrategy<Diagnostics<'static>> {
    if !version.is_v5() {
        return Just(Diagnostics::default()).boxed();
    }
    (option::of(any_string()), user_properties())
        .prop_map(|(reason_string, user_properties)| Diagnostics {
            reason_string,
            user_properties,
        })
        .boxed()
}

fn qos() -> impl Strategy<Value = QoS> {
    prop::sample::select(vec![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce])
}

fn packet_id() -> impl Strategy<Value = PacketId> {
    any::<NonZeroU16>().prop_map(|id| PacketId::new(id.get()).unwrap())
}

fn message_properties(version: Version) -> BoxedStrategy<PublishProperties<'static>> {
    if !version.is_v5() {
        return Just(PublishProperties::default()).boxed();
    }
    let single_valued = (
        option::of(any::<bool>()),
        option::of(any::<u32>()),
        option::of(any_string()),
        option::of(topic()),
        option::of(binary_data()),
    );
    (single_valued, user_properties())
        .prop_map(|(single_valued, user_properties)| PublishProperties {
            payload_is_utf8: single_valued.0,
            expiry_s: single_valued.1,
            content_type: single_valued.2,
            response_topic: single_valued.3,
            correlation_data: single_valued.4,
            user_properties,
        })
        .boxed()
}

fn will(version: Version) -> BoxedStrategy<LastWill<'static>> {
    let delay_s = any::<u32>().prop_map(move |delay| if version.is_v5() { delay } else { 0 });
    let fields = (topic(), binary_data(), qos(), any::<bool>(), delay_s);
    (fields, message_properties(version))
        .prop_map(
            |((topic, payload, qos, retain, delay_s), properties)| LastWill {
                topic,
                payload,
                qos,
                retain,
                delay_s,
                properties,
            },
        )
        .boxed()
}

fn connect(version: Version) -> BoxedStrategy<Connect<'static>> {
    let fields = (
        any_string(),
        any::<bool>(),
        any::<u16>(),
        option::of(will(version)),
        option::of(any_string()),
        option::of(binary_data()),
    );
    let base = fields.prop_map(move |fields| Connect {
        clean_start: fields.1,
        keep_alive_s: fields.2,
        will: fields.3,
        user_name: fields.4,
        // MQTT 3 allows a password only together with a user name.
        password: fields.5.filter(|_| version.is_v5() || fields.4.is_some()),
        ..Connect::new(version, fields.0)
    });
    if !version.is_v5() {
        return base.boxed();
    }
    let (nonzero_u16, nonzero_u32) = (any::<NonZeroU16>(), any::<NonZeroU32>());
    let numbers = (
        option::of(any::<u32>()),
        option::of(nonzero_u16),
        option::of(nonzero_u32),
        any::<u16>(),
    );
    let other_fields = (
        any::<bool>(),
        any::<bool>(),
        user_properties(),
        option::of((any_string(), option::of(binary_data()))),
    );
    (base, numbers, other_fields)
        .prop_map(|(base, numbers, other_fields)| Connect {
            session_expiry_s: numbers.0,
            receive_maximum: numbers.1,
            maximum_packet_size: numbers.2,
            topic_alias_maximum: numbers.3,
            request_response_information: other_fields.0,
            request_problem_information: other_fields.1,
            user_properties: other_fields.2,
            auth_method: other_fields.3.map(|(method, _)| method),
            auth_data: other_fields.3.and_then(|(_, data)| data),
            ..base
        })
        .boxed()
}

/// Generates the MQTT 5 CONNACK properties other than those in `diagnostics`.
fn server_capabilities() -> BoxedStrategy<ServerCapabilities<'static>> {
    let receive_limits = (
        option::of(any::<NonZeroU16>()),
        option::of(any::<NonZeroU32>()),
    );
    let seconds = (option::of(any::<u32>()), option::of(any::<u16>()));
    let numbers = (receive_limits, seconds, qos(), any::<u16>());
    let flags = any::<[bool; 4]>();
    let strings = (
        option::of(any_string()),
        option::of(any_string()),
        option::of(any_string()),
        option::of(any_string()),
        option::of(binary_data()),
    );
    (numbers, flags, strings)
        .prop_map(|(numbers, flags, strings)| ServerCapabilities {
            session_expiry_s: numbers.1.0,
            receive_maximum: numbers.0.0,
            maximum_qos: numbers.2,
            retain_available: flags[0],
            maximum_packet_size: numbers.0.1,
            assigned_client_id: strings.0,
            topic_alias_maximum: numbers.3,
            wildcard_subscriptions: flags[1],
            subscription_ids: flags[2],
            shared_subscriptions: flags[3],
            server_keep_alive_s: numbers.1.1,
            response_information: strings.1,
            server_reference: strings.2,
            auth_method: strings.3,
            auth_data: strings.4,
        })
        .boxed()
}

/// Generates one of the given reason codes. Callers pass some or all of the codes that the standard
/// allows in their packet type.
fn reason_code(codes: &[u8]) -> BoxedStrategy<ReasonCode> {
    let codes = codes
        .iter()
        .map(|code| ReasonCode::from_byte(*code).unwrap());
    prop::sample::select(codes.collect::<Vec<_>>()).boxed()
}

/// Generates a non-empty list drawn from the given reason codes.
fn allowed_codes(allowed_codes: &'static [u8]) -> BoxedStrategy<ReasonCodes<'static>> {
    prop::collection::vec(prop::sample::select(allowed_codes), 1..9)
        .prop_map(|codes| ReasonCodes::new(codes.leak()).unwrap())
        .boxed()
}

fn connack(version: Version) -> BoxedStrategy<ConnAck<'static>> {
    let (capabilities, codes): (_, &[u8]) = match version.is_v5() {
        true => (
            server_capabilities(),
            &[0, 0x80, 0x87, 0x8c, 0x90, 0x95, 0x9f],
        ),
        // The MQTT 5 equivalents of the MQTT 3 return codes 0 to 5.
        false => (
            Just(ServerCapabilities::default()).boxed(),
            &[0, 0x84, 0x85, 0x88, 0x86, 0x87],
        ),
    };
    (
        any::<bool>(),
        reason_code(codes),
        capabilities,
        diagnostics(version),
    )
        .prop_map(
            move |(session_present, reason, capabilities, diagnostics)| ConnAck {
                // MQTT 3.1 has no Session Present flag, and a refusal must not set it.
                session_present: session_present
                    && version != Version::V3_1
                    && reason == ReasonCode::Success,
                reason,
                capabilities,
                diagnostics,
            },
        )
        .boxed()
}

fn publish(version: Version) -> BoxedStrategy<Publish<'static>> {
    // A Subscription Identifier ranges up to the largest variable byte integer.
    let ids = prop::collection::vec(1..=268_435_455_u32, 0..4);
    let ids = ids.prop_map(move |ids| {
        let ids = ids.into_iter().filter_map(NonZeroU32::new);
        match version.is_v5() {
            true => SubscriptionIds::build(ids, leaked_buffer()),
            false => SubscriptionIds::default(),
        }
    });
    let alias =
        option::of(any::<NonZeroU16>()).prop_map(move |alias| alias.filter(|_| version.is_v5()));
    let header_fields = (
        any::<bool>(),
        qos(),
        any::<bool>(),
        packet_id(),
        any::<bool>(),
    );
    let other_fields = (
        topic(),
        alias,
        ids,
        message_properties(version),
        binary_data(),
    );
    (header_fields, other_fields)
        .prop_map(
            |(header_fields, (topic, topic_alias, subscription_ids, properties, payload))| {
                let (duplicate, qos, retain, packet_id, omit_topic) = header_fields;
                let needs_ack = qos != QoS::AtMostOnce;
                Publish {
                    duplicate: duplicate && needs_ack,
                    qos,
                    retain,
                    topic: if omit_topic && topic_alias.is_some() {
                        ""
                    } else {
                        topic
                    },
                    packet_id: needs_ack.then_some(packet_id),
                    topic_alias,
                    subscription_ids,
                    properties,
                    payload,
                }
            },
        )
        .boxed()
}

fn acknowledgement(version: Version, codes: &[u8]) -> BoxedStrategy<Acknowledgement<'static>> {
    let reason = match version.is_v5() {
        true => reason_code(codes),
        false => Just(ReasonCode::Success).boxed(),
    };
    (packet_id(), reason, diagnostics(version))
        .prop_map(|(packet_id, reason, diagnostics)| Acknowledgement {
            packet_id,
            reason,
            diagnostics,
        })
        .boxed()
}

fn filter_request(version: Version) -> BoxedStrategy<FilterRequest<'static>> {
    let handling = prop::sample::select(vec![
        RetainHandling::Always,
        RetainHandling::IfNew,
        RetainHandling::Never,
    ]);
    (any_string(), qos(), any::<bool>(), any::<bool>(), handling)
        .prop_map(
            move |(filter, qos, no_local, retain_as_published, retain_handling)| {
                let options = SubscriptionOptions {
                    qos,
                    no_local,
                    retain_as_published,
                    retain_handling,
                };
                let options = match version.is_v5() {
                    true => options,
                    false => SubscriptionOptions::from_qos(qos),
                };
                FilterRequest { filter, options }
            },
        )
        .boxed()
}

fn subscribe(version: Version) -> BoxedStrategy<Subscribe<'static>> {
    let ids = option::of((1..=268_435_455_u32).prop_map(|id| NonZeroU32::new(id).unwrap()));
    let requests = prop::collection::vec(filter_request(version), 1..5);
    (packet_id(), ids, user_properties(), requests)
        .prop_map(move |(packet_id, id, user_properties, requests)| {
            let buffer = leaked_buffer();
            SubscribeRequests::write(requests, version, buffer);
            Subscribe {
                packet_id,
                subscription_id: id.filter(|_| version.is_v5()),
                user_properties: match version.is_v5() {
                    true => user_properties,
                    false => UserProperties::default(),
                },
                requests: SubscribeRequests { bytes: buffer },
            }
        })
        .boxed()
}

fn unsubscribe(version: Version) -> BoxedStrategy<Unsubscribe<'static>> {
    let filters = prop::collection::vec(any_string(), 1..5);
    (packet_id(), user_properties(), filters)
        .prop_map(move |(packet_id, user_properties, filters)| {
            let buffer = leaked_buffer();
            UnsubscribeFilters::write(filters, buffer);
            Unsubscribe {
                packet_id,
                user_properties: match version.is_v5() {
                    true => user_properties,
                    false => UserProperties::default(),
                },
                filters: UnsubscribeFilters { bytes: buffer },
            }
        })
        .boxed()
}

fn suback(version: Version) -> BoxedStrategy<SubAck<'static>> {
    let codes = match version.is_v5() {
        true => allowed_codes(&[0, 1, 2, 0x80, 0x87, 0x8f, 0xa2]),
        false => allowed_codes(&[0, 1, 2, 0x80]),
    };
    (packet_id(), codes, diagnostics(version))
        .prop_map(|(packet_id, reasons, diagnostics)| SubAck {
            packet_id,
            reasons,
            diagnostics,
        })
        .boxed()
}

fn unsuback(version: Version) -> BoxedStrategy<UnsubAck<'static>> {
    let codes = match version.is_v5() {
        true => allowed_codes(&[0, 0x11, 0x80, 0x91]),
        false => Just(ReasonCodes::default()).boxed(),
    };
    (packet_id(), codes, diagnostics(version))
        .prop_map(|(packet_id, reasons, diagnostics)| UnsubAck {
            packet_id,
            reasons,
            diagnostics,
        })
        .boxed()
}

fn disconnect(version: Version) -> BoxedStrategy<Disconnect<'static>> {
    if !version.is_v5() {
        return Just(Disconnect::new(ReasonCode::Success)).boxed();
    }
    let reason = reason_code(&[0, 4, 0x80, 0x82, 0x8e, 0x9d]);
    (
        reason,
        option::of(any::<u32>()),
        option::of(any_string()),
        diagnostics(version),
    )
        .prop_map(
            |(reason, session_expiry_s, server_reference, diagnostics)| Disconnect {
                reason,
                session_expiry_s,
                server_reference,
                diagnostics,
            },
        )
        .boxed()
}

fn auth() -> BoxedStrategy<Auth<'static>> {
    let reason = reason_code(&[0, 0x18, 0x19]);
    (
        reason,
        any_string(),
        option::of(binary_data()),
        diagnostics(Version::V5),
    )
        .prop_map(|(reason, method, data, diagnostics)| Auth {
            reason,
            method: Some(method),
            data,
            diagnostics,
        })
        .boxed()
}

/// Generates a well-formed packet of any type, whether sent by clients or by servers.
pub(crate) fn any_packet(version: Version) -> BoxedStrategy<Packet<'static>> {
    let puback_or_pubrec = acknowledgement(version, &[0, 0x10, 0x80, 0x91, 0x97]);
    let pubrel_or_pubcomp = acknowledgement(version, &[0, 0x92]);
    let common_packets = prop_oneof![
        3 => connect(version).prop_map(Packet::Connect),
        2 => connack(version).prop_map(Packet::ConnAck),
        4 => publish(version).prop_map(Packet::Publish),
        1 => puback_or_pubrec.clone().prop_map(Packet::PubAck),
        1 => puback_or_pubrec.prop_map(Packet::PubRec),
        1 => pubrel_or_pubcomp.clone().prop_map(Packet::PubRel),
        1 => pubrel_or_pubcomp.prop_map(Packet::PubComp),
        2 => subscribe(version).prop_map(Packet::Subscribe),
        2 => suback(version).prop_map(Packet::SubAck),
        2 => unsubscribe(version).prop_map(Packet::Unsubscribe),
        2 => unsuback(version).prop_map(Packet::UnsubAck),
        1 => Just(Packet::PingReq),
        1 => Just(Packet::PingResp),
        2 => disconnect(version).prop_map(Packet::Disconnect),
    ];
    match version.is_v5() {
        true => prop_oneof![15 => common_packets, 1 => auth().prop_map(Packet::Auth)].boxed(),
        false => common_packets.boxed(),
    }
}
