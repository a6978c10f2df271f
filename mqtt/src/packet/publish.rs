//! The PUBLISH packet and the properties of an application message.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;

use crate::codec::{SubscriptionIds, UserProperties};
use crate::packet_id::PacketId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    pub duplicate: bool,
    pub qos: QoS,
    pub retain: bool,
    /// Empty if `topic_alias` refers to a topic that was set earlier.
    pub topic: &'a str,
    /// Present exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    pub topic_alias: Option<NonZeroU16>,
    pub subscription_ids: SubscriptionIds<'a>,
    pub properties: PublishProperties<'a>,
    pub payload: &'a [u8],
}

/// The MQTT 5 properties that are forwarded with a message to its subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishProperties<'a> {
    /// The Payload Format Indicator, if present.
    pub payload_is_utf8: Option<bool>,
    /// The Message Expiry Interval, in seconds.
    pub expiry_s: Option<u32>,
    pub content_type: Option<&'a str>,
    pub response_topic: Option<&'a str>,
    pub correlation_data: Option<&'a [u8]>,
    pub user_properties: UserProperties<'a>,
}

impl PublishProperties<'_> {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
