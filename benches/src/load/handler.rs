//! The callbacks through which a load scenario implements the MQTT behaviour of its clients, and
//! the reasons why a connection can close.

use std::io;

use quorate_mqtt::codec::DecodeError;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;
use thiserror::Error;

use super::packet_ids::UnexpectedAck;

/// Handles the connection events of all clients in a `ConnectionPool`, each identified by its
/// index. Bytes appended to `out` are sent when the pool next flushes.
pub trait ClientHandler {
    /// Called when the TCP connection is established. The handler should write CONNECT.
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>);

    /// Called for each received packet except DISCONNECT and a refusing CONNACK, which close the
    /// connection, as an error does. `now_ns` is the time on the pool's clock.
    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause>;

    /// Called when a connection closes or fails, unless the scenario closed it itself.
    fn on_close(&mut self, client: usize, cause: CloseCause);
}

/// Why a connection ended.
#[derive(Debug, Error)]
pub enum CloseCause {
    #[error("the broker closed the connection")]
    EndOfStream,
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("the broker sent a malformed packet: {0}")]
    Decode(#[from] DecodeError),
    #[error("the broker refused the connection: {0}")]
    ConnectRefused(ReasonCode),
    #[error("the broker sent DISCONNECT: {0}")]
    Disconnected(ReasonCode),
    #[error("the broker refused a subscription: {0}")]
    SubscriptionRefused(ReasonCode),
    #[error("the broker refused a message: {0}")]
    MessageRefused(ReasonCode),
    /// The inner error reads "an unexpected ... for packet ID ...".
    #[error("the broker sent {0}")]
    UnexpectedAck(#[from] UnexpectedAck),
    #[error("the broker sent an unexpected {0}")]
    UnexpectedPacket(&'static str),
    #[error("the broker delivered a message that this run did not publish")]
    UnknownMessage,
}
