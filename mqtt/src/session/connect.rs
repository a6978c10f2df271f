//! CONNECT negotiation: validates a client's request against the broker's limits, derives the
//! session parameters and builds the CONNACK.

use std::num::NonZeroU16;

use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::tenant::PREFIX_BYTES;
use quorate_model::text::{MAX_TEXT_BYTES, has_byte_order_mark};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use thiserror::Error;

use super::will::Will;
use crate::codec::frame::{MAX_FIXED_HEADER_BYTES, MAX_VARIABLE_INTEGER};
use crate::codec::{PublishHead, encode_within, min_suback_bytes};
use crate::limits::Limits;
use crate::packet::{CLUSTER_PROPERTY, ConnAck, Connect, LastWill, Packet, ServerCapabilities};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::version::Version;

/// Size of the largest packet that MQTT can encode.
const PROTOCOL_MAX_PACKET_BYTES: u32 = (MAX_FIXED_HEADER_BYTES + MAX_VARIABLE_INTEGER) as u32;

/// The send quota of a client that states none. Consumers such as Telegraf acknowledge nothing
/// until they have a batch of 1,000.
const DEFAULT_SEND_QUOTA: u16 = 1_024;
/// The same for QoS 2, at which a device must remember each packet ID, often in a small table.
const DEFAULT_QOS2_SEND_QUOTA: u16 = 32;
/// The most that a client can ask for at QoS 2, because each checkpoint lists these messages.
const MAX_QOS2_SEND_QUOTA: u16 = 1_024;
/// Multiplies the Receive Maximum of a bridge, which carries a whole fleet over a long distance. A
/// client that poses as one gets no more than with MQTT 3, which has no Receive Maximum.
const CONNECTOR_RECEIVE_FACTOR: NonZeroU16 = NonZeroU16::MIN.saturating_add(15);

/// The limits and options of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NegotiatedLimits {
    pub version: Version,
    /// The client is another broker. Its subscriptions are No Local and Retain As Published.
    pub is_bridge: bool,
    /// The client is a sink or source of a Quorate cluster: its CONNECT has the [`CLUSTER_PROPERTY`].
    pub is_connector: bool,
    /// The Receive Maximum in the client's CONNECT.
    pub client_receive_maximum: Option<NonZeroU16>,
    /// The operator's limit on the unacknowledged QoS 1 and 2 messages sent to the client.
    pub max_inflight: Option<NonZeroU16>,
    /// Maximum number of unacknowledged QoS 1 and 2 messages received from the client. `None` for
    /// MQTT 3.
    pub receive_maximum: Option<NonZeroU16>,
    /// The client's Maximum Packet Size, or the protocol's maximum if it set none.
    pub max_packet_bytes: u32,
    /// Maximum number of topic aliases that the broker may use in messages to the client.
    pub max_outbound_aliases: u16,
    /// Idle time after which the client is disconnected: the keep-alive interval times a
    /// configurable factor, which is 1.5 in the standard. 0 disables the timeout.
    pub keep_alive_timeout_ms: u32,
    /// Request Problem Information: whether the client wants reason strings and user properties on
    /// failures.
    pub problem_information: bool,
}

impl NegotiatedLimits {
    /// Maximum number of unacknowledged messages sent to the client.
    pub fn send_quota(&self) -> usize {
        self.send_quota_for(QoS::AtLeastOnce)
    }

    /// A message with this QoS waits while the client has this many unacknowledged ones.
    pub fn send_quota_for(&self, qos: QoS) -> usize {
        let quota = match (self.max_inflight, self.client_receive_maximum, qos) {
            (Some(configured), _, _) => configured.get(),
            (None, Some(_), QoS::ExactlyOnce) => MAX_QOS2_SEND_QUOTA,
            (None, Some(requested), _) => requested.get(),
            (None, None, QoS::ExactlyOnce) => DEFAULT_QOS2_SEND_QUOTA,
            (None, None, _) => DEFAULT_SEND_QUOTA,
        };
        self.max_packet_ids().min(usize::from(quota))
    }

    /// The most packet IDs that the protocol lets the broker have in flight to this client.
    pub(super) fn max_packet_ids(&self) -> usize {
        let requested = self.client_receive_maximum.unwrap_or(NonZeroU16::MAX);
        usize::from(requested.get().min(PacketId::SEQUENTIAL_COUNT))
    }

    /// Whether the packet fits the client's Maximum Packet Size, if necessary after dropping its
    /// User Properties and Reason String.
    pub fn fits_packet(&self, packet: &Packet<'_>) -> bool {
        let limit = self.max_packet_bytes;
        if limit == PROTOCOL_MAX_PACKET_BYTES {
            return true;
        }
        let limit = limit as usize;
        encode_within(self.version, packet, limit, &mut Vec::new()).is_ok()
    }

    pub(super) fn fits_publish(&self, head: &PublishHead<'_>) -> bool {
        // The prefix of a stream or queue can make a topic too long to encode.
        head.topic.len() <= usize::from(u16::MAX)
            && head.packet_bytes() <= self.max_packet_bytes as usize
    }

    pub(super) fn fits_suback_or_unsuback(&self, filter_count: usize) -> bool {
        min_suback_bytes(filter_count) <= self.max_packet_bytes as usize
    }
}

/// The result of negotiating a valid CONNECT. The caller still has to authenticate the client and
/// take over any existing connection with the same client ID.
#[derive(Debug)]
pub struct ConnectParams {
    pub client_id: ClientId,
    pub negotiated: NegotiatedLimits,
    pub clean_start: bool,
    pub session_expiry_s: u32,
    pub will: Option<Box<Will>>,
    /// The MQTT 5 Authentication Method, if the client asked for enhanced authentication.
    pub auth_method: Option<Box<str>>,
    overrides: ConnAckOverrides,
}

/// Values that the broker assigned or changed, and must therefore report in the CONNACK.
#[derive(Debug, Default)]
struct ConnAckOverrides {
    /// The broker generated the client ID.
    assigned_client_id: bool,
    /// The session expiry interval differs from the requested one.
    session_expiry: bool,
    server_keep_alive_s: Option<u16>,
    response_information: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ConnectRefusal {
    #[error("client ID is empty; MQTT 3.1 and non-clean MQTT 3.1.1 sessions require one")]
    NoClientId,
    #[error("client ID is longer than {limit} bytes")]
    ClientIdTooLong { limit: usize },
    #[error(
        "client ID is reserved: it names a shared subscription, or has the prefix of events or tenants"
    )]
    ReservedClientId,
    #[error("client ID contains U+FEFF, and mqtt.allow_byte_order_mark is false")]
    ClientIdByteOrderMark,
    #[error("will QoS exceeds the broker's maximum QoS")]
    WillQoS,
    #[error("will has the retain flag set, but retained messages are disabled")]
    WillRetain,
    #[error("will topic is invalid")]
    WillTopic,
    #[error("a will property contains a control character or a non-character")]
    WillProperty,
    #[error("will contains U+FEFF, and mqtt.allow_byte_order_mark is false")]
    WillByteOrderMark,
    #[error("will payload is declared as UTF-8 but is not valid UTF-8")]
    WillPayload,
}

impl ConnectRefusal {
    pub const fn reason(&self) -> ReasonCode {
        match self {
            Self::NoClientId
            | Self::ClientIdTooLong { .. }
            | Self::ReservedClientId
            | Self::ClientIdByteOrderMark => ReasonCode::ClientIdentifierNotValid,
            Self::WillQoS => ReasonCode::QoSNotSupported,
            Self::WillRetain => ReasonCode::RetainNotSupported,
            Self::WillTopic => ReasonCode::TopicNameInvalid,
            Self::WillProperty => ReasonCode::MalformedPacket,
            Self::WillByteOrderMark => ReasonCode::ImplementationSpecificError,
            Self::WillPayload => ReasonCode::PayloadFormatInvalid,
        }
    }
}

impl ConnectParams {
    /// Validates `connect` and applies `limits` to it. `generate_id` must return an unused client
    /// ID, and is called only if the client did not supply one.
    pub fn negotiate(
        connect: &Connect<'_>,
        limits: &Limits,
        generate_id: impl FnOnce() -> ClientId,
    ) -> Result<Self, ConnectRefusal> {
        let mut overrides = ConnAckOverrides::default();
        let client_id = match ClientId::new(connect.client_id) {
            Ok(client_id) => client_id,
            // The codec has already validated the string, so only its prefix can be at fault.
            Err(_) if !connect.client_id.is_empty() => {
                return Err(ConnectRefusal::ReservedClientId);
            }
            Err(_) if may_assign_client_id(connect) => {
                overrides.assigned_client_id = true;
                generate_id()
            }
            Err(_) => return Err(ConnectRefusal::NoClientId),
        };
        if client_id.as_str().len() > limits.max_client_id_bytes {
            let limit = limits.max_client_id_bytes;
            return Err(ConnectRefusal::ClientIdTooLong { limit });
        }
        if is_reserved(client_id.as_str()) {
            return Err(ConnectRefusal::ReservedClientId);
        }
        // The ID is part of the topics of the client's events.
        if !limits.allows_byte_order_mark && has_byte_order_mark(client_id.as_str().as_bytes()) {
            return Err(ConnectRefusal::ClientIdByteOrderMark);
        }
        let will = connect.will.as_ref();
        let will = will.map(|will| check_will(will, limits)).transpose()?;
        let session_expiry_s = session_expiry_s(connect, limits);
        overrides.session_expiry = connect.session_expiry_s.unwrap_or(0) != session_expiry_s;
        let keep_alive_s = keep_alive_s(connect, limits);
        overrides.server_keep_alive_s =
            (keep_alive_s != connect.keep_alive_s).then_some(keep_alive_s);
        if connect.request_response_information {
            overrides.response_information = response_information(&client_id, limits);
        }
        Ok(Self {
            negotiated: negotiate_limits(connect, keep_alive_s, limits),
            client_id,
            clean_start: connect.clean_start,
            session_expiry_s,
            will,
            auth_method: connect.auth_method.map(Into::into),
            overrides,
        })
    }

    /// Qualifies the client ID and the will's topic, once the client's tenant is known.
    pub fn enter_tenant(&mut self, tenant: TenantId) -> Result<(), ConnectRefusal> {
        if tenant.is_default() {
            return Ok(());
        }
        let limit = MAX_TEXT_BYTES - PREFIX_BYTES;
        let client_id = ClientId::in_tenant(tenant, self.client_id.as_str());
        self.client_id = client_id.map_err(|_| ConnectRefusal::ClientIdTooLong { limit })?;
        if let Some(will) = &mut self.will {
            let topic = TopicName::in_tenant(tenant, will.message().topic());
            will.set_topic(&topic.map_err(|_| ConnectRefusal::WillTopic)?);
        }
        Ok(())
    }

    /// Builds the CONNACK that accepts the connection.
    pub fn connack<'a>(
        &'a self,
        session_present: bool,
        auth_data: Option<&'a [u8]>,
        limits: &Limits,
    ) -> ConnAck<'a> {
        let overrides = &self.overrides;
        ConnAck {
            session_present,
            capabilities: ServerCapabilities {
                session_expiry_s: overrides.session_expiry.then_some(self.session_expiry_s),
                receive_maximum: self.negotiated.receive_maximum,
                maximum_qos: limits.max_qos,
                retain_available: limits.retain_available,
                maximum_packet_size: limits.max_packet_bytes.try_into().ok(),
                assigned_client_id: overrides.assigned_client_id.then(|| self.client_id.plain()),
                topic_alias_maximum: limits.topic_alias_maximum,
                wildcard_subscriptions: limits.wildcard_subscriptions,
                shared_subscriptions: limits.shared_subscriptions,
                server_keep_alive_s: overrides.server_keep_alive_s,
                response_information: overrides.response_information.as_deref(),
                auth_method: self.auth_method.as_deref(),
                auth_data,
                ..ServerCapabilities::default()
            },
            ..ConnAck::new(ReasonCode::Success)
        }
    }
}

/// Whether clients are denied this ID. The admin API lists a logged group under its shared filter
/// among the sessions, where a client of the same name could not be told from it.
fn is_reserved(client_id: &str) -> bool {
    let names_group = client_id.starts_with("$share/") && TopicFilter::new(client_id).is_ok();
    names_group || client_id.starts_with("$SYS/events/")
}

fn may_assign_client_id(connect: &Connect<'_>) -> bool {
    match connect.version {
        Version::V3_1 => false,
        Version::V3_1_1 => connect.clean_start,
        Version::V5 => true,
    }
}

fn session_expiry_s(connect: &Connect<'_>, limits: &Limits) -> u32 {
    let requested = match connect.version {
        Version::V5 => connect.session_expiry_s.unwrap_or(0),
        Version::V3_1 | Version::V3_1_1 if connect.clean_start => 0,
        Version::V3_1 | Version::V3_1_1 => limits.session_expiry_v3_s,
    };
    requested.min(limits.session_expiry_max_s)
}

/// The effective keep-alive interval. The server's override applies only to MQTT 5: an MQTT 3
/// client cannot be told about it and would time out while following its own interval.
fn keep_alive_s(connect: &Connect<'_>, limits: &Limits) -> u16 {
    let server_override = limits.server_keep_alive_s;
    let server_override = server_override.filter(|_| connect.version.is_v5());
    server_override.unwrap_or(connect.keep_alive_s)
}

/// The prefix for the client's response topics. `None` if none is configured or the client ID would
/// make it an invalid topic name.
fn response_information(client_id: &ClientId, limits: &Limits) -> Option<String> {
    let prefix = limits.response_prefix.as_deref()?;
    let topic = format!("{prefix}{}", client_id.as_str());
    TopicName::new(topic.as_str()).is_ok().then_some(topic)
}

fn negotiate_limits(connect: &Connect<'_>, keep_alive_s: u16, limits: &Limits) -> NegotiatedLimits {
    let version = connect.version;
    let percent = u64::from(limits.keep_alive_percent);
    // The factor 10 is 1000 ms per second divided by 100 %.
    let keep_alive_ms = u64::from(keep_alive_s) * 10 * percent;
    let mut user_properties = connect.user_properties.iter();
    let is_connector = user_properties.any(|(name, _)| name == CLUSTER_PROPERTY);
    let mut receive_maximum = limits.receive_maximum;
    if is_connector {
        receive_maximum = receive_maximum.saturating_mul(CONNECTOR_RECEIVE_FACTOR);
    }
    NegotiatedLimits {
        version,
        is_bridge: connect.is_bridge,
        is_connector,
        client_receive_maximum: connect.receive_maximum,
        max_inflight: limits.max_inflight,
        receive_maximum: version.is_v5().then_some(receive_maximum),
        max_packet_bytes: connect
            .maximum_packet_size
            .map_or(PROTOCOL_MAX_PACKET_BYTES, |maximum| {
                maximum.get().min(PROTOCOL_MAX_PACKET_BYTES)
            }),
        max_outbound_aliases: connect
            .topic_alias_maximum
            .min(limits.topic_aliases_to_client),
        keep_alive_timeout_ms: u32::try_from(keep_alive_ms).unwrap_or(u32::MAX),
        problem_information: connect.request_problem_information,
    }
}

fn check_will(will: &LastWill<'_>, limits: &Limits) -> Result<Box<Will>, ConnectRefusal> {
    if will.qos > limits.max_qos {
        return Err(ConnectRefusal::WillQoS);
    }
    if will.retain && !limits.retain_available {
        return Err(ConnectRefusal::WillRetain);
    }
    if TopicName::new(will.topic).is_err()
        || limits.has_too_many_levels(will.topic)
        || limits.forbids_text(will.topic)
    {
        return Err(ConnectRefusal::WillTopic);
    }
    if limits.forbids_properties(&will.properties) {
        return Err(ConnectRefusal::WillProperty);
    }
    let declared_utf8 = will.properties.payload_is_utf8 == Some(true);
    if declared_utf8 && str::from_utf8(will.payload).is_err() {
        return Err(ConnectRefusal::WillPayload);
    }
    let will = Will::new(will);
    let message = will.message();
    if limits.forbids_byte_order_mark(message.topic(), message.properties()) {
        return Err(ConnectRefusal::WillByteOrderMark);
    }
    Ok(Box::new(will))
}
