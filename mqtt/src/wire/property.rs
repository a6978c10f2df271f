//! MQTT 5 properties (section 2.2.2): identifiers, encoding, and validation against the set that a
//! packet type allows.

use std::num::{NonZeroU16, NonZeroU32};

use quorate_model::retained::QoS;

use super::error::{DecodeError, Malformed};
use super::reader::Reader;
use super::writer::{write_binary, write_string, write_variable_integer};

/// Property identifiers, as defined by the standard.
pub(crate) mod id {
    pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
    pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
    pub(crate) const CONTENT_TYPE: u8 = 0x03;
    pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
    pub(crate) const CORRELATION_DATA: u8 = 0x09;
    pub(crate) const SUBSCRIPTION_ID: u8 = 0x0b;
    pub(crate) const SESSION_EXPIRY: u8 = 0x11;
    pub(crate) const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub(crate) const SERVER_KEEP_ALIVE: u8 = 0x13;
    pub(crate) const AUTH_METHOD: u8 = 0x15;
    pub(crate) const AUTH_DATA: u8 = 0x16;
    pub(crate) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub(crate) const WILL_DELAY: u8 = 0x18;
    pub(crate) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub(crate) const RESPONSE_INFORMATION: u8 = 0x1a;
    pub(crate) const SERVER_REFERENCE: u8 = 0x1c;
    pub(crate) const REASON_STRING: u8 = 0x1f;
    pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;
    pub(crate) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub(crate) const TOPIC_ALIAS: u8 = 0x23;
    pub(crate) const MAXIMUM_QOS: u8 = 0x24;
    pub(crate) const RETAIN_AVAILABLE: u8 = 0x25;
    pub(crate) const USER_PROPERTY: u8 = 0x26;
    pub(crate) const MAXIMUM_PACKET_SIZE: u8 = 0x27;
    pub(crate) const WILDCARD_SUBSCRIPTIONS: u8 = 0x28;
    pub(crate) const SUBSCRIPTION_IDS: u8 = 0x29;
    pub(crate) const SHARED_SUBSCRIPTIONS: u8 = 0x2a;
}

/// A property with a validated value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Property<'a> {
    PayloadIsUtf8(bool),
    MessageExpiry(u32),
    ContentType(&'a str),
    ResponseTopic(&'a str),
    CorrelationData(&'a [u8]),
    SubscriptionId(NonZeroU32),
    SessionExpiry(u32),
    AssignedClientId(&'a str),
    ServerKeepAlive(u16),
    AuthMethod(&'a str),
    AuthData(&'a [u8]),
    RequestProblemInformation(bool),
    WillDelay(u32),
    RequestResponseInformation(bool),
    ResponseInformation(&'a str),
    ServerReference(&'a str),
    ReasonString(&'a str),
    ReceiveMaximum(NonZeroU16),
    TopicAliasMaximum(u16),
    TopicAlias(NonZeroU16),
    MaximumQoS(QoS),
    RetainAvailable(bool),
    User(&'a str, &'a str),
    MaximumPacketSize(NonZeroU32),
    WildcardSubscriptions(bool),
    SubscriptionIds(bool),
    SharedSubscriptions(bool),
}

/// A set of property identifiers, as a bit mask.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PropertySet(u64);

/// Decodes a packet's properties in order, rejecting disallowed and duplicate ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PropertyReader<'a> {
    reader: Reader<'a>,
    allowed: PropertySet,
    seen: PropertySet,
    /// The whole encoded property block, without its length prefix.
    pub(crate) block: &'a [u8],
}

impl PropertySet {
    /// Creates the set of `ids` plus User Property, which is allowed in every property block.
    pub(crate) const fn new(ids: &[u8]) -> Self {
        let mut bits = 1 << id::USER_PROPERTY;
        let mut index = 0;
        while index < ids.len() {
            bits |= 1 << ids[index];
            index += 1;
        }
        Self(bits)
    }

    const fn contains(self, id: u8) -> bool {
        id < 64 && self.0 & (1 << id) != 0
    }
}

impl<'a> PropertyReader<'a> {
    /// Consumes the length-prefixed property block from `packet`.
    pub(crate) fn read(packet: &mut Reader<'a>, allowed: PropertySet) -> Result<Self, Malformed> {
        let length = packet.variable_integer()?;
        let block = packet.take(length)?;
        Ok(Self {
            reader: Reader::new(block),
            allowed,
            seen: PropertySet(0),
            block,
        })
    }

    pub(crate) const fn user_properties(&self) -> UserProperties<'a> {
        UserProperties { block: self.block }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Property<'a>>, DecodeError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        // The standard defines the identifier as a variable byte integer, although all defined
        // values are below 128.
        let raw_id = self.reader.variable_integer()?;
        let id = u8::try_from(raw_id).map_err(|_| Malformed::UnknownProperty)?;
        let property = read_value(&mut self.reader, id)?;
        if !self.allowed.contains(id) {
            return Err(DecodeError::MisplacedProperty { id });
        }
        let may_repeat = matches!(id, id::USER_PROPERTY | id::SUBSCRIPTION_ID);
        if self.seen.contains(id) && !may_repeat {
            return Err(DecodeError::DuplicateProperty { id });
        }
        self.seen.0 |= 1 << id;
        Ok(Some(property))
    }
}

fn read_value<'a>(reader: &mut Reader<'a>, id: u8) -> Result<Property<'a>, DecodeError> {
    let zero_error = DecodeError::PropertyValue { id, value: 0 };
    Ok(match id {
        id::PAYLOAD_FORMAT => Property::PayloadIsUtf8(read_bool(reader, id)?),
        id::MESSAGE_EXPIRY => Property::MessageExpiry(reader.u32()?),
        id::CONTENT_TYPE => Property::ContentType(reader.string()?),
        id::RESPONSE_TOPIC => Property::ResponseTopic(reader.string()?),
        id::CORRELATION_DATA => Property::CorrelationData(reader.binary()?),
        id::SUBSCRIPTION_ID => {
            Property::SubscriptionId(read_subscription_id(reader)?.ok_or(zero_error)?)
        }
        id::SESSION_EXPIRY => Property::SessionExpiry(reader.u32()?),
        id::ASSIGNED_CLIENT_ID => Property::AssignedClientId(reader.string()?),
        id::SERVER_KEEP_ALIVE => Property::ServerKeepAlive(reader.u16()?),
        id::AUTH_METHOD => Property::AuthMethod(reader.string()?),
        id::AUTH_DATA => Property::AuthData(reader.binary()?),
        id::REQUEST_PROBLEM_INFORMATION => {
            Property::RequestProblemInformation(read_bool(reader, id)?)
        }
        id::WILL_DELAY => Property::WillDelay(reader.u32()?),
        id::REQUEST_RESPONSE_INFORMATION => {
            Property::RequestResponseInformation(read_bool(reader, id)?)
        }
        id::RESPONSE_INFORMATION => Property::ResponseInformation(reader.string()?),
        id::SERVER_REFERENCE => Property::ServerReference(reader.string()?),
        id::REASON_STRING => Property::ReasonString(reader.string()?),
        id::RECEIVE_MAXIMUM => Property::ReceiveMaximum(reader.non_zero_u16()?.ok_or(zero_error)?),
        id::TOPIC_ALIAS_MAXIMUM => Property::TopicAliasMaximum(reader.u16()?),
        // Alias 0 has a reason code of its own.
        id::TOPIC_ALIAS => {
            Property::TopicAlias(reader.non_zero_u16()?.ok_or(DecodeError::TopicAliasZero)?)
        }
        // Only 0 and 1 are valid. A server that supports QoS 2 omits the property.
        id::MAXIMUM_QOS => Property::MaximumQoS(if read_bool(reader, id)? {
            QoS::AtLeastOnce
        } else {
            QoS::AtMostOnce
        }),
        id::RETAIN_AVAILABLE => Property::RetainAvailable(read_bool(reader, id)?),
        id::USER_PROPERTY => {
            // Both are consumed first, so that a lenient caller can continue after an invalid key.
            let key = reader.string();
            let value = reader.string();
            Property::User(key?, value?)
        }
        id::MAXIMUM_PACKET_SIZE => {
            Property::MaximumPacketSize(NonZeroU32::new(reader.u32()?).ok_or(zero_error)?)
        }
        id::WILDCARD_SUBSCRIPTIONS => Property::WildcardSubscriptions(read_bool(reader, id)?),
        id::SUBSCRIPTION_IDS => Property::SubscriptionIds(read_bool(reader, id)?),
        id::SHARED_SUBSCRIPTIONS => Property::SharedSubscriptions(read_bool(reader, id)?),
        _ => return Err(Malformed::UnknownProperty.into()),
    })
}

fn read_bool(reader: &mut Reader<'_>, id: u8) -> Result<bool, DecodeError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        value => Err(DecodeError::PropertyValue {
            id,
            value: u32::from(value),
        }),
    }
}

/// Returns `None` for the invalid identifier 0.
fn read_subscription_id(reader: &mut Reader<'_>) -> Result<Option<NonZeroU32>, Malformed> {
    let id = reader.variable_integer()?;
    Ok(u32::try_from(id).ok().and_then(NonZeroU32::new))
}

impl Property<'_> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.push(self.id());
        match *self {
            Self::PayloadIsUtf8(flag)
            | Self::RequestProblemInformation(flag)
            | Self::RequestResponseInformation(flag)
            | Self::RetainAvailable(flag)
            | Self::WildcardSubscriptions(flag)
            | Self::SubscriptionIds(flag)
            | Self::SharedSubscriptions(flag) => out.push(u8::from(flag)),
            Self::MaximumQoS(qos) => out.push(qos as u8),
            Self::ServerKeepAlive(value) | Self::TopicAliasMaximum(value) => {
                out.extend_from_slice(&value.to_be_bytes());
            }
            Self::ReceiveMaximum(value) | Self::TopicAlias(value) => {
                out.extend_from_slice(&value.get().to_be_bytes());
            }
            Self::MessageExpiry(value) | Self::SessionExpiry(value) | Self::WillDelay(value) => {
                out.extend_from_slice(&value.to_be_bytes());
            }
            Self::MaximumPacketSize(value) => out.extend_from_slice(&value.get().to_be_bytes()),
            Self::SubscriptionId(value) => write_variable_integer(out, value.get() as usize),
            Self::ContentType(text)
            | Self::ResponseTopic(text)
            | Self::AssignedClientId(text)
            | Self::AuthMethod(text)
            | Self::ResponseInformation(text)
            | Self::ServerReference(text)
            | Self::ReasonString(text) => write_string(out, text),
            Self::CorrelationData(data) | Self::AuthData(data) => write_binary(out, data),
            Self::User(key, value) => {
                write_string(out, key);
                write_string(out, value);
            }
        }
    }

    const fn id(&self) -> u8 {
        match self {
            Self::PayloadIsUtf8(_) => id::PAYLOAD_FORMAT,
            Self::MessageExpiry(_) => id::MESSAGE_EXPIRY,
            Self::ContentType(_) => id::CONTENT_TYPE,
            Self::ResponseTopic(_) => id::RESPONSE_TOPIC,
            Self::CorrelationData(_) => id::CORRELATION_DATA,
            Self::SubscriptionId(_) => id::SUBSCRIPTION_ID,
            Self::SessionExpiry(_) => id::SESSION_EXPIRY,
            Self::AssignedClientId(_) => id::ASSIGNED_CLIENT_ID,
            Self::ServerKeepAlive(_) => id::SERVER_KEEP_ALIVE,
            Self::AuthMethod(_) => id::AUTH_METHOD,
            Self::AuthData(_) => id::AUTH_DATA,
            Self::RequestProblemInformation(_) => id::REQUEST_PROBLEM_INFORMATION,
            Self::WillDelay(_) => id::WILL_DELAY,
            Self::RequestResponseInformation(_) => id::REQUEST_RESPONSE_INFORMATION,
            Self::ResponseInformation(_) => id::RESPONSE_INFORMATION,
            Self::ServerReference(_) => id::SERVER_REFERENCE,
            Self::ReasonString(_) => id::REASON_STRING,
            Self::ReceiveMaximum(_) => id::RECEIVE_MAXIMUM,
            Self::TopicAliasMaximum(_) => id::TOPIC_ALIAS_MAXIMUM,
            Self::TopicAlias(_) => id::TOPIC_ALIAS,
            Self::MaximumQoS(_) => id::MAXIMUM_QOS,
            Self::RetainAvailable(_) => id::RETAIN_AVAILABLE,
            Self::User(..) => id::USER_PROPERTY,
            Self::MaximumPacketSize(_) => id::MAXIMUM_PACKET_SIZE,
            Self::WildcardSubscriptions(_) => id::WILDCARD_SUBSCRIPTIONS,
            Self::SubscriptionIds(_) => id::SUBSCRIPTION_IDS,
            Self::SharedSubscriptions(_) => id::SHARED_SUBSCRIPTIONS,
        }
    }
}

/// Writes the properties that are present.
pub(crate) fn write_present<const N: usize>(
    properties: [Option<Property<'_>>; N],
    out: &mut Vec<u8>,
) {
    for property in properties.into_iter().flatten() {
        property.write(out);
    }
}

/// A view of the user properties in an encoded property block, in wire order. The block may hold
/// other properties too, which are skipped.
#[derive(Clone, Copy, Default)]
pub struct UserProperties<'a> {
    block: &'a [u8],
}

/// A view of the subscription identifiers in the encoded property block of a PUBLISH.
#[derive(Clone, Copy, Default)]
pub struct SubscriptionIds<'a> {
    block: &'a [u8],
}

/// Replaces `out` with the `encoded` properties of a message, followed by the user properties in
/// `added` and then `text`. Any earlier ones with the same names are left out, so that a publisher
/// cannot forge them.
pub fn set_user_properties(
    encoded: &[u8],
    added: &[(&str, u64)],
    text: (&str, &str),
    out: &mut Vec<u8>,
) {
    out.clear();
    let is_added = |key: &str| key == text.0 || added.iter().any(|(name, _)| *name == key);
    for property in iter_properties(encoded) {
        let is_replaced = matches!(property, Property::User(key, _) if is_added(key));
        if !is_replaced {
            property.write(out);
        }
    }
    for (name, value) in added {
        Property::User(name, itoa::Buffer::new().format(*value)).write(out);
    }
    Property::User(text.0, text.1).write(out);
}

/// Iterates over a property block that has already been validated.
fn iter_properties(block: &[u8]) -> impl Iterator<Item = Property<'_>> {
    let mut reader = Reader::new(block);
    std::iter::from_fn(move || {
        let id = reader.u8().ok()?;
        read_value(&mut reader, id).ok()
    })
}

impl<'a> UserProperties<'a> {
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        iter_properties(self.block).filter_map(|property| match property {
            Property::User(key, value) => Some((key, value)),
            _ => None,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Encodes `pairs` into `block`, replacing its contents, and returns a view of it.
    pub fn build<'b>(
        pairs: impl IntoIterator<Item = (&'b str, &'b str)>,
        block: &'a mut Vec<u8>,
    ) -> Self {
        block.clear();
        for (key, value) in pairs {
            Property::User(key, value).write(block);
        }
        Self { block }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        for (key, value) in self.iter() {
            Property::User(key, value).write(out);
        }
    }
}

impl<'a> SubscriptionIds<'a> {
    pub(crate) const fn from_properties(properties: &PropertyReader<'a>) -> Self {
        Self {
            block: properties.block,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = NonZeroU32> + use<'a> {
        iter_properties(self.block).filter_map(|property| match property {
            Property::SubscriptionId(id) => Some(id),
            _ => None,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Encodes `ids` into `block`, replacing its contents, and returns a view of it.
    pub fn build(ids: impl IntoIterator<Item = NonZeroU32>, block: &'a mut Vec<u8>) -> Self {
        block.clear();
        for id in ids {
            Property::SubscriptionId(id).write(block);
        }
        Self { block }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        for id in self.iter() {
            Property::SubscriptionId(id).write(out);
        }
    }
}

impl PartialEq for UserProperties<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for UserProperties<'_> {}

impl PartialEq for SubscriptionIds<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for SubscriptionIds<'_> {}

impl std::fmt::Debug for UserProperties<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl std::fmt::Debug for SubscriptionIds<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
