//! Encoding and decoding of PUBACK, PUBREC, PUBREL and PUBCOMP, which share a layout. Also has the
//! reason code and diagnostics helpers used by other packet types.

use crate::packet::{Acknowledgement, Diagnostics};
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::DecodeError;
use crate::wire::property::{Property, PropertyReader, PropertySet, id};
use crate::wire::reader::Reader;
use crate::wire::writer::write_length_prefixed;

pub(super) const DIAGNOSTICS_ONLY: PropertySet = PropertySet::new(&[id::REASON_STRING]);

pub(crate) const PUBACK_PUBREC_CODES: &[ReasonCode] = &[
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

pub(super) const PUBREL_PUBCOMP_CODES: &[ReasonCode] =
    &[ReasonCode::Success, ReasonCode::PacketIdentifierNotFound];

#[inline]
pub(super) fn decode<'a>(
    version: Version,
    body: &'a [u8],
    allowed_codes: &[ReasonCode],
) -> Result<Acknowledgement<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut ack = Acknowledgement::new(reader.packet_id()?, ReasonCode::Success);
    // MQTT 3 has no reason code, and MQTT 5 may omit it on success.
    if version.is_v5() && !reader.is_empty() {
        ack.reason = read_reason(&mut reader, allowed_codes)?;
        if !reader.is_empty() {
            ack.diagnostics = read_diagnostics(&mut reader, DIAGNOSTICS_ONLY, |_| {})?;
        }
    }
    reader.expect_end()?;
    Ok(ack)
}

pub(super) fn read_reason(
    reader: &mut Reader<'_>,
    allowed_codes: &[ReasonCode],
) -> Result<ReasonCode, DecodeError> {
    let code = reader.u8()?;
    let allowed = allowed_codes.iter().find(|allowed| allowed.byte() == code);
    allowed.copied().ok_or(DecodeError::ReasonCode { code })
}

/// Reads a property block. Passes each property but the Reason String to `visit`.
pub(super) fn read_diagnostics<'a>(
    reader: &mut Reader<'a>,
    allowed: PropertySet,
    mut visit: impl FnMut(Property<'a>),
) -> Result<Diagnostics<'a>, DecodeError> {
    let mut properties = PropertyReader::read(reader, allowed)?;
    let mut diagnostics = Diagnostics::default();
    while let Some(property) = properties.next()? {
        match property {
            Property::ReasonString(text) => diagnostics.reason_string = Some(text),
            other => visit(other),
        }
    }
    diagnostics.user_properties = properties.user_properties();
    Ok(diagnostics)
}

pub(super) fn encode(version: Version, ack: &Acknowledgement<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&ack.packet_id.get().to_be_bytes());
    let has_properties = ack.diagnostics != Diagnostics::default();
    if !version.is_v5() || (ack.reason == ReasonCode::Success && !has_properties) {
        return;
    }
    out.push(ack.reason.byte());
    if has_properties {
        write_length_prefixed(out, |out| write_diagnostics(&ack.diagnostics, out));
    }
}

pub(super) fn write_diagnostics(diagnostics: &Diagnostics<'_>, out: &mut Vec<u8>) {
    if let Some(text) = diagnostics.reason_string {
        Property::ReasonString(text).write(out);
    }
    diagnostics.user_properties.write(out);
}
