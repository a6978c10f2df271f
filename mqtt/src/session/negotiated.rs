//! The limits and options of one connection, as negotiated from its CONNECT and the broker's
//! configuration.

use std::num::NonZeroU16;

use crate::codec::frame::{MAX_FIXED_HEADER_BYTES, MAX_VARIABLE_INTEGER};
use crate::codec::{encode_within, min_suback_bytes};
use crate::packet::Packet;
use crate::version::Version;

/// Size of the largest packet that MQTT can encode.
pub(super) const PROTOCOL_MAX_PACKET_BYTES: u32 =
    (MAX_FIXED_HEADER_BYTES + MAX_VARIABLE_INTEGER) as u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NegotiatedLimits {
    pub version: Version,
    /// The client is another broker. Its subscriptions are No Local and Retain As Published.
    pub is_bridge: bool,
    /// Maximum number of unacknowledged QoS 1 and 2 messages sent to the client.
    pub send_quota: NonZeroU16,
    /// Maximum number of unacknowledged QoS 1 and 2 messages received from the client. `None` for
    /// MQTT 3.
    pub receive_maximum: Option<NonZeroU16>,
    /// The client's Maximum Packet Size, or the protocol's maximum if it set none.
    pub max_packet_bytes: u32,
    /// Maximum number of topic aliases that the broker may use in messages to the client.
    pub max_outbound_aliases: u16,
    /// Idle time after which the client is disconnected: the keep-alive interval times a
    /// configurable factor, which is 1.5 in the standard. 0 disables the timeout.
    pub keep_alive_timeout_ms: u32,
    /// Request Problem Information: whether the client wants reason strings and user properties on
    /// failures.
    pub problem_information: bool,
}

impl NegotiatedLimits {
    /// Whether the packet fits the client's Maximum Packet Size, if necessary after dropping its
    /// User Properties and Reason String.
    pub fn fits_packet(&self, packet: &Packet<'_>) -> bool {
        let limit = self.max_packet_bytes;
        if limit == PROTOCOL_MAX_PACKET_BYTES {
            return true;
        }
        let limit = limit as usize;
        encode_within(self.version, packet, limit, &mut Vec::new()).is_ok()
    }

    /// Whether a SUBACK or UNSUBACK for `filter_count` filters fits the client's Maximum Packet
    /// Size.
    pub(super) fn fits_suback_or_unsuback(&self, filter_count: usize) -> bool {
        min_suback_bytes(filter_count) <= self.max_packet_bytes as usize
    }
}
