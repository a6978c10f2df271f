//! MQTT control packets, in one representation for all protocol versions.
//!
//! Packets borrow from the buffer they were decoded from. Fields that exist only in MQTT 5 hold
//! their default values in MQTT 3 packets.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::property::{SubscriptionIds, UserProperties};
use crate::wire::qos_from_bits;
use crate::wire::reader::StringListIter;
use crate::wire::writer::write_string;

/// A bridge from Quorate sends this user property in its CONNECT. Quorate responds with its cluster ID
/// under the same name, so that the bridge can tell where a message has already been. That response
/// also promises that no message will overtake one that is refused temporarily.
pub const CLUSTER_PROPERTY: &str = "quorate-cluster";
/// The cluster version, which follows the [`CLUSTER_PROPERTY`] in a CONNACK. Release 0.3 omits it.
pub const VERSION_PROPERTY: &str = "quorate-version";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    Connect(Connect<'a>),
    ConnAck(ConnAck<'a>),
    Publish(Publish<'a>),
    PubAck(Acknowledgement<'a>),
    PubRec(Acknowledgement<'a>),
    PubRel(Acknowledgement<'a>),
    PubComp(Acknowledgement<'a>),
    Subscribe(Subscribe<'a>),
    SubAck(SubAck<'a>),
    Unsubscribe(Unsubscribe<'a>),
    UnsubAck(UnsubAck<'a>),
    PingReq,
    PingResp,
    Disconnect(Disconnect<'a>),
    Auth(Auth<'a>),
}

/// Placeholder for a secret in `Debug` output.
#[derive(Clone, Copy, Debug)]
struct Redacted;

/// The optional properties that explain a reason code. They are dropped if the packet would
/// otherwise exceed the receiver's Maximum Packet Size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics<'a> {
    pub reason_string: Option<&'a str>,
    pub user_properties: UserProperties<'a>,
}

impl Packet<'_> {
    /// The packet type's name in the MQTT standard.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Connect(_) => "CONNECT",
            Self::ConnAck(_) => "CONNACK",
            Self::Publish(_) => "PUBLISH",
            Self::PubAck(_) => "PUBACK",
            Self::PubRec(_) => "PUBREC",
            Self::PubRel(_) => "PUBREL",
            Self::PubComp(_) => "PUBCOMP",
            Self::Subscribe(_) => "SUBSCRIBE",
            Self::SubAck(_) => "SUBACK",
            Self::Unsubscribe(_) => "UNSUBSCRIBE",
            Self::UnsubAck(_) => "UNSUBACK",
            Self::PingReq => "PINGREQ",
            Self::PingResp => "PINGRESP",
            Self::Disconnect(_) => "DISCONNECT",
            Self::Auth(_) => "AUTH",
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Connect<'a> {
    pub version: Version,
    /// The client is another broker (protocol level 0x83 or 0x84). Not valid in MQTT 5.
    pub is_bridge: bool,
    /// Clean Session in MQTT 3, Clean Start in MQTT 5.
    pub clean_start: bool,
    pub keep_alive_s: u16,
    pub client_id: &'a str,
    pub will: Option<LastWill<'a>>,
    pub user_name: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub session_expiry_s: Option<u32>,
    pub receive_maximum: Option<NonZeroU16>,
    pub maximum_packet_size: Option<NonZeroU32>,
    pub topic_alias_maximum: u16,
    pub request_response_information: bool,
    pub request_problem_information: bool,
    pub user_properties: UserProperties<'a>,
    pub auth_method: Option<&'a str>,
    pub auth_data: Option<&'a [u8]>,
}

/// The message that the server publishes if the connection ends without a normal DISCONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastWill<'a> {
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub qos: QoS,
    pub retain: bool,
    pub delay_s: u32,
    /// The will properties other than the Will Delay Interval.
    pub properties: PublishProperties<'a>,
}

impl<'a> Connect<'a> {
    /// Creates a CONNECT with Clean Start set and no keep-alive, will, credentials or properties.
    pub fn new(version: Version, client_id: &'a str) -> Self {
        Self {
            version,
            is_bridge: false,
            clean_start: true,
            keep_alive_s: 0,
            client_id,
            will: None,
            user_name: None,
            password: None,
            session_expiry_s: None,
            receive_maximum: None,
            maximum_packet_size: None,
            topic_alias_maximum: 0,
            request_response_information: false,
            request_problem_information: true,
            user_properties: UserProperties::default(),
            auth_method: None,
            auth_data: None,
        }
    }
}

/// Redacts the password and authentication data, because packets may be logged.
impl std::fmt::Debug for Connect<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connect")
            .field("version", &self.version)
            .field("is_bridge", &self.is_bridge)
            .field("clean_start", &self.clean_start)
            .field("keep_alive_s", &self.keep_alive_s)
            .field("client_id", &self.client_id)
            .field("will", &self.will)
            .field("user_name", &self.user_name)
            .field("password", &self.password.map(|_| Redacted))
            .field("session_expiry_s", &self.session_expiry_s)
            .field("receive_maximum", &self.receive_maximum)
            .field("maximum_packet_size", &self.maximum_packet_size)
            .field("topic_alias_maximum", &self.topic_alias_maximum)
            .field(
                "request_response_information",
                &self.request_response_information,
            )
            .field(
                "request_problem_information",
                &self.request_problem_information,
            )
            .field("user_properties", &self.user_properties)
            .field("auth_method", &self.auth_method)
            .field("auth_data", &self.auth_data.map(|_| Redacted))
            .finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnAck<'a> {
    pub session_present: bool,
    pub reason: ReasonCode,
    pub capabilities: ServerCapabilities<'a>,
    pub diagnostics: Diagnostics<'a>,
}

/// The CONNACK properties (MQTT 5): the server's limits, features and assigned values. `Default`
/// gives the values that the standard prescribes for absent properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCapabilities<'a> {
    pub session_expiry_s: Option<u32>,
    pub receive_maximum: Option<NonZeroU16>,
    pub maximum_qos: QoS,
    pub retain_available: bool,
    pub maximum_packet_size: Option<NonZeroU32>,
    pub assigned_client_id: Option<&'a str>,
    pub topic_alias_maximum: u16,
    pub wildcard_subscriptions: bool,
    pub subscription_ids: bool,
    pub shared_subscriptions: bool,
    pub server_keep_alive_s: Option<u16>,
    pub response_information: Option<&'a str>,
    pub server_reference: Option<&'a str>,
    pub auth_method: Option<&'a str>,
    pub auth_data: Option<&'a [u8]>,
}

impl Default for ServerCapabilities<'_> {
    fn default() -> Self {
        Self {
            session_expiry_s: None,
            receive_maximum: None,
            maximum_qos: QoS::ExactlyOnce,
            retain_available: true,
            maximum_packet_size: None,
            assigned_client_id: None,
            topic_alias_maximum: 0,
            wildcard_subscriptions: true,
            subscription_ids: true,
            shared_subscriptions: true,
            server_keep_alive_s: None,
            response_information: None,
            server_reference: None,
            auth_method: None,
            auth_data: None,
        }
    }
}

impl ConnAck<'_> {
    /// Creates a CONNACK with only a reason code: no session present and no properties.
    pub fn new(reason: ReasonCode) -> Self {
        Self {
            session_present: false,
            reason,
            capabilities: ServerCapabilities::default(),
            diagnostics: Diagnostics::default(),
        }
    }
}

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

/// The part of a PUBLISH that does not depend on the connection.
#[derive(Debug, Clone, Copy)]
pub struct Publication<'a> {
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub qos: QoS,
    pub retain: bool,
    pub properties: PublishProperties<'a>,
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
    /// Whether `predicate` holds for any of the properties that are strings.
    #[inline]
    pub(crate) fn any_text(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let mut pairs = self.user_properties.iter();
        self.content_type.is_some_and(&predicate)
            || self.response_topic.is_some_and(&predicate)
            || pairs.any(|(key, value)| predicate(key) || predicate(value))
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A PUBACK, PUBREC, PUBREL or PUBCOMP packet. All four have the same fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement<'a> {
    pub packet_id: PacketId,
    pub reason: ReasonCode,
    pub diagnostics: Diagnostics<'a>,
}

impl Acknowledgement<'_> {
    pub fn new(packet_id: PacketId, reason: ReasonCode) -> Self {
        Self {
            packet_id,
            reason,
            diagnostics: Diagnostics::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe<'a> {
    pub packet_id: PacketId,
    pub subscription_id: Option<NonZeroU32>,
    pub user_properties: UserProperties<'a>,
    pub requests: SubscribeRequests<'a>,
}

/// A requested topic filter and its options. The filter is a valid MQTT string, but its syntax has
/// not been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilterRequest<'a> {
    pub filter: &'a str,
    pub options: SubscriptionOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionOptions {
    pub qos: QoS,
    /// Do not deliver messages that this client published itself.
    pub no_local: bool,
    /// Forward messages with the RETAIN flag that the publisher set.
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

/// When retained messages are sent to a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainHandling {
    Always,
    /// Only if the subscription did not already exist.
    IfNew,
    Never,
}

/// The non-empty list of filters and options in a SUBSCRIBE, in wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribeRequests<'a> {
    pub(crate) bytes: &'a [u8],
}

impl SubscriptionOptions {
    /// Default options with the given QoS, which is the only option in MQTT 3.
    pub const fn from_qos(qos: QoS) -> Self {
        Self {
            qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        }
    }

    /// Parses the options byte: QoS (bits 0-1), No Local (2), Retain As Published (3) and Retain
    /// Handling (4-5). Returns `None` if it is invalid.
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        let retain_handling = match byte >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return None,
        };
        Some(Self {
            qos: qos_from_bits(byte & 3)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling,
        })
    }

    pub(crate) fn byte(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | (self.retain_handling as u8) << 4
    }
}

impl<'a> SubscribeRequests<'a> {
    pub fn iter(&self) -> impl Iterator<Item = FilterRequest<'a>> + use<'a> {
        // The bytes were validated during decoding, so `filter_map` skips nothing.
        StringListIter::new(self.bytes, 1).filter_map(|(filter, suffix)| {
            let options = SubscriptionOptions::from_byte(*suffix.first()?)?;
            Some(FilterRequest { filter, options })
        })
    }

    /// Wraps bytes produced by [`write`](Self::write), without validating them.
    pub const fn from_encoded(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Encodes `requests` as the payload of a SUBSCRIBE for `version`.
    pub fn write(
        requests: impl IntoIterator<Item = FilterRequest<'a>>,
        version: Version,
        out: &mut Vec<u8>,
    ) {
        for request in requests {
            write_string(out, request.filter);
            out.push(match version {
                Version::V5 => request.options.byte(),
                Version::V3_1 | Version::V3_1_1 => request.options.qos as u8,
            });
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsubscribe<'a> {
    pub packet_id: PacketId,
    pub user_properties: UserProperties<'a>,
    pub filters: UnsubscribeFilters<'a>,
}

/// The non-empty list of filters in an UNSUBSCRIBE, in wire format. Each is a valid MQTT string,
/// but its filter syntax has not been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsubscribeFilters<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> UnsubscribeFilters<'a> {
    pub fn iter(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        StringListIter::new(self.bytes, 0).map(|(filter, _)| filter)
    }

    /// Wraps bytes produced by [`write`](Self::write), without validating them.
    pub const fn from_encoded(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub fn write(filters: impl IntoIterator<Item = &'a str>, out: &mut Vec<u8>) {
        for filter in filters {
            write_string(out, filter);
        }
    }
}

/// A SUBACK: one reason code per filter of the SUBSCRIBE, in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubAck<'a> {
    pub packet_id: PacketId,
    pub reasons: ReasonCodes<'a>,
    pub diagnostics: Diagnostics<'a>,
}

/// An UNSUBACK has the same fields as a SUBACK. In MQTT 3 its `reasons` is empty.
pub type UnsubAck<'a> = SubAck<'a>;

/// A list of valid reason codes in wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReasonCodes<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> ReasonCodes<'a> {
    /// Returns `None` if any byte is not a defined reason code.
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let is_defined = |byte: &u8| ReasonCode::from_byte(*byte).is_some();
        bytes.iter().all(is_defined).then_some(Self { bytes })
    }

    pub fn iter(&self) -> impl Iterator<Item = ReasonCode> + use<'a> {
        self.bytes
            .iter()
            .filter_map(|byte| ReasonCode::from_byte(*byte))
    }
}

/// Only clients send DISCONNECT in MQTT 3; either side may in MQTT 5.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnect<'a> {
    pub reason: ReasonCode,
    /// Replaces the session expiry interval from the CONNECT. Sent only by clients.
    pub session_expiry_s: Option<u32>,
    /// Another server for the client to use. Sent only by servers.
    pub server_reference: Option<&'a str>,
    pub diagnostics: Diagnostics<'a>,
}

impl Disconnect<'_> {
    pub fn new(reason: ReasonCode) -> Self {
        Self {
            reason,
            session_expiry_s: None,
            server_reference: None,
            diagnostics: Diagnostics::default(),
        }
    }
}

/// One step of an enhanced authentication exchange, such as SCRAM (MQTT 5 only).
#[derive(Clone, PartialEq, Eq)]
pub struct Auth<'a> {
    pub reason: ReasonCode,
    pub method: Option<&'a str>,
    pub data: Option<&'a [u8]>,
    pub diagnostics: Diagnostics<'a>,
}

/// Redacts the authentication data, because packets may be logged.
impl std::fmt::Debug for Auth<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth")
            .field("reason", &self.reason)
            .field("method", &self.method)
            .field("data", &self.data.map(|_| Redacted))
            .field("diagnostics", &self.diagnostics)
            .finish()
    }
}
