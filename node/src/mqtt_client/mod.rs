//! A small MQTT 5 client, for `quorate pub`, `quorate sub` and the devices of `quorate dev --demo`.
//!
//! `endpoint` opens the TCP or TLS stream, `connection` speaks the protocol, and `error` words the
//! failures. No state outlives a connection: the client never reconnects or retransmits by itself.

mod connection;
mod endpoint;
mod error;

pub(crate) use self::connection::{Connection, MAX_PACKET_BYTES, Message, Publication};
pub(crate) use self::endpoint::{Endpoint, tls_config};
