//! What a QUIC listener needs from the broker that it serves.

use std::net::SocketAddr;

use quorate_mqtt::time::MonotonicTime;

use crate::listener::Listener;
use crate::socket::Socket;

/// The broker's side of one QUIC listener. It is called from the listener's threads, only while a
/// connection is being set up or released, and must not block.
pub trait QuicHost: Send + Sync {
    /// The listener's settings, certificates and connection count.
    fn listener(&self) -> &Listener;

    fn now(&self) -> MonotonicTime;

    /// The size limit on packets from a new connection.
    fn max_packet_bytes(&self) -> usize;

    /// Seeds the hash tables that decide on which stream each outgoing packet is sent.
    fn hash_seed(&self) -> u64;

    /// Takes over an established connection, whose CONNECT must arrive by `connect_deadline`.
    /// Dropping `socket` closes the connection.
    fn adopt(&self, socket: Socket, peer: SocketAddr, connect_deadline: MonotonicTime);
}
