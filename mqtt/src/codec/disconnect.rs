//! Encoding and decoding of the DISCONNECT packet.

use super::acknowledgement::{read_diagnostics, read_reason, write_diagnostics};
use crate::packet::{Diagnostics, Disconnect};
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::DecodeError;
use crate::wire::property::{Property, PropertySet, id, write_present};
use crate::wire::reader::Reader;
use crate::wire::writer::write_length_prefixed;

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
    if version.is_v5() && !reader.is_empty() {
        disconnect.reason = read_reason(&mut reader, ALLOWED_CODES)?;
        if !reader.is_empty() {
            let visit = |property: Property<'a>| match property {
                Property::SessionExpiry(seconds) => disconnect.session_expiry_s = Some(seconds),
                Property::ServerReference(text) => disconnect.server_reference = Some(text),
                _ => {}
            };
            disconnect.diagnostics = read_diagnostics(&mut reader, ALLOWED_PROPERTIES, visit)?;
        }
    }
    reader.expect_end()?;
    Ok(disconnect)
}

pub(super) fn encode(version: Version, disconnect: &Disconnect<'_>, out: &mut Vec<u8>) {
    let has_properties = disconnect.session_expiry_s.is_some()
        || disconnect.server_reference.is_some()
        || disconnect.diagnostics != Diagnostics::default();
    // MQTT 5 allows omitting empty properties, and then also a reason code of `Success`.
    if !version.is_v5() || (disconnect.reason == ReasonCode::Success && !has_properties) {
        return;
    }
    out.push(disconnect.reason.byte());
    if has_properties {
        write_length_prefixed(out, |out| {
            let expiry = disconnect.session_expiry_s.map(Property::SessionExpiry);
            let server = disconnect.server_reference.map(Property::ServerReference);
            write_present([expiry, server], out);
            write_diagnostics(&disconnect.diagnostics, out);
        });
    }
}
