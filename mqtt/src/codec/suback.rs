//! Encoding and decoding of the SUBACK and UNSUBACK packets.

use super::acknowledgement::{DIAGNOSTICS_ONLY, read_diagnostics, write_diagnostics};
use crate::packet::{Diagnostics, ReasonCodes, SubAck, UnsubAck};
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::frame::variable_integer_bytes;
use crate::wire::reader::Reader;
use crate::wire::writer::write_length_prefixed;

const SUBACK_V5_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::GrantedQoS1,
    ReasonCode::GrantedQoS2,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::PacketIdentifierInUse,
    ReasonCode::QuotaExceeded,
    ReasonCode::SharedSubscriptionsNotSupported,
    ReasonCode::SubscriptionIdentifiersNotSupported,
    ReasonCode::WildcardSubscriptionsNotSupported,
];

const UNSUBACK_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::NoSubscriptionExisted,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::PacketIdentifierInUse,
];

/// An MQTT 3 SUBACK either grants a QoS or reports failure (0x80).
const SUBACK_V3_CODES: &[ReasonCode] = &[
    ReasonCode::Success,
    ReasonCode::GrantedQoS1,
    ReasonCode::GrantedQoS2,
    ReasonCode::UnspecifiedError,
];

pub(super) fn decode(version: Version, body: &[u8]) -> Result<SubAck<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut suback = read_header(version, &mut reader)?;
    suback.reasons = if version.is_v5() {
        read_reasons(&mut reader, SUBACK_V5_CODES)?
    } else {
        read_reasons(&mut reader, SUBACK_V3_CODES)?
    };
    Ok(suback)
}

pub(super) fn decode_unsuback(version: Version, body: &[u8]) -> Result<UnsubAck<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut unsuback = read_header(version, &mut reader)?;
    if version.is_v5() {
        unsuback.reasons = read_reasons(&mut reader, UNSUBACK_CODES)?;
    }
    reader.expect_end()?;
    Ok(unsuback)
}

/// Reads everything that precedes the reason codes.
fn read_header<'a>(version: Version, reader: &mut Reader<'a>) -> Result<SubAck<'a>, DecodeError> {
    let packet_id = reader.packet_id()?;
    let diagnostics = if version.is_v5() {
        read_diagnostics(reader, DIAGNOSTICS_ONLY, |_| {})?
    } else {
        Diagnostics::default()
    };
    Ok(SubAck {
        packet_id,
        reasons: ReasonCodes::default(),
        diagnostics,
    })
}

/// Reads the rest of the packet as a list of at least one reason code.
fn read_reasons<'a>(
    reader: &mut Reader<'a>,
    allowed_codes: &[ReasonCode],
) -> Result<ReasonCodes<'a>, DecodeError> {
    let bytes = reader.take_rest();
    if bytes.is_empty() {
        return Err(Malformed::Truncated.into());
    }
    let is_disallowed = |byte: &&u8| !allowed_codes.iter().any(|code| code.byte() == **byte);
    match bytes.iter().find(is_disallowed) {
        Some(code) => Err(DecodeError::ReasonCode { code: *code }),
        None => Ok(ReasonCodes { bytes }),
    }
}

/// Size of an MQTT 5 SUBACK or UNSUBACK with `code_count` reason codes and no properties. The MQTT
/// 3 equivalents are never larger.
pub(crate) const fn min_suback_bytes(code_count: usize) -> usize {
    // Two bytes for the packet ID and one for the length of the empty property block.
    let remaining = 2 + 1 + code_count;
    1 + variable_integer_bytes(remaining) + remaining
}

pub(super) fn encode(version: Version, suback: &SubAck<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&suback.packet_id.get().to_be_bytes());
    if version.is_v5() {
        write_length_prefixed(out, |out| write_diagnostics(&suback.diagnostics, out));
    }
    // MQTT 3 has a single code for all failures.
    out.extend(suback.reasons.iter().map(|code| {
        if code.is_error() && !version.is_v5() {
            ReasonCode::UnspecifiedError.byte()
        } else {
            code.byte()
        }
    }));
}

pub(super) fn encode_unsuback(version: Version, unsuback: &UnsubAck<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&unsuback.packet_id.get().to_be_bytes());
    if version.is_v5() {
        write_length_prefixed(out, |out| write_diagnostics(&unsuback.diagnostics, out));
        out.extend_from_slice(unsuback.reasons.bytes);
    }
}
