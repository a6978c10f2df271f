//! Strict encoder and decoder for MQTT 3.1, 3.1.1 and 5.0 packets.
//!
//! ```text
//! bytes -- frame::split --> Frame -- decode --> Packet, borrowed from the bytes
//! Packet -- encode --> bytes, appended to a buffer
//! ```
//!
//! Invalid input yields a [`DecodeError`], which maps to the reason code for the DISCONNECT or
//! CONNACK. A decoded packet is well-formed: its strings are valid MQTT strings and its topics are
//! valid topic names. Only the syntax of topic filters is left for the caller to check.
//!
//! `reader`, `writer`, `property` and `string_list` handle the field types. `decode` and `encode`
//! dispatch to the modules named after packet types.

mod acknowledgement;
mod auth;
mod connack;
mod connect;
mod decode;
mod disconnect;
mod encode;
mod error;
pub mod frame;
mod property;
mod publish;
mod reader;
mod string_list;
mod suback;
mod subscribe;
mod writer;

#[cfg(test)]
pub(crate) mod tests;

pub use connect::decode_connect;
pub use decode::decode;
pub use encode::{TooLarge, encode, encode_within};
pub use error::{DecodeError, Malformed};
pub use property::{SubscriptionIds, UserProperties};
pub use publish::{PublishHead, write_properties};
use quorate_model::retained::QoS;
pub use string_list::StringListIter;
pub(crate) use suback::min_suback_bytes;
pub(crate) use writer::write_string;

pub(crate) const fn qos_from_bits(bits: u8) -> Option<QoS> {
    match bits {
        0 => Some(QoS::AtMostOnce),
        1 => Some(QoS::AtLeastOnce),
        2 => Some(QoS::ExactlyOnce),
        _ => None,
    }
}
