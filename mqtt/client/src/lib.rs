//! A small MQTT 3.1.1 and 5.0 client on the broker's codec, for the command line and for bridges.
//!
//! `endpoint` opens the TCP or TLS stream, `connection` speaks the protocol, and `error` words the
//! failures. No state outlives a connection: the client never reconnects or retransmits by itself,
//! and acknowledges a message only when it is told to.

mod connection;
mod endpoint;
mod error;

pub use self::connection::{
    Connection, Damage, MAX_BRIDGE_PENDING, MAX_PACKET_BYTES, Message, SMALL_PACKET_BYTES,
};
pub use self::endpoint::Endpoint;
pub use self::error::Error;
