//! Encodes a packet of any type, optionally within the receiver's Maximum Packet Size.

use thiserror::Error;

use super::frame::{MAX_FIXED_HEADER_BYTES, MAX_VARIABLE_INTEGER};
use super::property::UserProperties;
use super::{acknowledgement, auth, connack, connect, disconnect, publish, suback, subscribe};
use crate::packet::{Diagnostics, Packet};
use crate::version::Version;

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
    // The hex literals are the first byte of each fixed header: packet type and flags.
    match packet {
        Packet::Connect(connect) => connect::encode(connect, out),
        Packet::ConnAck(connack) => connack::encode(version, connack, out),
        Packet::Publish(publish) => publish::encode(version, publish, out),
        Packet::PubAck(ack) => acknowledgement::encode(0x40, version, ack, out),
        Packet::PubRec(ack) => acknowledgement::encode(0x50, version, ack, out),
        Packet::PubRel(ack) => acknowledgement::encode(0x62, version, ack, out),
        Packet::PubComp(ack) => acknowledgement::encode(0x70, version, ack, out),
        Packet::Subscribe(subscribe) => subscribe::encode(version, subscribe, out),
        Packet::SubAck(suback) => suback::encode(version, suback, out),
        Packet::Unsubscribe(unsubscribe) => {
            subscribe::encode_unsubscribe(version, unsubscribe, out);
        }
        Packet::UnsubAck(unsuback) => suback::encode_unsuback(version, unsuback, out),
        Packet::PingReq => out.extend_from_slice(&[0xc0, 0]),
        Packet::PingResp => out.extend_from_slice(&[0xd0, 0]),
        Packet::Disconnect(disconnect) => disconnect::encode(version, disconnect, out),
        Packet::Auth(auth) => auth::encode(auth, out),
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
        Packet::SubAck(suback) => Some(&mut suback.diagnostics),
        Packet::UnsubAck(unsuback) => Some(&mut unsuback.diagnostics),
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
