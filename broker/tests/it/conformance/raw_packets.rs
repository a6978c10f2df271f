//! Builders for raw MQTT packets, valid or deliberately malformed, for the conformance tests.
//!
//! They do not use the codec under test and validate nothing. Every `property_bytes` argument holds
//! already encoded MQTT 5 properties without their length prefix.

use quorate_mqtt::version::Version;

pub(crate) fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// Prefixes `bytes` with a two-byte length, as in an MQTT string. The content need not be UTF-8.
pub(crate) fn length_prefixed(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    let length = u16::try_from(bytes.len()).unwrap();
    join(&[&length.to_be_bytes(), bytes])
}

/// Encodes an MQTT Variable Byte Integer in its shortest form.
pub(crate) fn variable_integer(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let byte = (value % 128) as u8;
        value /= 128;
        if value == 0 {
            bytes.push(byte);
            return bytes;
        }
        bytes.push(byte | 0x80);
    }
}

/// Prepends the fixed header: `first_byte` (packet type and flags) and the remaining length.
pub(crate) fn packet(first_byte: u8, body: &[u8]) -> Vec<u8> {
    join(&[&[first_byte], &variable_integer(body.len()), body])
}

/// Prefixes the properties with their length. Returns no bytes for MQTT 3, which has no properties.
pub(crate) fn properties(version: Version, property_bytes: &[u8]) -> Vec<u8> {
    if version.is_v5() {
        join(&[&variable_integer(property_bytes.len()), property_bytes])
    } else {
        Vec::new()
    }
}

/// A CONNECT whose fields can be set to any value, including invalid ones.
#[derive(Clone)]
pub(crate) struct RawConnect {
    pub(crate) version: Version,
    /// Packet type and flags of the fixed header.
    pub(crate) first_byte: u8,
    /// Includes the length prefix.
    pub(crate) protocol_name: Vec<u8>,
    pub(crate) protocol_level: u8,
    pub(crate) flags: u8,
    pub(crate) keep_alive_s: u16,
    /// Encoded MQTT 5 properties, without their length prefix.
    pub(crate) properties: Vec<u8>,
    /// The encoded payload fields, starting with the client ID.
    pub(crate) payload: Vec<u8>,
}

impl RawConnect {
    /// Creates a minimal valid CONNECT with Clean Start set and no keep-alive.
    pub(crate) fn new(version: Version, client_id: &str) -> Self {
        Self {
            version,
            first_byte: 0x10,
            protocol_name: length_prefixed(version.protocol_name()),
            protocol_level: version.level(),
            flags: 0b0000_0010,
            keep_alive_s: 0,
            properties: Vec::new(),
            payload: length_prefixed(client_id),
        }
    }

    pub(crate) fn flags(mut self, flags: u8) -> Self {
        self.flags = flags;
        self
    }

    pub(crate) fn level(mut self, protocol_level: u8) -> Self {
        self.protocol_level = protocol_level;
        self
    }

    /// Appends an encoded field to the payload.
    pub(crate) fn payload_field(mut self, field: &[u8]) -> Self {
        self.payload.extend_from_slice(field);
        self
    }

    /// Appends the will properties to the payload. Appends nothing for MQTT 3.
    pub(crate) fn will_properties(self, property_bytes: &[u8]) -> Self {
        let properties = properties(self.version, property_bytes);
        self.payload_field(&properties)
    }

    /// Sets the Will flag and appends a will with the message `bye`.
    pub(crate) fn will(mut self, topic: &str, property_bytes: &[u8]) -> Self {
        self.flags |= 0b0000_0100;
        self.will_properties(property_bytes)
            .payload_field(&length_prefixed(topic))
            .payload_field(&length_prefixed("bye"))
    }

    /// Sets the User Name and Password flags and appends both fields.
    pub(crate) fn credentials(mut self, user_name: &str, password: &str) -> Self {
        self.flags |= 0b1100_0000;
        self.payload_field(&length_prefixed(user_name))
            .payload_field(&length_prefixed(password))
    }

    /// Appends an encoded CONNECT property.
    pub(crate) fn property(mut self, property: &[u8]) -> Self {
        self.properties.extend_from_slice(property);
        self
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let body = join(&[
            &self.protocol_name,
            &[self.protocol_level, self.flags],
            &self.keep_alive_s.to_be_bytes(),
            &properties(self.version, &self.properties),
            &self.payload,
        ]);
        packet(self.first_byte, &body)
    }
}

/// Encodes a PUBLISH. `flags` holds DUP (bit 3), the QoS (bits 1 and 2) and RETAIN (bit 0).
/// `packet_id` is written if present, regardless of the QoS.
pub(crate) fn publish(
    version: Version,
    flags: u8,
    topic: impl AsRef<[u8]>,
    packet_id: Option<u16>,
    property_bytes: &[u8],
    payload: &[u8],
) -> Vec<u8> {
    let id = packet_id.map(u16::to_be_bytes);
    let id = id.as_ref().map_or(&[][..], |id| id);
    let properties = properties(version, property_bytes);
    let body = join(&[&length_prefixed(topic), id, &properties, payload]);
    packet(0x30 | flags, &body)
}

/// Encodes a QoS 1 or 2 PUBLISH of `x` to the topic `t`, without properties.
pub(crate) fn simple_publish(version: Version, flags: u8, packet_id: u16) -> Vec<u8> {
    publish(version, flags, "t", Some(packet_id), &[], b"x")
}

/// Encodes a PUBLISH to `t` whose Payload Format Indicator (0x01) wrongly declares UTF-8. The
/// broker rejects it with Payload format invalid (0x99).
pub(crate) fn invalid_utf8_publish(flags: u8, id: u16) -> Vec<u8> {
    publish(Version::V5, flags, "t", Some(id), &[0x01, 1], b"\xff")
}

/// Encodes a SUBSCRIBE from pairs of a topic filter and its options byte: the QoS (bits 0 and 1),
/// No Local (bit 2), Retain As Published (bit 3) and Retain Handling (bits 4 and 5).
pub(crate) fn subscribe(
    version: Version,
    packet_id: u16,
    property_bytes: &[u8],
    filters: &[(&[u8], u8)],
) -> Vec<u8> {
    let mut body = join(&[
        &packet_id.to_be_bytes(),
        &properties(version, property_bytes),
    ]);
    for (filter, options) in filters {
        body.extend(length_prefixed(filter));
        body.push(*options);
    }
    packet(0x82, &body)
}

pub(crate) fn unsubscribe(version: Version, packet_id: u16, filters: &[&[u8]]) -> Vec<u8> {
    let mut body = join(&[&packet_id.to_be_bytes(), &properties(version, &[])]);
    for filter in filters {
        body.extend(length_prefixed(filter));
    }
    packet(0xa2, &body)
}

/// Encodes a PUBACK, PUBREC, PUBREL or PUBCOMP with only a packet ID.
pub(crate) fn acknowledgement(first_byte: u8, packet_id: u16) -> Vec<u8> {
    packet(first_byte, &packet_id.to_be_bytes())
}

/// Encodes a PUBACK, PUBREC, PUBREL or PUBCOMP with an MQTT 5 reason code.
pub(crate) fn ack_with_reason(first_byte: u8, packet_id: u16, reason: u8) -> Vec<u8> {
    let [high, low] = packet_id.to_be_bytes();
    packet(first_byte, &[high, low, reason])
}

/// Encodes a User Property.
pub(crate) fn user_property(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Vec<u8> {
    join(&[&[0x26], &length_prefixed(key), &length_prefixed(value)])
}

/// Encodes a property whose value is a length-prefixed string or binary data.
pub(crate) fn string_property(id: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    join(&[&[id], &length_prefixed(value)])
}

// First bytes of the acknowledgement packets, followed by two complete packets.
pub(crate) const CONNACK: u8 = 0x20;
pub(crate) const PUBACK: u8 = 0x40;
pub(crate) const PUBREC: u8 = 0x50;
pub(crate) const PUBREL: u8 = 0x62;
pub(crate) const PUBCOMP: u8 = 0x70;
pub(crate) const SUBACK: u8 = 0x90;
pub(crate) const UNSUBACK: u8 = 0xb0;
pub(crate) const PINGREQ: [u8; 2] = [0xc0, 0];
pub(crate) const PINGRESP: [u8; 2] = [0xd0, 0];

/// Invalid UTF-8: a truncated sequence, an invalid byte, an overlong encoding, two surrogates and a
/// code point above U+10FFFF.
pub(crate) const INVALID_UTF8: [&[u8]; 6] = [
    b"a\xc3",
    b"\xff",
    b"\xc0\xaf",
    b"\xed\xa0\x80",
    b"\xed\xbf\xbf/b",
    b"\xf4\x90\x80\x80",
];
