//! What a QUIC listener needs from the broker that it serves.

use std::net::SocketAddr;

use quinn::ConnectionError;
use quorate_mqtt::time::MonotonicTime;

use crate::listener::Listener;
use crate::socket::Socket;

/// Why a QUIC connection was refused, or closed by the listener itself.
#[derive(Debug)]
pub enum QuicRefusal {
    ConnectionLimit,
    DescriptorLimit,
    /// It would have waited for the connect rate, which its address wastes.
    Churn,
    Timeout,
    Handshake(ConnectionError),
    /// It had opened no stream, and its room went to a new connection.
    Shed,
    /// It sent far more datagrams than its streams explain.
    Flood,
    /// It held the most bytes of incomplete packets when the listener had too many.
    PartialPackets,
}

/// The broker's side of one QUIC listener. It is called from the listener's threads, never for a
/// packet, and must not block.
pub trait QuicHost: Send + Sync {
    /// The listener's settings, certificates and connection count.
    fn listener(&self) -> &Listener;

    /// Unique in the cluster, and the same after a restart.
    fn node_name(&self) -> &str;

    fn now(&self) -> MonotonicTime;

    /// The size limit on packets from a new connection.
    fn max_packet_bytes(&self) -> usize;

    /// The limit on the incomplete packets that all bridges of the listener hold together.
    fn max_partial_packet_bytes(&self) -> usize;

    /// Seeds the hash tables that decide on which stream each outgoing packet is sent.
    fn hash_seed(&self) -> u64;

    /// Counts `count` file descriptors as used. Returns false if fewer are left for clients.
    fn try_acquire_descriptors(&self, count: usize) -> bool;

    fn release_descriptors(&self, count: usize);

    /// Starts to close connections that have not authenticated or only linger. Returns false if
    /// there are none.
    fn request_shedding(&self) -> bool;

    fn on_refused(&self, peer: SocketAddr, refusal: &QuicRefusal);

    /// Takes over an established connection, whose CONNECT must arrive by `connect_deadline`.
    /// Dropping `socket` closes the connection.
    fn adopt(&self, socket: Socket, peer: SocketAddr, connect_deadline: MonotonicTime);
}
