//! The SUBSCRIBE packet, its topic filters and their subscription options.

use std::num::NonZeroU32;

use quorate_model::retained::QoS;

use crate::codec::{StringListIter, UserProperties};
use crate::packet_id::PacketId;
use crate::version::Version;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe<'a> {
    pub packet_id: PacketId,
    pub subscription_id: Option<NonZeroU32>,
    pub user_properties: UserProperties<'a>,
    pub requests: SubscribeRequests<'a>,
}

/// A requested topic filter and its options. The filter is a valid MQTT string, but its syntax has
/// not been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilterRequest<'a> {
    pub filter: &'a str,
    pub options: SubscriptionOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionOptions {
    pub qos: QoS,
    /// Do not deliver messages that this client published itself.
    pub no_local: bool,
    /// Forward messages with the RETAIN flag that the publisher set.
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

/// When retained messages are sent to a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainHandling {
    Always,
    /// Only if the subscription did not already exist.
    IfNew,
    Never,
}

/// The non-empty list of filters and options in a SUBSCRIBE, in wire format.
#[derive(Clone, Copy, Debug)]
pub struct SubscribeRequests<'a> {
    pub(crate) bytes: &'a [u8],
}

impl SubscriptionOptions {
    /// Default options with the given QoS, which is the only option in MQTT 3.
    pub const fn from_qos(qos: QoS) -> Self {
        Self {
            qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        }
    }

    /// Parses the options byte: QoS (bits 0-1), No Local (2), Retain As Published (3) and Retain
    /// Handling (4-5). Returns `None` if it is invalid.
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        let retain_handling = match byte >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return None,
        };
        Some(Self {
            qos: crate::codec::qos_from_bits(byte & 3)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling,
        })
    }

    pub(crate) fn byte(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | (self.retain_handling as u8) << 4
    }
}

impl<'a> SubscribeRequests<'a> {
    pub fn iter(&self) -> impl Iterator<Item = FilterRequest<'a>> + use<'a> {
        // Each filter is followed by one byte of options. The bytes were validated during decoding,
        // so `filter_map` skips nothing.
        StringListIter::new(self.bytes, 1).filter_map(|(filter, suffix)| {
            let options = SubscriptionOptions::from_byte(*suffix.first()?)?;
            Some(FilterRequest { filter, options })
        })
    }

    /// Wraps bytes produced by [`write`](Self::write), without validating them.
    pub const fn from_encoded(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Encodes `requests` as the payload of a SUBSCRIBE for `version`.
    pub fn write(
        requests: impl IntoIterator<Item = FilterRequest<'a>>,
        version: Version,
        out: &mut Vec<u8>,
    ) {
        for request in requests {
            crate::codec::write_string(out, request.filter);
            out.push(match version {
                Version::V5 => request.options.byte(),
                Version::V3_1 | Version::V3_1_1 => request.options.qos as u8,
            });
        }
    }
}

impl PartialEq for SubscribeRequests<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for SubscribeRequests<'_> {}
