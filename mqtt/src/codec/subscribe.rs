//! Encoding and decoding of the SUBSCRIBE and UNSUBSCRIBE packets.

use crate::packet::{
    Subscribe, SubscribeRequests, SubscriptionOptions, Unsubscribe, UnsubscribeFilters,
};
use crate::version::Version;
use crate::wire::error::{DecodeError, Malformed};
use crate::wire::property::{Property, PropertyReader, PropertySet, UserProperties, id};
use crate::wire::qos_from_bits;
use crate::wire::reader::{Reader, StringListIter};
use crate::wire::writer::write_length_prefixed;

const SUBSCRIBE_PROPERTIES: PropertySet = PropertySet::new(&[id::SUBSCRIPTION_ID]);
const UNSUBSCRIBE_PROPERTIES: PropertySet = PropertySet::new(&[]);
const RESERVED_OPTION_BITS: u8 = 0xc0;

pub(super) fn decode<'a>(version: Version, body: &'a [u8]) -> Result<Subscribe<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let mut subscription_id = None;
    let mut user_properties = UserProperties::default();
    if version.is_v5() {
        let mut properties = PropertyReader::read(&mut reader, SUBSCRIBE_PROPERTIES)?;
        while let Some(property) = properties.next()? {
            let Property::SubscriptionId(id) = property else {
                continue;
            };
            // The Subscription Identifier may be repeated only in a PUBLISH.
            if subscription_id.replace(id).is_some() {
                let id = id::SUBSCRIPTION_ID;
                return Err(DecodeError::DuplicateProperty { id });
            }
        }
        user_properties = properties.user_properties();
    }
    let bytes = reader.take_rest();
    StringListIter::new(bytes, 1).validate(|options| check_options(version, options))?;
    Ok(Subscribe {
        packet_id,
        subscription_id,
        user_properties,
        requests: SubscribeRequests { bytes },
    })
}

/// Validates the subscription options byte that follows each topic filter.
fn check_options(version: Version, options: &[u8]) -> Result<(), DecodeError> {
    let byte = *options.first().ok_or(Malformed::Truncated)?;
    // The low two bits are the requested QoS. MQTT 3 reserves all other bits.
    let reserved = if version.is_v5() {
        byte & RESERVED_OPTION_BITS
    } else {
        byte & !3
    };
    if reserved != 0 {
        return Err(Malformed::ReservedBits.into());
    }
    if qos_from_bits(byte & 3).is_none() {
        return Err(if version.is_v5() {
            DecodeError::RequestedQoS
        } else {
            Malformed::QoS.into()
        });
    }
    // Retain Handling is the only field that can still be invalid.
    match SubscriptionOptions::from_byte(byte) {
        Some(_) => Ok(()),
        None => Err(DecodeError::RetainHandling),
    }
}

pub(super) fn encode(version: Version, subscribe: &Subscribe<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&subscribe.packet_id.get().to_be_bytes());
    if version.is_v5() {
        write_length_prefixed(out, |out| {
            if let Some(id) = subscribe.subscription_id {
                Property::SubscriptionId(id).write(out);
            }
            subscribe.user_properties.write(out);
        });
    }
    SubscribeRequests::write(subscribe.requests.iter(), version, out);
}

pub(super) fn decode_unsubscribe<'a>(
    version: Version,
    body: &'a [u8],
) -> Result<Unsubscribe<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let packet_id = reader.packet_id()?;
    let mut user_properties = UserProperties::default();
    if version.is_v5() {
        let mut properties = PropertyReader::read(&mut reader, UNSUBSCRIBE_PROPERTIES)?;
        // Only user properties are allowed, so the loop merely validates the block.
        while properties.next()?.is_some() {}
        user_properties = properties.user_properties();
    }
    let bytes = reader.take_rest();
    StringListIter::new(bytes, 0).validate(|_| Ok(()))?;
    Ok(Unsubscribe {
        packet_id,
        user_properties,
        filters: UnsubscribeFilters { bytes },
    })
}

pub(super) fn encode_unsubscribe(
    version: Version,
    unsubscribe: &Unsubscribe<'_>,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(&unsubscribe.packet_id.get().to_be_bytes());
    if version.is_v5() {
        write_length_prefixed(out, |out| unsubscribe.user_properties.write(out));
    }
    out.extend_from_slice(unsubscribe.filters.bytes);
}
