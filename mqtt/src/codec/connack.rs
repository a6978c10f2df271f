//! Encoding and decoding of the CONNACK packet.

use quorate_model::retained::QoS;

use super::acknowledgement::{read_diagnostics, read_reason, write_diagnostics};
use crate::packet::{ConnAck, ServerCapabilities};
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::property::{Property, PropertySet, id, write_present};
use crate::wire::reader::Reader;
use crate::wire::writer::write_length_prefixed;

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
    let mut connack = ConnAck::new(reason);
    connack.session_present = flags & SESSION_PRESENT != 0;
    if version.is_v5() {
        let visit = |property| set_capability(&mut connack.capabilities, property);
        connack.diagnostics = read_diagnostics(&mut reader, ALLOWED_PROPERTIES, visit)?;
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

fn set_capability<'a>(server: &mut ServerCapabilities<'a>, property: Property<'a>) {
    match property {
        Property::SessionExpiry(seconds) => server.session_expiry_s = Some(seconds),
        Property::ReceiveMaximum(maximum) => server.receive_maximum = Some(maximum),
        Property::MaximumQoS(qos) => server.maximum_qos = qos,
        Property::RetainAvailable(flag) => server.retain_available = flag,
        Property::MaximumPacketSize(maximum) => server.maximum_packet_size = Some(maximum),
        Property::AssignedClientId(id) => server.assigned_client_id = Some(id),
        Property::TopicAliasMaximum(maximum) => server.topic_alias_maximum = maximum,
        Property::WildcardSubscriptions(flag) => server.wildcard_subscriptions = flag,
        Property::SubscriptionIds(flag) => server.subscription_ids = flag,
        Property::SharedSubscriptions(flag) => server.shared_subscriptions = flag,
        Property::ServerKeepAlive(seconds) => server.server_keep_alive_s = Some(seconds),
        Property::ResponseInformation(text) => server.response_information = Some(text),
        Property::ServerReference(text) => server.server_reference = Some(text),
        Property::AuthMethod(method) => server.auth_method = Some(method),
        Property::AuthData(data) => server.auth_data = Some(data),
        _ => {}
    }
}

pub(super) fn encode(version: Version, connack: &ConnAck<'_>, out: &mut Vec<u8>) {
    let flags = u8::from(connack.session_present) * SESSION_PRESENT;
    out.push(flags & allowed_flags(version, connack.reason));
    if !version.is_v5() {
        return out.push(connack.reason.to_v3_return_code());
    }
    out.push(connack.reason.byte());
    write_length_prefixed(out, |out| {
        write_capabilities(&connack.capabilities, out);
        write_diagnostics(&connack.diagnostics, out);
    });
}

/// Writes the properties that differ from the standard's defaults.
fn write_capabilities(server: &ServerCapabilities<'_>, out: &mut Vec<u8>) {
    let qos = server.maximum_qos;
    let alias_maximum = server.topic_alias_maximum;
    let properties = [
        server.session_expiry_s.map(Property::SessionExpiry),
        server.receive_maximum.map(Property::ReceiveMaximum),
        (qos != QoS::ExactlyOnce).then_some(Property::MaximumQoS(qos)),
        (!server.retain_available).then_some(Property::RetainAvailable(false)),
        server.maximum_packet_size.map(Property::MaximumPacketSize),
        server.assigned_client_id.map(Property::AssignedClientId),
        (alias_maximum != 0).then_some(Property::TopicAliasMaximum(alias_maximum)),
        (!server.wildcard_subscriptions).then_some(Property::WildcardSubscriptions(false)),
        (!server.subscription_ids).then_some(Property::SubscriptionIds(false)),
        (!server.shared_subscriptions).then_some(Property::SharedSubscriptions(false)),
        server.server_keep_alive_s.map(Property::ServerKeepAlive),
        server
            .response_information
            .map(Property::ResponseInformation),
        server.server_reference.map(Property::ServerReference),
        server.auth_method.map(Property::AuthMethod),
        server.auth_data.map(Property::AuthData),
    ];
    write_present(properties, out);
}
