//! Encoding and decoding of the CONNECT packet, including protocol version detection and the will.

use quorate_model::retained::QoS;

use super::publish::{check_topic_name, set_message_property, write_properties};
use crate::packet::{Connect, LastWill, PublishProperties};
use crate::version::{BRIDGE_BIT, Version};
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::frame::Frame;
use crate::wire::property::{Property, PropertyReader, PropertySet, id, write_present};
use crate::wire::qos_from_bits;
use crate::wire::reader::Reader;
use crate::wire::writer::{write_binary, write_length_prefixed, write_string};

pub(super) const FIRST_BYTE: u8 = 0x10;
/// The Will QoS and Will Retain bits of the connect flags.
const WILL_QOS_RETAIN_MASK: u8 = 0b0011_1000;

const ALLOWED_PROPERTIES: PropertySet = PropertySet::new(&[
    id::SESSION_EXPIRY,
    id::RECEIVE_MAXIMUM,
    id::MAXIMUM_PACKET_SIZE,
    id::TOPIC_ALIAS_MAXIMUM,
    id::REQUEST_RESPONSE_INFORMATION,
    id::REQUEST_PROBLEM_INFORMATION,
    id::AUTH_METHOD,
    id::AUTH_DATA,
]);

const ALLOWED_WILL_PROPERTIES: PropertySet = PropertySet::new(&[
    id::WILL_DELAY,
    id::PAYLOAD_FORMAT,
    id::MESSAGE_EXPIRY,
    id::CONTENT_TYPE,
    id::RESPONSE_TOPIC,
    id::CORRELATION_DATA,
]);

struct ConnectFlags {
    clean_start: bool,
    /// Will QoS and Will Retain, if the Will Flag is set.
    will: Option<(QoS, bool)>,
    password: bool,
    user_name: bool,
}

/// Decodes a connection's first packet, which must be a CONNECT and determines the protocol
/// version.
pub fn decode_connect(frame: Frame<'_>) -> Result<Connect<'_>, DecodeError> {
    if frame.first_byte != FIRST_BYTE {
        // Packet type 1 is CONNECT, so only its flags can be wrong. Type 0 is reserved.
        return Err(match frame.first_byte >> 4 {
            1 => Malformed::Flags.into(),
            0 => Malformed::ReservedType.into(),
            _ => DecodeError::NotConnect,
        });
    }
    let mut reader = Reader::new(frame.body);
    let (version, is_bridge) = read_version(&mut reader)?;
    let flags = ConnectFlags::read(reader.u8()?, version)?;
    let keep_alive_s = reader.u16()?;
    let mut connect = Connect {
        is_bridge,
        clean_start: flags.clean_start,
        keep_alive_s,
        ..Connect::new(version, "")
    };
    if version.is_v5() {
        read_properties(&mut reader, &mut connect)?;
    }
    connect.client_id = reader.string()?;
    if let Some((qos, retain)) = flags.will {
        connect.will = Some(read_will(&mut reader, version, qos, retain)?);
    }
    // In MQTT 3.1 the remaining length takes precedence over the flags: the user name and password
    // may be missing even though their flags are set.
    let may_be_omitted = version == Version::V3_1;
    if flags.user_name && !(may_be_omitted && reader.is_empty()) {
        connect.user_name = Some(reader.string()?);
    }
    if flags.password && !(may_be_omitted && reader.is_empty()) {
        connect.password = Some(reader.binary()?);
    }
    reader.expect_end()?;
    // Authentication Data without an Authentication Method is a protocol error.
    match (connect.auth_method, connect.auth_data) {
        (None, Some(_)) => Err(DecodeError::NoAuthMethod),
        _ => Ok(connect),
    }
}

/// Returns the version and whether the client is a bridge: another broker, which says so by setting
/// the top bit of the protocol level (a Mosquitto extension).
fn read_version(reader: &mut Reader<'_>) -> Result<(Version, bool), DecodeError> {
    let name = reader.binary()?;
    let level = reader.u8()?;
    match (Version::from_protocol(name, level), name) {
        (Some(version), _) => Ok((version, level & BRIDGE_BIT != 0)),
        (None, b"MQTT" | b"MQIsdp") => Err(DecodeError::UnknownVersion { level }),
        _ => Err(Malformed::ProtocolName.into()),
    }
}

impl ConnectFlags {
    /// The bits, from 7 to 0: User Name, Password, Will Retain, Will QoS (two bits), Will Flag,
    /// Clean Start, reserved.
    fn read(byte: u8, version: Version) -> Result<Self, DecodeError> {
        let is_set = |bit: u8| byte & (1 << bit) != 0;
        let user_name = is_set(7);
        let password = is_set(6);
        let has_will = is_set(2);
        let retain = is_set(5);
        let qos_bits = if has_will { (byte >> 3) & 3 } else { 0 };
        let qos = qos_from_bits(qos_bits).ok_or(Malformed::QoS)?;
        // MQTT 3.1 ignores Will QoS and Will Retain when there is no will; later versions require
        // them to be 0.
        let has_stray_will_flags =
            !has_will && byte & WILL_QOS_RETAIN_MASK != 0 && version != Version::V3_1;
        let password_without_user_name = password && !user_name && !version.is_v5();
        if is_set(0) || has_stray_will_flags || password_without_user_name {
            return Err(Malformed::ConnectFlags.into());
        }
        Ok(Self {
            clean_start: is_set(1),
            will: has_will.then_some((qos, retain)),
            password,
            user_name,
        })
    }
}

fn read_properties<'a>(
    reader: &mut Reader<'a>,
    connect: &mut Connect<'a>,
) -> Result<(), DecodeError> {
    let mut properties = PropertyReader::read(reader, ALLOWED_PROPERTIES)?;
    while let Some(property) = properties.next()? {
        match property {
            Property::SessionExpiry(seconds) => connect.session_expiry_s = Some(seconds),
            Property::ReceiveMaximum(maximum) => connect.receive_maximum = Some(maximum),
            Property::MaximumPacketSize(maximum) => connect.maximum_packet_size = Some(maximum),
            Property::TopicAliasMaximum(maximum) => connect.topic_alias_maximum = maximum,
            Property::RequestResponseInformation(requested) => {
                connect.request_response_information = requested;
            }
            Property::RequestProblemInformation(requested) => {
                connect.request_problem_information = requested;
            }
            Property::AuthMethod(method) => connect.auth_method = Some(method),
            Property::AuthData(data) => connect.auth_data = Some(data),
            _ => {}
        }
    }
    connect.user_properties = properties.user_properties();
    Ok(())
}

fn read_will<'a>(
    reader: &mut Reader<'a>,
    version: Version,
    qos: QoS,
    retain: bool,
) -> Result<LastWill<'a>, DecodeError> {
    let mut delay_s = 0;
    let mut message_properties = PublishProperties::default();
    if version.is_v5() {
        let mut properties = PropertyReader::read(reader, ALLOWED_WILL_PROPERTIES)?;
        while let Some(property) = properties.next()? {
            match property {
                Property::WillDelay(seconds) => delay_s = seconds,
                other => set_message_property(&mut message_properties, other)?,
            }
        }
        message_properties.user_properties = properties.user_properties();
    }
    let topic = reader.string()?;
    check_topic_name(topic)?;
    Ok(LastWill {
        topic,
        payload: reader.binary()?,
        qos,
        retain,
        delay_s,
        properties: message_properties,
    })
}

pub(super) fn encode(connect: &Connect<'_>, out: &mut Vec<u8>) {
    let version = connect.version;
    write_string(out, version.protocol_name());
    let bridge_bit = if connect.is_bridge { BRIDGE_BIT } else { 0 };
    out.push(version.level() | bridge_bit);
    out.push(encode_flags(connect));
    out.extend_from_slice(&connect.keep_alive_s.to_be_bytes());
    if version.is_v5() {
        write_length_prefixed(out, |out| write_connect_properties(connect, out));
    }
    write_string(out, connect.client_id);
    if let Some(will) = &connect.will {
        write_will(version, will, out);
    }
    if let Some(user_name) = connect.user_name {
        write_string(out, user_name);
    }
    if let Some(password) = connect.password {
        write_binary(out, password);
    }
}

fn encode_flags(connect: &Connect<'_>) -> u8 {
    let will = connect.will.as_ref();
    let will = will.map_or(0, |will| {
        1 << 2 | (will.qos as u8) << 3 | u8::from(will.retain) << 5
    });
    will | u8::from(connect.clean_start) << 1
        | u8::from(connect.password.is_some()) << 6
        | u8::from(connect.user_name.is_some()) << 7
}

fn write_connect_properties(connect: &Connect<'_>, out: &mut Vec<u8>) {
    let alias_maximum = connect.topic_alias_maximum;
    // Topic Alias Maximum and the two request flags are omitted if they have their default values.
    let properties = [
        connect.session_expiry_s.map(Property::SessionExpiry),
        connect.receive_maximum.map(Property::ReceiveMaximum),
        connect.maximum_packet_size.map(Property::MaximumPacketSize),
        (alias_maximum != 0).then_some(Property::TopicAliasMaximum(alias_maximum)),
        connect
            .request_response_information
            .then_some(Property::RequestResponseInformation(true)),
        (!connect.request_problem_information)
            .then_some(Property::RequestProblemInformation(false)),
        connect.auth_method.map(Property::AuthMethod),
        connect.auth_data.map(Property::AuthData),
    ];
    write_present(properties, out);
    connect.user_properties.write(out);
}

fn write_will(version: Version, will: &LastWill<'_>, out: &mut Vec<u8>) {
    if version.is_v5() {
        write_length_prefixed(out, |out| {
            let delay = (will.delay_s != 0).then_some(Property::WillDelay(will.delay_s));
            let expiry = will.properties.expiry_s.map(Property::MessageExpiry);
            write_present([delay, expiry], out);
            write_properties(&will.properties, out);
        });
    }
    write_string(out, will.topic);
    write_binary(out, will.payload);
}
