//! The parts of the wire format that are common to all packet types: framing, field types,
//! properties and decoding errors.

pub(crate) mod error;
pub mod frame;
pub(crate) mod property;
pub(crate) mod reader;
pub(crate) mod writer;

use quorate_model::retained::QoS;

pub(crate) const fn qos_from_bits(bits: u8) -> Option<QoS> {
    match bits {
        0 => Some(QoS::AtMostOnce),
        1 => Some(QoS::AtLeastOnce),
        2 => Some(QoS::ExactlyOnce),
        _ => None,
    }
}
