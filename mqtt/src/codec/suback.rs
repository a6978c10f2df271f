//! Encoding and decoding of the SUBACK and UNSUBACK packets.

use super::acknowledgement::{read_diagnostics, write_diagnostics};
use super::error::{DecodeError, Malformed};
use super::frame::variable_integer_bytes;
use super::reader::Reader;
use super::writer::write_length_prefixed;
use crate::packet::{Diagnostics, ReasonCodes, SubAck, UnsubAck};
use crate::reason::ReasonCode;
use crate::version::Version;

/// Reason codes allowed in an MQTT 5 SUBACK.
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

pub(super) fn decode<'a>(version: Version, body: &'a [u8]) -> Result<SubAck<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let diagnostics = read_diagnostics_if_v5(version, &mut reader)?;
    let allowed_codes = match version.is_v5() {
        true => SUBACK_V5_CODES,
        false => SUBACK_V3_CODES,
    };
    Ok(SubAck {
        packet_id,
        reasons: read_reasons(&mut reader, allowed_codes)?,
        diagnostics,
    })
}

pub(super) fn decode_unsuback<'a>(
    version: Version,
    body: &'a [u8],
) -> Result<UnsubAck<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let diagnostics = read_diagnostics_if_v5(version, &mut reader)?;
    let reasons = match version.is_v5() {
        true => read_reasons(&mut reader, UNSUBACK_CODES)?,
        false => ReasonCodes::default(),
    };
    reader.expect_end()?;
    Ok(UnsubAck {
        packet_id,
        reasons,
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

/// Reads the properties that explain the reason codes: the Reason String and user properties.
fn read_diagnostics_if_v5<'a>(
    version: Version,
    reader: &mut Reader<'a>,
) -> Result<Diagnostics<'a>, DecodeError> {
    match version.is_v5() {
        true => read_diagnostics(reader),
        false => Ok(Diagnostics::default()),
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
    // Packet type 9 (SUBACK), no flags.
    out.push(0x90);
    write_length_prefixed(out, |out| {
        out.extend_from_slice(&suback.packet_id.get().to_be_bytes());
        if version.is_v5() {
            write_length_prefixed(out, |out| write_diagnostics(&suback.diagnostics, out));
        }
        // MQTT 3 has a single code for all failures.
        out.extend(suback.reasons.iter().map(|code| match code.is_error() {
            true if !version.is_v5() => ReasonCode::UnspecifiedError.byte(),
            _ => code.byte(),
        }));
    });
}

pub(super) fn encode_unsuback(version: Version, unsuback: &UnsubAck<'_>, out: &mut Vec<u8>) {
    // Packet type 11 (UNSUBACK), no flags.
    out.push(0xb0);
    write_length_prefixed(out, |out| {
        out.extend_from_slice(&unsuback.packet_id.get().to_be_bytes());
        if version.is_v5() {
            write_length_prefixed(out, |out| write_diagnostics(&unsuback.diagnostics, out));
            out.extend_from_slice(unsuback.reasons.bytes);
        }
    });
}
