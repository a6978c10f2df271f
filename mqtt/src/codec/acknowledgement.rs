//! Encoding and decoding of PUBACK, PUBREC, PUBREL and PUBCOMP, which share a layout. Also has the
//! reason code and diagnostics helpers used by other packet types.

use super::error::DecodeError;
use super::property::{Property, PropertyReader, PropertySet, id};
use super::reader::Reader;
use super::writer::write_length_prefixed;
use crate::packet::{Acknowledgement, Diagnostics};
use crate::reason::ReasonCode;
use crate::version::Version;

const ALLOWED_PROPERTIES: PropertySet = PropertySet::new(&[id::REASON_STRING]);

/// Reason codes allowed in PUBACK and PUBREC.
pub(super) const PUBACK_PUBREC_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::NoMatchingSubscribers,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PacketIdentifierInUse,
    ReasonCode::QuotaExceeded,
    ReasonCode::PayloadFormatInvalid,
];

/// Reason codes allowed in PUBREL and PUBCOMP.
pub(super) const PUBREL_PUBCOMP_CODES: &[ReasonCode] =
    &[ReasonCode::Success, ReasonCode::PacketIdentifierNotFound];

#[inline]
pub(super) fn decode<'a>(
    version: Version,
    body: &'a [u8],
    allowed_codes: &[ReasonCode],
) -> Result<Acknowledgement<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    // MQTT 3 has no reason code, and MQTT 5 may omit it on success.
    if !version.is_v5() || reader.is_empty() {
        reader.expect_end()?;
        return Ok(Acknowledgement::new(packet_id, ReasonCode::Success));
    }
    let reason = read_reason(&mut reader, allowed_codes)?;
    let diagnostics = match reader.is_empty() {
        true => Diagnostics::default(),
        false => read_diagnostics(&mut reader)?,
    };
    reader.expect_end()?;
    Ok(Acknowledgement {
        packet_id,
        reason,
        diagnostics,
    })
}

pub(super) fn read_reason(
    reader: &mut Reader<'_>,
    allowed_codes: &[ReasonCode],
) -> Result<ReasonCode, DecodeError> {
    let code = reader.u8()?;
    let allowed = allowed_codes.iter().find(|allowed| allowed.byte() == code);
    allowed.copied().ok_or(DecodeError::ReasonCode { code })
}

/// Reads a property block that may contain only a Reason String and User Properties.
pub(super) fn read_diagnostics<'a>(
    reader: &mut Reader<'a>,
) -> Result<Diagnostics<'a>, DecodeError> {
    let mut properties = PropertyReader::read(reader, ALLOWED_PROPERTIES)?;
    let mut diagnostics = Diagnostics::default();
    while let Some(property) = properties.next()? {
        if let Property::ReasonString(text) = property {
            diagnostics.reason_string = Some(text);
        }
    }
    diagnostics.user_properties = properties.user_properties();
    Ok(diagnostics)
}

pub(super) fn encode(
    first_byte: u8,
    version: Version,
    acknowledgement: &Acknowledgement<'_>,
    out: &mut Vec<u8>,
) {
    let Acknowledgement {
        packet_id,
        reason,
        diagnostics,
    } = acknowledgement;
    out.push(first_byte);
    write_length_prefixed(out, |out| {
        out.extend_from_slice(&packet_id.get().to_be_bytes());
        let has_properties = *diagnostics != Diagnostics::default();
        if !version.is_v5() || (*reason == ReasonCode::Success && !has_properties) {
            return;
        }
        out.push(reason.byte());
        if has_properties {
            write_length_prefixed(out, |out| write_diagnostics(diagnostics, out));
        }
    });
}

pub(super) fn write_diagnostics(diagnostics: &Diagnostics<'_>, out: &mut Vec<u8>) {
    if let Some(text) = diagnostics.reason_string {
        Property::ReasonString(text).write(out);
    }
    diagnostics.user_properties.write(out);
}
