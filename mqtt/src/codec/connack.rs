//! Encoding and decoding of the CONNACK packet.

use super::acknowledgement::{read_reason, write_diagnostics};
use super::error::{DecodeError, Malformed};
use super::property::{Property, PropertyReader, PropertySet, id};
use super::reader::Reader;
use super::writer::write_length_prefixed;
use crate::packet::{ConnAck, Diagnostics, ServerCapabilities};
use crate::reason::ReasonCode;
use crate::version::Version;

const ALLOWED_PROPERTIES: PropertySet = PropertySet::new(&[
    id::SESSION_EXPIRY,
    id::RECEIVE_MAXIMUM,
    id::MAXIMUM_QOS,
    id::RETAIN_AVAILABLE,
    id::MAXIMUM_PACKET_SIZE,
    id::ASSIGNED_CLIENT_ID,
    id::TOPIC_ALIAS_MAXIMUM,
    id::REASON_STRING,
    id::WILDCARD_SUBSCRIPTIONS,
    id::SUBSCRIPTION_IDS,
    id::SHARED_SUBSCRIPTIONS,
    id::SERVER_KEEP_ALIVE,
    id::RESPONSE_INFORMATION,
    id::SERVER_REFERENCE,
    id::AUTH_METHOD,
    id::AUTH_DATA,
]);

const SESSION_PRESENT: u8 = 1;

/// Reason codes allowed in an MQTT 5 CONNACK.
const V5_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::UnspecifiedError,
    ReasonCode::MalformedPacket,
    ReasonCode::ProtocolError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::UnsupportedProtocolVersion,
    ReasonCode::ClientIdentifierNotValid,
    ReasonCode::BadUserNameOrPassword,
    ReasonCode::NotAuthorized,
    ReasonCode::ServerUnavailable,
    ReasonCode::ServerBusy,
    ReasonCode::Banned,
    ReasonCode::BadAuthenticationMethod,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PacketTooLarge,
    ReasonCode::QuotaExceeded,
    ReasonCode::PayloadFormatInvalid,
    ReasonCode::RetainNotSupported,
    ReasonCode::QoSNotSupported,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::ConnectionRateExceeded,
];

pub(super) fn decode<'a>(version: Version, body: &'a [u8]) -> Result<ConnAck<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let flags = reader.u8()?;
    let reason = read_code(version, &mut reader)?;
    if flags & !allowed_flags(version, reason) != 0 {
        return Err(Malformed::ReservedBits.into());
    }
    let mut connack = ConnAck {
        session_present: flags & SESSION_PRESENT != 0,
        reason,
        capabilities: ServerCapabilities::default(),
        diagnostics: Diagnostics::default(),
    };
    if version.is_v5() {
        read_properties(&mut reader, &mut connack)?;
    }
    reader.expect_end()?;
    Ok(connack)
}

fn read_code(version: Version, reader: &mut Reader<'_>) -> Result<ReasonCode, DecodeError> {
    if version.is_v5() {
        return read_reason(reader, V5_CODES);
    }
    let code = ReasonCode::from_v3_return_code(reader.u8()?);
    Ok(code.ok_or(Malformed::ReturnCode)?)
}

/// Mask of the acknowledge flags that may be set. MQTT 3.1 has none, and Session Present must be 0
/// when the connection is refused.
fn allowed_flags(version: Version, reason: ReasonCode) -> u8 {
    match version {
        Version::V3_1_1 | Version::V5 if reason == ReasonCode::Success => SESSION_PRESENT,
        _ => 0,
    }
}

fn read_properties<'a>(
    reader: &mut Reader<'a>,
    connack: &mut ConnAck<'a>,
) -> Result<(), DecodeError> {
    let mut properties = PropertyReader::read(reader, ALLOWED_PROPERTIES)?;
    let capabilities = &mut connack.capabilities;
    while let Some(property) = properties.next()? {
        match property {
            Property::SessionExpiry(seconds) => capabilities.session_expiry_s = Some(seconds),
            Property::ReceiveMaximum(maximum) => capabilities.receive_maximum = Some(maximum),
            Property::MaximumQoS(qos) => capabilities.maximum_qos = qos,
            Property::RetainAvailable(is_available) => capabilities.retain_available = is_available,
            Property::MaximumPacketSize(maximum) => {
                capabilities.maximum_packet_size = Some(maximum);
            }
            Property::AssignedClientId(client_id) => {
                capabilities.assigned_client_id = Some(client_id);
            }
            Property::TopicAliasMaximum(maximum) => capabilities.topic_alias_maximum = maximum,
            Property::WildcardSubscriptions(is_available) => {
                capabilities.wildcard_subscriptions = is_available;
            }
            Property::SubscriptionIds(is_available) => capabilities.subscription_ids = is_available,
            Property::SharedSubscriptions(is_available) => {
                capabilities.shared_subscriptions = is_available;
            }
            Property::ServerKeepAlive(seconds) => capabilities.server_keep_alive_s = Some(seconds),
            Property::ResponseInformation(text) => capabilities.response_information = Some(text),
            Property::ServerReference(text) => capabilities.server_reference = Some(text),
            Property::AuthMethod(method) => capabilities.auth_method = Some(method),
            Property::AuthData(data) => capabilities.auth_data = Some(data),
            Property::ReasonString(text) => connack.diagnostics.reason_string = Some(text),
            _ => {}
        }
    }
    connack.diagnostics.user_properties = properties.user_properties();
    Ok(())
}

pub(super) fn encode(version: Version, connack: &ConnAck<'_>, out: &mut Vec<u8>) {
    // Packet type 2 (CONNACK), no flags.
    out.push(0x20);
    write_length_prefixed(out, |out| {
        let flags = u8::from(connack.session_present) * SESSION_PRESENT;
        out.push(flags & allowed_flags(version, connack.reason));
        match version {
            Version::V5 => {
                out.push(connack.reason.byte());
                write_length_prefixed(out, |out| {
                    write_capabilities(&connack.capabilities, out);
                    write_diagnostics(&connack.diagnostics, out);
                });
            }
            Version::V3_1 | Version::V3_1_1 => out.push(connack.reason.to_v3_return_code()),
        }
    });
}

/// Writes the properties that differ from the standard's defaults.
fn write_capabilities(capabilities: &ServerCapabilities<'_>, out: &mut Vec<u8>) {
    let unless_default = |is_default: bool, property| (!is_default).then_some(property);
    let properties = [
        capabilities.session_expiry_s.map(Property::SessionExpiry),
        capabilities.receive_maximum.map(Property::ReceiveMaximum),
        unless_default(
            capabilities.maximum_qos == ServerCapabilities::default().maximum_qos,
            Property::MaximumQoS(capabilities.maximum_qos),
        ),
        unless_default(
            capabilities.retain_available,
            Property::RetainAvailable(false),
        ),
        capabilities
            .maximum_packet_size
            .map(Property::MaximumPacketSize),
        capabilities
            .assigned_client_id
            .map(Property::AssignedClientId),
        unless_default(
            capabilities.topic_alias_maximum == 0,
            Property::TopicAliasMaximum(capabilities.topic_alias_maximum),
        ),
        unless_default(
            capabilities.wildcard_subscriptions,
            Property::WildcardSubscriptions(false),
        ),
        unless_default(
            capabilities.subscription_ids,
            Property::SubscriptionIds(false),
        ),
        unless_default(
            capabilities.shared_subscriptions,
            Property::SharedSubscriptions(false),
        ),
        capabilities
            .server_keep_alive_s
            .map(Property::ServerKeepAlive),
        capabilities
            .response_information
            .map(Property::ResponseInformation),
        capabilities.server_reference.map(Property::ServerReference),
        capabilities.auth_method.map(Property::AuthMethod),
        capabilities.auth_data.map(Property::AuthData),
    ];
    for property in properties.into_iter().flatten() {
        property.write(out);
    }
}
