//! Strict encoder and decoder for MQTT 3.1, 3.1.1 and 5.0 packets.
//!
//! ```text
//! bytes -- frame::split --> Frame -- decode --> Packet, borrowed from the bytes
//! Packet -- encode --> bytes, appended to a buffer
//! ```
//!
//! Invalid input yields a [`DecodeError`], which maps to the reason code for the DISCONNECT or
//! CONNACK. A decoded packet is well-formed: its strings are valid MQTT strings and its topics are
//! valid topic names. Only the syntax of topic filters is left for the caller to check.

mod acknowledgement;
mod auth;
mod connack;
mod connect;
mod disconnect;
pub mod lenient;
mod publish;
mod suback;
mod subscribe;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use acknowledgement::PUBACK_PUBREC_CODES;
use acknowledgement::PUBREL_PUBCOMP_CODES;
pub use connect::decode_connect;
pub use publish::{PublishHead, parse_properties, write_properties};
pub(crate) use suback::min_suback_bytes;
use thiserror::Error;

pub use crate::wire::property::set_user_properties;

use crate::packet::{Diagnostics, Packet};
use crate::version::Version;
pub use crate::wire::error::{DecodeError, Malformed};
pub use crate::wire::frame;
use crate::wire::frame::{Frame, MAX_FIXED_HEADER_BYTES, MAX_VARIABLE_INTEGER};
pub use crate::wire::property::{SubscriptionIds, UserProperties};
use crate::wire::writer::write_length_prefixed;

/// Decodes a packet on a connection whose protocol version is known. Use `decode_connect` for the
/// first packet.
#[inline]
pub fn decode<'a>(version: Version, frame: Frame<'a>) -> Result<Packet<'a>, DecodeError> {
    let Frame { first_byte, body } = frame;
    if first_byte >> 4 == publish::PACKET_TYPE {
        return Ok(Packet::Publish(publish::decode(version, frame)?));
    }
    check_flags(version, first_byte)?;
    let ack = |allowed_codes| acknowledgement::decode(version, body, allowed_codes);
    Ok(match first_byte >> 4 {
        1 => Packet::Connect(decode_connect(frame)?),
        2 => Packet::ConnAck(connack::decode(version, body)?),
        4 => Packet::PubAck(ack(PUBACK_PUBREC_CODES)?),
        5 => Packet::PubRec(ack(PUBACK_PUBREC_CODES)?),
        6 => Packet::PubRel(ack(PUBREL_PUBCOMP_CODES)?),
        7 => Packet::PubComp(ack(PUBREL_PUBCOMP_CODES)?),
        8 => Packet::Subscribe(subscribe::decode(version, body)?),
        9 => Packet::SubAck(suback::decode(version, body)?),
        10 => Packet::Unsubscribe(subscribe::decode_unsubscribe(version, body)?),
        11 => Packet::UnsubAck(suback::decode_unsuback(version, body)?),
        12 => expect_empty_body(body, Packet::PingReq)?,
        13 => expect_empty_body(body, Packet::PingResp)?,
        14 => Packet::Disconnect(disconnect::decode(version, body)?),
        15 => Packet::Auth(auth::decode(version, body)?),
        _ => return Err(Malformed::ReservedType.into()),
    })
}

/// Checks the fixed header flags, which are constant for every packet type but PUBLISH. MQTT 3.1
/// also allows DUP on a retransmitted PUBREL (6), SUBSCRIBE (8) or UNSUBSCRIBE (10).
fn check_flags(version: Version, first_byte: u8) -> Result<(), Malformed> {
    let packet_type = first_byte >> 4;
    let flags = first_byte & 0x0f;
    let expected = match packet_type {
        6 | 8 | 10 => 0b0010,
        _ => 0,
    };
    let allowed_dup_flag = match (version, packet_type) {
        (Version::V3_1, 6 | 8 | 10) => 0b1000,
        _ => 0,
    };
    if flags & !allowed_dup_flag == expected {
        Ok(())
    } else {
        Err(Malformed::Flags)
    }
}

fn expect_empty_body<'a>(body: &[u8], packet: Packet<'a>) -> Result<Packet<'a>, Malformed> {
    if body.is_empty() {
        Ok(packet)
    } else {
        Err(Malformed::TrailingBytes)
    }
}

/// The packet exceeds the receiver's size limit even without its optional diagnostics (reason
/// string and user properties).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("packet of {bytes} bytes exceeds the receiver's limit of {limit} bytes")]
pub struct TooLarge {
    pub bytes: usize,
    pub limit: usize,
}

/// Appends the encoded packet to `out`.
///
/// # Panics
/// If the packet or one of its fields exceeds the maximum length that MQTT can encode.
pub fn encode(version: Version, packet: &Packet<'_>, out: &mut Vec<u8>) {
    out.push(first_byte(packet));
    write_length_prefixed(out, |out| match packet {
        Packet::Connect(connect) => connect::encode(connect, out),
        Packet::ConnAck(connack) => connack::encode(version, connack, out),
        Packet::Publish(publish) => publish::encode(version, publish, out),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            acknowledgement::encode(version, ack, out);
        }
        Packet::Subscribe(subscribe) => subscribe::encode(version, subscribe, out),
        Packet::SubAck(suback) => suback::encode(version, suback, out),
        Packet::Unsubscribe(request) => subscribe::encode_unsubscribe(version, request, out),
        Packet::UnsubAck(unsuback) => suback::encode_unsuback(version, unsuback, out),
        Packet::PingReq | Packet::PingResp => {}
        Packet::Disconnect(disconnect) => disconnect::encode(version, disconnect, out),
        Packet::Auth(auth) => auth::encode(auth, out),
    });
}

/// The packet type and flags.
fn first_byte(packet: &Packet<'_>) -> u8 {
    match packet {
        Packet::Connect(_) => connect::FIRST_BYTE,
        Packet::ConnAck(_) => 0x20,
        Packet::Publish(packet) => publish::first_byte(packet.duplicate, packet.qos, packet.retain),
        Packet::PubAck(_) => 0x40,
        Packet::PubRec(_) => 0x50,
        Packet::PubRel(_) => 0x62,
        Packet::PubComp(_) => 0x70,
        Packet::Subscribe(_) => 0x82,
        Packet::SubAck(_) => 0x90,
        Packet::Unsubscribe(_) => 0xa2,
        Packet::UnsubAck(_) => 0xb0,
        Packet::PingReq => 0xc0,
        Packet::PingResp => 0xd0,
        Packet::Disconnect(_) => 0xe0,
        Packet::Auth(_) => 0xf0,
    }
}

/// Appends the encoded packet to `out`, using at most `limit` bytes.
///
/// To make it fit, drops first its user properties and then its reason string. A PUBLISH is never
/// shortened. On error, `out` is unchanged.
pub fn encode_within(
    version: Version,
    packet: &Packet<'_>,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<(), TooLarge> {
    let start = out.len();
    let limit = limit.min(MAX_FIXED_HEADER_BYTES + MAX_VARIABLE_INTEGER);
    encode(version, packet, out);
    let mut bytes = out.len() - start;
    if bytes <= limit {
        return Ok(());
    }
    let mut stripped = packet.clone();
    while bytes > limit {
        out.truncate(start);
        if !strip_next_diagnostic(&mut stripped) {
            return Err(TooLarge { bytes, limit });
        }
        encode(version, &stripped, out);
        bytes = out.len() - start;
    }
    Ok(())
}

/// Removes the user properties or, if there are none, the reason string. Returns `false` if there
/// is nothing left to remove.
fn strip_next_diagnostic(packet: &mut Packet<'_>) -> bool {
    let Some(diagnostics) = diagnostics_mut(packet) else {
        return false;
    };
    if !diagnostics.user_properties.is_empty() {
        diagnostics.user_properties = UserProperties::default();
        return true;
    }
    diagnostics.reason_string.take().is_some()
}

fn diagnostics_mut<'p, 'a>(packet: &'p mut Packet<'a>) -> Option<&'p mut Diagnostics<'a>> {
    match packet {
        Packet::ConnAck(connack) => Some(&mut connack.diagnostics),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            Some(&mut ack.diagnostics)
        }
        Packet::SubAck(ack) | Packet::UnsubAck(ack) => Some(&mut ack.diagnostics),
        Packet::Disconnect(disconnect) => Some(&mut disconnect.diagnostics),
        Packet::Auth(auth) => Some(&mut auth.diagnostics),
        Packet::Connect(_)
        | Packet::Publish(_)
        | Packet::Subscribe(_)
        | Packet::Unsubscribe(_)
        | Packet::PingReq
        | Packet::PingResp => None,
    }
}
