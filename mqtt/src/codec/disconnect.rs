//! Encoding and decoding of the DISCONNECT packet.

use super::acknowledgement::{read_reason, write_diagnostics};
use super::error::DecodeError;
use super::property::{Property, PropertyReader, PropertySet, id};
use super::reader::Reader;
use super::writer::write_length_prefixed;
use crate::packet::{Diagnostics, Disconnect};
use crate::reason::ReasonCode;
use crate::version::Version;

const ALLOWED_PROPERTIES: PropertySet =
    PropertySet::new(&[id::SESSION_EXPIRY, id::REASON_STRING, id::SERVER_REFERENCE]);

/// Reason codes allowed in either direction. The receiver must check that the code is valid for the
/// sender's role.
const ALLOWED_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::DisconnectWithWill,
    ReasonCode::UnspecifiedError,
    ReasonCode::MalformedPacket,
    ReasonCode::ProtocolError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::ServerBusy,
    ReasonCode::ServerShuttingDown,
    ReasonCode::BadAuthenticationMethod,
    ReasonCode::KeepAliveTimeout,
    ReasonCode::SessionTakenOver,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::TopicNameInvalid,
    ReasonCode::ReceiveMaximumExceeded,
    ReasonCode::TopicAliasInvalid,
    ReasonCode::PacketTooLarge,
    ReasonCode::MessageRateTooHigh,
    ReasonCode::QuotaExceeded,
    ReasonCode::AdministrativeAction,
    ReasonCode::PayloadFormatInvalid,
    ReasonCode::RetainNotSupported,
    ReasonCode::QoSNotSupported,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::SharedSubscriptionsNotSupported,
    ReasonCode::ConnectionRateExceeded,
    ReasonCode::MaximumConnectTime,
    ReasonCode::SubscriptionIdentifiersNotSupported,
    ReasonCode::WildcardSubscriptionsNotSupported,
];

pub(super) fn decode<'a>(version: Version, body: &'a [u8]) -> Result<Disconnect<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut disconnect = Disconnect::new(ReasonCode::Success);
    // An MQTT 3 DISCONNECT has no body. In MQTT 5, an empty body means a normal disconnection.
    if !version.is_v5() || reader.is_empty() {
        reader.expect_end()?;
        return Ok(disconnect);
    }
    disconnect.reason = read_reason(&mut reader, ALLOWED_CODES)?;
    if reader.is_empty() {
        return Ok(disconnect);
    }
    let mut properties = PropertyReader::read(&mut reader, ALLOWED_PROPERTIES)?;
    while let Some(property) = properties.next()? {
        match property {
            Property::SessionExpiry(seconds) => disconnect.session_expiry_s = Some(seconds),
            Property::ReasonString(text) => disconnect.diagnostics.reason_string = Some(text),
            Property::ServerReference(text) => disconnect.server_reference = Some(text),
            // Only User Properties remain, which are always allowed and are collected below.
            _ => {}
        }
    }
    disconnect.diagnostics.user_properties = properties.user_properties();
    reader.expect_end()?;
    Ok(disconnect)
}

pub(super) fn encode(version: Version, disconnect: &Disconnect<'_>, out: &mut Vec<u8>) {
    // Packet type 14 (DISCONNECT), no flags.
    out.push(0xe0);
    let has_properties = disconnect.session_expiry_s.is_some()
        || disconnect.server_reference.is_some()
        || disconnect.diagnostics != Diagnostics::default();
    // MQTT 5 allows omitting empty properties, and then also a reason code of `Success`.
    let omit_body = disconnect.reason == ReasonCode::Success && !has_properties;
    write_length_prefixed(out, |out| {
        if !version.is_v5() || omit_body {
            return;
        }
        out.push(disconnect.reason.byte());
        if !has_properties {
            return;
        }
        write_length_prefixed(out, |out| {
            if let Some(seconds) = disconnect.session_expiry_s {
                Property::SessionExpiry(seconds).write(out);
            }
            if let Some(text) = disconnect.server_reference {
                Property::ServerReference(text).write(out);
            }
            write_diagnostics(&disconnect.diagnostics, out);
        });
    });
}
