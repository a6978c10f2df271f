//! Decoding for a client, which must outlast what another broker forwards or responds with.
//!
//! A server sends an unacknowledged message again on every connection, so a client that disconnects
//! because of one never gets past it. The broker does not use this module.

use quorate_model::retained::QoS;

use super::acknowledgement::{DIAGNOSTICS_ONLY, read_diagnostics};
use super::publish::{
    ALLOWED_PROPERTIES, RETAIN_FLAG, check_topic_name, set_message_property, write_properties,
};
use crate::packet::{
    Acknowledgement, Diagnostics, Disconnect, Packet, PublishProperties, ReasonCodes, SubAck,
};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::frame::Frame;
use crate::wire::property::{Property, PropertyReader};
use crate::wire::qos_from_bits;
use crate::wire::reader::Reader;

/// Like [`decode`](super::decode), but accepts any error code in an acknowledgement or DISCONNECT.
/// One that MQTT does not define stands for "unspecified error".
pub fn decode_from_server(version: Version, frame: Frame<'_>) -> Result<Packet<'_>, DecodeError> {
    let code = match super::decode(version, frame) {
        Err(DecodeError::ReasonCode { code }) if code >= 0x80 => code,
        result => return result,
    };
    let reason = ReasonCode::from_byte(code).unwrap_or(ReasonCode::UnspecifiedError);
    Ok(match frame.first_byte >> 4 {
        4 => Packet::PubAck(read_ack(frame.body, reason)?),
        5 => Packet::PubRec(read_ack(frame.body, reason)?),
        6 => Packet::PubRel(read_ack(frame.body, reason)?),
        7 => Packet::PubComp(read_ack(frame.body, reason)?),
        9 => Packet::SubAck(read_suback(version, frame.body)?),
        11 => Packet::UnsubAck(read_suback(version, frame.body)?),
        14 => Packet::Disconnect(Disconnect::new(reason)),
        _ => return Err(DecodeError::ReasonCode { code }),
    })
}

fn read_ack(body: &[u8], reason: ReasonCode) -> Result<Acknowledgement<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut ack = Acknowledgement::new(reader.packet_id()?, reason);
    let _code = reader.u8()?;
    ack.diagnostics = read_diagnostics(&mut reader, DIAGNOSTICS_ONLY, |_| {}).unwrap_or_default();
    Ok(ack)
}

fn read_suback(version: Version, body: &[u8]) -> Result<SubAck<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let diagnostics = if version.is_v5() {
        read_diagnostics(&mut reader, DIAGNOSTICS_ONLY, |_| {})?
    } else {
        Diagnostics::default()
    };
    let undefined = ReasonCodes { bytes: &[0x80] };
    Ok(SubAck {
        packet_id,
        reasons: ReasonCodes::new(reader.take_rest()).unwrap_or(undefined),
        diagnostics,
    })
}

/// What can be read of a PUBLISH that is invalid, or of the start of one.
#[derive(Debug)]
pub struct SalvagedPublish<'a> {
    pub qos: QoS,
    pub retain: bool,
    pub topic: &'a [u8],
    pub packet_id: Option<PacketId>,
    /// The valid ones, as encoded by [`write_properties`].
    pub properties: Vec<u8>,
    pub expiry_s: Option<u32>,
    /// Includes the properties if their length is invalid.
    pub payload: &'a [u8],
    /// Whether the topic is valid, and the start of the payload is known.
    pub is_publishable: bool,
}

/// Returns `None` for another packet type, or if the QoS or the packet ID cannot be read.
pub fn salvage_publish(version: Version, frame: Frame<'_>) -> Option<SalvagedPublish<'_>> {
    if !frame.is_publish() {
        return None;
    }
    let qos = qos_from_bits((frame.first_byte >> 1) & 3)?;
    let strict_topic = Reader::new(frame.body).string();
    let mut reader = Reader::new(frame.body);
    let topic = reader.binary().ok()?;
    let packet_id = match qos {
        QoS::AtMostOnce => None,
        QoS::AtLeastOnce | QoS::ExactlyOnce => Some(reader.packet_id().ok()?),
    };
    let mut publish = SalvagedPublish {
        qos,
        retain: frame.first_byte & RETAIN_FLAG != 0,
        topic,
        packet_id,
        properties: Vec::new(),
        expiry_s: None,
        payload: &[],
        is_publishable: strict_topic.is_ok_and(|topic| check_topic_name(topic).is_ok()),
    };
    if version.is_v5() {
        match PropertyReader::read(&mut reader, ALLOWED_PROPERTIES) {
            Ok(properties) => keep_valid_properties(properties, &mut publish),
            Err(_) => publish.is_publishable = false,
        }
    }
    publish.payload = reader.take_rest();
    Some(publish)
}

fn keep_valid_properties(mut reader: PropertyReader<'_>, publish: &mut SalvagedPublish<'_>) {
    let mut single_valued = PublishProperties::default();
    let mut user_properties = Vec::new();
    loop {
        match reader.next() {
            Ok(Some(user @ Property::User(..))) => user.write(&mut user_properties),
            Ok(Some(other)) => _ = set_message_property(&mut single_valued, other),
            // After these errors, the start of the next property is unknown.
            Ok(None)
            | Err(DecodeError::Malformed(
                Malformed::Truncated | Malformed::UnknownProperty | Malformed::VariableInteger,
            )) => break,
            Err(_) => {}
        }
    }
    write_properties(&single_valued, &mut publish.properties);
    publish.properties.append(&mut user_properties);
    publish.expiry_s = single_valued.expiry_s;
}
