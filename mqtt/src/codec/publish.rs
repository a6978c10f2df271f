//! Encoding and decoding of the PUBLISH packet. [`PublishHead`] encodes everything before the
//! payload, so that deliveries need not copy the payload.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use crate::packet::{Publish, PublishProperties};
use crate::packet_id::PacketId;
use crate::version::Version;
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::frame::{Frame, MAX_VARIABLE_INTEGER, variable_integer_bytes};
use crate::wire::property::{
    Property, PropertyReader, PropertySet, SubscriptionIds, id, write_present,
};
use crate::wire::qos_from_bits;
use crate::wire::reader::{Reader, any_byte};
use crate::wire::writer::{write_length_prefixed, write_string, write_variable_integer};

pub(super) const PACKET_TYPE: u8 = 3;
const DUP_FLAG: u8 = 0b1000;
pub(super) const RETAIN_FLAG: u8 = 0b0001;

pub(super) const ALLOWED_PROPERTIES: PropertySet = PropertySet::new(&[
    id::PAYLOAD_FORMAT,
    id::MESSAGE_EXPIRY,
    id::CONTENT_TYPE,
    id::RESPONSE_TOPIC,
    id::CORRELATION_DATA,
    id::SUBSCRIPTION_ID,
    id::TOPIC_ALIAS,
]);

/// A PUBLISH without its payload. The caller appends the payload or sends it from its own buffer.
#[derive(Clone, Copy, Debug)]
pub struct PublishHead<'a> {
    pub version: Version,
    pub duplicate: bool,
    pub qos: QoS,
    pub retain: bool,
    pub topic: &'a str,
    /// Present exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    pub topic_alias: Option<NonZeroU16>,
    pub expiry_s: Option<u32>,
    pub subscription_ids: &'a [NonZeroU32],
    /// All other properties, already encoded by [`write_properties`].
    pub properties: &'a [u8],
    pub payload_bytes: usize,
}

#[inline]
pub(super) fn decode<'a>(version: Version, frame: Frame<'a>) -> Result<Publish<'a>, DecodeError> {
    let duplicate = frame.first_byte & DUP_FLAG != 0;
    let qos = qos_from_bits((frame.first_byte >> 1) & 3).ok_or(Malformed::QoS)?;
    if duplicate && qos == QoS::AtMostOnce {
        return Err(Malformed::DuplicateQoS0.into());
    }
    let mut reader = Reader::new(frame.body);
    let topic = reader.string()?;
    let packet_id = match qos {
        QoS::AtMostOnce => None,
        QoS::AtLeastOnce | QoS::ExactlyOnce => Some(reader.packet_id()?),
    };
    let mut publish = Publish {
        duplicate,
        qos,
        retain: frame.first_byte & RETAIN_FLAG != 0,
        topic,
        packet_id,
        topic_alias: None,
        subscription_ids: SubscriptionIds::default(),
        properties: PublishProperties::default(),
        payload: &[],
    };
    if version.is_v5() {
        read_properties(&mut reader, &mut publish)?;
    }
    if !topic.is_empty() {
        check_topic_name(topic)?;
    } else if publish.topic_alias.is_none() {
        return Err(DecodeError::NoTopic);
    }
    publish.payload = reader.take_rest();
    Ok(publish)
}

fn read_properties<'a>(
    reader: &mut Reader<'a>,
    publish: &mut Publish<'a>,
) -> Result<(), DecodeError> {
    let mut properties = PropertyReader::read(reader, ALLOWED_PROPERTIES)?;
    if properties.block.is_empty() {
        return Ok(());
    }
    let message_properties = &mut publish.properties;
    while let Some(property) = properties.next()? {
        match property {
            Property::TopicAlias(alias) => publish.topic_alias = Some(alias),
            other => set_message_property(message_properties, other)?,
        }
    }
    // User properties and subscription identifiers can repeat, so they are taken from the block as
    // a whole rather than in the loop.
    message_properties.user_properties = properties.user_properties();
    publish.subscription_ids = SubscriptionIds::from_properties(&properties);
    Ok(())
}

/// Stores a property that is common to PUBLISH packets and wills. Ignores all others.
pub(super) fn set_message_property<'a>(
    message_properties: &mut PublishProperties<'a>,
    property: Property<'a>,
) -> Result<(), DecodeError> {
    match property {
        Property::PayloadIsUtf8(is_utf8) => message_properties.payload_is_utf8 = Some(is_utf8),
        Property::MessageExpiry(expiry_s) => message_properties.expiry_s = Some(expiry_s),
        Property::ContentType(content_type) => message_properties.content_type = Some(content_type),
        Property::ResponseTopic(topic) => {
            check_topic_name(topic)?;
            message_properties.response_topic = Some(topic);
        }
        Property::CorrelationData(data) => message_properties.correlation_data = Some(data),
        _ => {}
    }
    Ok(())
}

/// Checks that a valid MQTT string is also a valid topic name: not empty and without wildcards.
/// Mirrors the rules of `TopicName` in `quorate_model`.
pub(super) fn check_topic_name(topic: &str) -> Result<(), DecodeError> {
    if topic.is_empty() {
        return Err(DecodeError::TopicName("it is empty"));
    }
    if any_byte(topic.as_bytes(), |byte| byte == b'+' || byte == b'#') {
        Err(DecodeError::TopicName("it has a wildcard"))
    } else {
        Ok(())
    }
}

pub(super) fn encode(version: Version, publish: &Publish<'_>, out: &mut Vec<u8>) {
    assert_eq!(
        publish.packet_id.is_some(),
        publish.qos != QoS::AtMostOnce,
        "a PUBLISH must have a packet ID exactly when its QoS is 1 or 2"
    );
    write_string(out, publish.topic);
    if let Some(id) = publish.packet_id {
        out.extend_from_slice(&id.get().to_be_bytes());
    }
    if version.is_v5() {
        write_length_prefixed(out, |out| {
            let alias = publish.topic_alias.map(Property::TopicAlias);
            let expiry = publish.properties.expiry_s.map(Property::MessageExpiry);
            write_present([alias, expiry], out);
            publish.subscription_ids.write(out);
            write_properties(&publish.properties, out);
        });
    }
    out.extend_from_slice(publish.payload);
}

/// Encodes the properties that are forwarded unchanged to subscribers. Omits the Message Expiry
/// Interval, which is recalculated for each delivery.
pub fn write_properties(properties: &PublishProperties<'_>, out: &mut Vec<u8>) {
    let single_valued = [
        properties.payload_is_utf8.map(Property::PayloadIsUtf8),
        properties.content_type.map(Property::ContentType),
        properties.response_topic.map(Property::ResponseTopic),
        properties.correlation_data.map(Property::CorrelationData),
    ];
    write_present(single_valued, out);
    properties.user_properties.write(out);
}

/// The inverse of [`write_properties`]. `buffer` receives a copy of `encoded`.
pub fn parse_properties<'a>(
    encoded: &[u8],
    buffer: &'a mut Vec<u8>,
) -> Result<PublishProperties<'a>, DecodeError> {
    buffer.clear();
    write_length_prefixed(buffer, |out| out.extend_from_slice(encoded));
    let mut reader = PropertyReader::read(&mut Reader::new(buffer), ALLOWED_PROPERTIES)?;
    let mut properties = PublishProperties::default();
    while let Some(property) = reader.next()? {
        set_message_property(&mut properties, property)?;
    }
    properties.user_properties = reader.user_properties();
    Ok(properties)
}

pub(super) const fn first_byte(duplicate: bool, qos: QoS, retain: bool) -> u8 {
    PACKET_TYPE << 4 | (duplicate as u8) << 3 | (qos as u8) << 1 | retain as u8
}

impl PublishHead<'_> {
    /// Encoded size of the whole packet, including the payload.
    pub fn packet_bytes(&self) -> usize {
        let remaining = self.remaining_length(self.property_bytes());
        1 + variable_integer_bytes(remaining) + remaining
    }

    /// Appends everything that precedes the payload.
    ///
    /// # Panics
    /// If the packet exceeds the maximum length that MQTT can encode.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_until_content(out);
        if self.version.is_v5() {
            out.extend_from_slice(self.properties);
        }
    }

    /// The size of the [content](crate::message::Message::content).
    #[inline]
    pub const fn content_bytes(&self) -> usize {
        if self.version.is_v5() {
            self.properties.len() + self.payload_bytes
        } else {
            self.payload_bytes
        }
    }

    /// Appends everything that precedes the [content](crate::message::Message::content).
    ///
    /// # Panics
    /// If the packet exceeds the maximum length that MQTT can encode.
    #[inline]
    pub fn write_until_content(&self, out: &mut Vec<u8>) {
        debug_assert_eq!(self.packet_id.is_some(), self.qos != QoS::AtMostOnce);
        let property_bytes = self.property_bytes();
        let remaining = self.remaining_length(property_bytes);
        assert!(
            remaining <= MAX_VARIABLE_INTEGER,
            "PUBLISH too large: remaining length of {remaining} bytes"
        );
        out.push(first_byte(self.duplicate, self.qos, self.retain));
        write_variable_integer(out, remaining);
        write_string(out, self.topic);
        if let Some(id) = self.packet_id {
            out.extend_from_slice(&id.get().to_be_bytes());
        }
        if !self.version.is_v5() {
            return;
        }
        write_variable_integer(out, property_bytes);
        if let Some(alias) = self.topic_alias {
            Property::TopicAlias(alias).write(out);
        }
        if let Some(expiry_s) = self.expiry_s {
            Property::MessageExpiry(expiry_s).write(out);
        }
        for id in self.subscription_ids {
            Property::SubscriptionId(*id).write(out);
        }
    }

    fn property_bytes(&self) -> usize {
        if !self.version.is_v5() {
            return 0;
        }
        // Each property is one identifier byte followed by its value.
        let alias_bytes = self.topic_alias.map_or(0, |_| 3);
        let expiry_bytes = self.expiry_s.map_or(0, |_| 5);
        let ids = self.subscription_ids.iter();
        let ids_bytes: usize = ids
            .map(|id| 1 + variable_integer_bytes(id.get() as usize))
            .sum();
        alias_bytes + expiry_bytes + ids_bytes + self.properties.len()
    }

    fn remaining_length(&self, property_bytes: usize) -> usize {
        let packet_id_bytes = self.packet_id.map_or(0, |_| 2);
        let block_bytes = if self.version.is_v5() {
            variable_integer_bytes(property_bytes) + property_bytes
        } else {
            0
        };
        // The topic has a two-byte length prefix.
        2 + self.topic.len() + packet_id_bytes + block_bytes + self.payload_bytes
    }
}
