//! The packets that acknowledge a QoS 1 or QoS 2 PUBLISH.

use super::Diagnostics;
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

/// A PUBACK, PUBREC, PUBREL or PUBCOMP packet. All four have the same fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement<'a> {
    pub packet_id: PacketId,
    pub reason: ReasonCode,
    /// The optional Reason String and User Properties of MQTT 5.
    pub diagnostics: Diagnostics<'a>,
}

impl Acknowledgement<'_> {
    pub fn new(packet_id: PacketId, reason: ReasonCode) -> Self {
        Self {
            packet_id,
            reason,
            diagnostics: Diagnostics::default(),
        }
    }
}
