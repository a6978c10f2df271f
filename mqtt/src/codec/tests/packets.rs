//! Packet builders for the codec and session tests. They leak their buffers to obtain a `'static`
//! lifetime.

use std::num::NonZeroU32;

use quorate_model::retained::QoS;

use crate::codec::{SubscriptionIds, UserProperties};
use crate::packet::{
    Auth, Diagnostics, FilterRequest, LastWill, Publish, PublishProperties, ReasonCodes, SubAck,
    Subscribe, SubscribeRequests, SubscriptionOptions, Unsubscribe, UnsubscribeFilters,
};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::version::Version;

fn leaked_buffer() -> &'static mut Vec<u8> {
    Box::leak(Box::default())
}

pub(crate) fn id(number: u16) -> PacketId {
    PacketId::new(number).unwrap()
}

pub(crate) fn user_properties(pairs: &[(&str, &str)]) -> UserProperties<'static> {
    UserProperties::build(pairs.iter().copied(), leaked_buffer())
}

pub(crate) fn subscription_ids(ids: &[u32]) -> SubscriptionIds<'static> {
    let ids = ids.iter().map(|id| NonZeroU32::new(*id).unwrap());
    SubscriptionIds::build(ids, leaked_buffer())
}

/// A reason string and a user property, encoded as `1f [why] 26 [k] [v]`.
pub(crate) fn full_diagnostics() -> Diagnostics<'static> {
    Diagnostics {
        reason_string: Some("why"),
        user_properties: user_properties(&[("k", "v")]),
    }
}

pub(crate) fn qos0_publish<'a>(topic: &'a str, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        duplicate: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic,
        packet_id: None,
        topic_alias: None,
        subscription_ids: SubscriptionIds::default(),
        properties: PublishProperties::default(),
        payload,
    }
}

pub(crate) fn qos0_will<'a>(topic: &'a str, payload: &'a [u8]) -> LastWill<'a> {
    LastWill {
        topic,
        payload,
        qos: QoS::AtMostOnce,
        retain: false,
        delay_s: 0,
        properties: PublishProperties::default(),
    }
}

/// A SUBSCRIBE with packet ID 10.
pub(crate) fn subscribe(
    version: Version,
    requests: &[(&str, SubscriptionOptions)],
) -> Subscribe<'static> {
    let requests = requests.iter();
    let requests = requests.map(|&(filter, options)| FilterRequest { filter, options });
    let bytes = leaked_buffer();
    SubscribeRequests::write(requests, version, bytes);
    Subscribe {
        packet_id: id(10),
        subscription_id: None,
        user_properties: UserProperties::default(),
        requests: SubscribeRequests { bytes },
    }
}

/// An UNSUBSCRIBE with packet ID 10.
pub(crate) fn unsubscribe(filters: &[&str]) -> Unsubscribe<'static> {
    let bytes = leaked_buffer();
    UnsubscribeFilters::write(filters.iter().copied(), bytes);
    Unsubscribe {
        packet_id: id(10),
        user_properties: UserProperties::default(),
        filters: UnsubscribeFilters { bytes },
    }
}

/// The body of a SUBACK or UNSUBACK with packet ID 10.
pub(crate) fn filter_ack(codes: &[u8]) -> SubAck<'_> {
    SubAck {
        packet_id: id(10),
        reasons: ReasonCodes::new(codes).unwrap(),
        diagnostics: Diagnostics::default(),
    }
}

pub(crate) fn auth(reason: ReasonCode, method: Option<&str>) -> Auth<'_> {
    Auth {
        reason,
        method,
        data: None,
        diagnostics: Diagnostics::default(),
    }
}
