//! The UNSUBSCRIBE packet and its list of topic filters.

use crate::codec::{StringListIter, UserProperties};
use crate::packet_id::PacketId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsubscribe<'a> {
    pub packet_id: PacketId,
    pub user_properties: UserProperties<'a>,
    pub filters: UnsubscribeFilters<'a>,
}

/// The non-empty list of filters in an UNSUBSCRIBE, in wire format. Each is a valid MQTT string,
/// but its filter syntax has not been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsubscribeFilters<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> UnsubscribeFilters<'a> {
    pub fn iter(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        // Unlike in SUBSCRIBE, no options byte follows a filter, so the suffix length is 0.
        StringListIter::new(self.bytes, 0).map(|(filter, _)| filter)
    }

    /// Wraps bytes produced by [`write`](Self::write), without validating them.
    pub const fn from_encoded(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Encodes `filters` as the payload of an UNSUBSCRIBE.
    pub fn write(filters: impl IntoIterator<Item = &'a str>, out: &mut Vec<u8>) {
        for filter in filters {
            crate::codec::write_string(out, filter);
        }
    }
}
