//! Packet decoding errors and the MQTT reason codes that they map to.

use thiserror::Error;

use crate::reason::ReasonCode;

/// Why a packet could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    #[error("malformed packet: {0}")]
    Malformed(#[from] Malformed),
    #[error("protocol error: duplicate property 0x{id:02x}")]
    DuplicateProperty { id: u8 },
    #[error("malformed packet: property 0x{id:02x} is not allowed in this packet type")]
    MisplacedProperty { id: u8 },
    #[error("protocol error: invalid value {value} for property 0x{id:02x}")]
    PropertyValue { id: u8, value: u32 },
    #[error("protocol error: packet contains no topic filter")]
    NoFilter,
    #[error("protocol error: invalid requested QoS 3")]
    RequestedQoS,
    #[error("protocol error: invalid Retain Handling value 3")]
    RetainHandling,
    #[error("protocol error: reason code 0x{code:02x} is not allowed in this packet type")]
    ReasonCode { code: u8 },
    #[error("protocol error: authentication data or AUTH without an authentication method")]
    NoAuthMethod,
    #[error("protocol error: AUTH is not supported at protocol level {level}")]
    AuthInVersion3 { level: u8 },
    #[error("unsupported MQTT protocol level {level}")]
    UnknownVersion { level: u8 },
    #[error("protocol error: PUBLISH has neither a topic nor a topic alias")]
    NoTopic,
    #[error("protocol error: first packet is not a CONNECT")]
    NotConnect,
    #[error("invalid topic alias 0")]
    TopicAliasZero,
    #[error("invalid topic name: {0}")]
    TopicName(&'static str),
    #[error("packet of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge { bytes: usize, limit: usize },
}

/// The ways in which a packet can be malformed (reason code 0x81).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Malformed {
    #[error("unexpected end of packet")]
    Truncated,
    #[error("trailing bytes after the last field")]
    TrailingBytes,
    #[error("variable byte integer is too long or not minimally encoded")]
    VariableInteger,
    #[error("string is not valid UTF-8")]
    Utf8,
    #[error("string contains U+0000")]
    Nul,
    #[error("reserved packet type (0 or 15)")]
    ReservedType,
    #[error("invalid fixed header flags")]
    Flags,
    #[error("invalid QoS 3")]
    QoS,
    #[error("DUP flag set on a QoS 0 message")]
    DuplicateQoS0,
    #[error("packet identifier is 0")]
    PacketIdZero,
    #[error("invalid combination of connect flags")]
    ConnectFlags,
    #[error("protocol name is not MQTT")]
    ProtocolName,
    #[error("unknown property")]
    UnknownProperty,
    #[error("reserved bits are set")]
    ReservedBits,
    #[error("unknown return code")]
    ReturnCode,
}

impl DecodeError {
    /// The reason code to send in the CONNACK or DISCONNECT.
    pub const fn reason(&self) -> ReasonCode {
        match self {
            // MQTT 5 section 2.2.2.2: a property that is invalid for the packet type is a Malformed
            // Packet. A duplicate property is a Protocol Error.
            Self::Malformed(_) | Self::MisplacedProperty { .. } => ReasonCode::MalformedPacket,
            Self::UnknownVersion { .. } => ReasonCode::UnsupportedProtocolVersion,
            Self::TopicName(_) => ReasonCode::TopicNameInvalid,
            Self::TopicAliasZero => ReasonCode::TopicAliasInvalid,
            Self::TooLarge { .. } => ReasonCode::PacketTooLarge,
            Self::DuplicateProperty { .. }
            | Self::PropertyValue { .. }
            | Self::NoFilter
            | Self::NoTopic
            | Self::NotConnect
            | Self::RequestedQoS
            | Self::RetainHandling
            | Self::ReasonCode { .. }
            | Self::NoAuthMethod
            | Self::AuthInVersion3 { .. } => ReasonCode::ProtocolError,
        }
    }
}
