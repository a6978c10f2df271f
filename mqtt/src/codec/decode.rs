//! Decodes a frame (the bytes of one complete MQTT packet): checks the fixed header flags and
//! dispatches on the packet type.

use super::acknowledgement::{PUBACK_PUBREC_CODES, PUBREL_PUBCOMP_CODES};
use super::error::{DecodeError, Malformed};
use super::frame::Frame;
use super::{acknowledgement, auth, connack, connect, disconnect, publish, suback, subscribe};
use crate::packet::Packet;
use crate::version::Version;

/// Decodes a packet on a connection whose protocol version is known. Use `decode_connect` for the
/// first packet.
#[inline]
pub fn decode<'a>(version: Version, frame: Frame<'a>) -> Result<Packet<'a>, DecodeError> {
    let Frame { first_byte, body } = frame;
    if first_byte >> 4 == publish::PACKET_TYPE {
        return Ok(Packet::Publish(publish::decode(version, frame)?));
    }
    check_flags(version, first_byte)?;
    Ok(match first_byte >> 4 {
        1 => Packet::Connect(connect::decode_connect(frame)?),
        2 => Packet::ConnAck(connack::decode(version, body)?),
        4 => Packet::PubAck(acknowledgement::decode(version, body, PUBACK_PUBREC_CODES)?),
        5 => Packet::PubRec(acknowledgement::decode(version, body, PUBACK_PUBREC_CODES)?),
        6 => Packet::PubRel(acknowledgement::decode(
            version,
            body,
            PUBREL_PUBCOMP_CODES,
        )?),
        7 => Packet::PubComp(acknowledgement::decode(
            version,
            body,
            PUBREL_PUBCOMP_CODES,
        )?),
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
    let (packet_type, flags) = (first_byte >> 4, first_byte & 0x0f);
    let expected = match packet_type {
        6 | 8 | 10 => 0b0010,
        _ => 0,
    };
    let allowed_dup_flag = match (version, packet_type) {
        (Version::V3_1, 6 | 8 | 10) => 0b1000,
        _ => 0,
    };
    match flags & !allowed_dup_flag == expected {
        true => Ok(()),
        false => Err(Malformed::Flags),
    }
}

fn expect_empty_body<'a>(body: &[u8], packet: Packet<'a>) -> Result<Packet<'a>, Malformed> {
    match body.is_empty() {
        true => Ok(packet),
        false => Err(Malformed::TrailingBytes),
    }
}
