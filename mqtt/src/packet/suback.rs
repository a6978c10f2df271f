//! The SUBACK and UNSUBACK packets.
//!
//! In both, `diagnostics` holds the optional Reason String and User Properties of MQTT 5.

use super::Diagnostics;
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

/// A SUBACK: one reason code per filter of the SUBSCRIBE, in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubAck<'a> {
    pub packet_id: PacketId,
    pub reasons: ReasonCodes<'a>,
    pub diagnostics: Diagnostics<'a>,
}

/// An UNSUBACK: one reason code per filter of the UNSUBSCRIBE, in the same order. An MQTT 3
/// UNSUBACK has no reason codes, so its `reasons` is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsubAck<'a> {
    pub packet_id: PacketId,
    pub reasons: ReasonCodes<'a>,
    pub diagnostics: Diagnostics<'a>,
}

/// A list of valid reason codes in wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReasonCodes<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> ReasonCodes<'a> {
    /// Returns `None` if any byte is not a defined reason code.
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let is_defined = |byte: &u8| ReasonCode::from_byte(*byte).is_some();
        bytes.iter().all(is_defined).then_some(Self { bytes })
    }

    pub fn iter(&self) -> impl Iterator<Item = ReasonCode> + use<'a> {
        self.bytes
            .iter()
            .filter_map(|byte| ReasonCode::from_byte(*byte))
    }
}
