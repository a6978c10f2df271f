//! The state of one client connection: socket, lifecycle phase and buffers. Each connection is
//! owned by one reactor (event-loop thread).
//!
//! - `socket`: a TCP stream or, for a QUIC client, one end of a Unix socket pair. A separate task
//!   relays bytes between the other end and the QUIC connection.
//! - `layers`: optional rate limiting, PROXY protocol, TLS and WebSocket.
//! - `pending_connect`: a client between CONNECT and CONNACK.
//! - `sequencer`: a queue for incoming packets that cannot be processed yet.
//! - `output`: the outgoing buffer.

mod layers;
mod output;
mod pending_connect;
mod sequencer;
mod socket;

use std::net::SocketAddr;

pub(crate) use layers::{Layers, LayersBuilder, RateLimiter};
pub(crate) use output::{ConnectionOutbox, Output, OutputPool, WriteStatus};
pub(crate) use pending_connect::{AuthStage, Authenticating, PendingConnect};
use quorate_mqtt::time::MonotonicTime;
pub(crate) use sequencer::{BacklogBudget, Barriers, Sequencer};
pub(crate) use socket::{Peeked, Socket};

use crate::session_table::SessionKey;

/// Identifies a connection in its reactor's slab. The generation distinguishes successive
/// connections in the same slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionKey {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

impl ConnectionKey {
    /// Placeholder for a connection that has no slot yet.
    pub(crate) const NONE: Self = Self {
        slot: u32::MAX,
        generation: 0,
    };
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) key: ConnectionKey,
    /// Index of the accepting listener in the configuration.
    pub(crate) listener: u16,
    pub(crate) socket: Socket,
    /// The client's address, taken from the PROXY header if there is one.
    pub(crate) peer: SocketAddr,
    /// `None` for plain MQTT without a rate limit.
    pub(crate) layers: Option<Box<Layers>>,
    pub(crate) phase: Phase,
    /// Unprocessed input: a partial packet, or packets that were read before reads were paused.
    pub(crate) input: Vec<u8>,
    /// `None` while there is nothing to send.
    pub(crate) output: Option<Box<Output>>,
    /// Whether the connection is in the reactor's list of connections to flush.
    pub(crate) is_dirty: bool,
    /// The socket may have unread data, so it must be read again without waiting for an event.
    pub(crate) may_have_unread: bool,
    /// Reads are paused by backpressure: too many undelivered messages, or too many changes to the
    /// cluster state that Raft has not committed yet. `input` may contain complete packets.
    pub(crate) is_paused: bool,
    /// Packets that have been read but must wait for earlier ones to complete. For example, a
    /// PUBLISH waits until the client's preceding SUBSCRIBE has been acknowledged.
    pub(crate) sequencer: Sequencer,
    /// The client has closed its sending side, so the connection ends once the socket is drained.
    /// This is recorded because the socket reports it only once, possibly together with the last
    /// bytes.
    pub(crate) is_half_closed: bool,
    /// The socket was reset or a write failed. Nothing more is written, but input that has
    /// already arrived is still read.
    pub(crate) has_failed: bool,
}

/// The lifecycle phase of a connection.
#[derive(Debug)]
pub(crate) enum Phase {
    /// No CONNECT has been received yet.
    AwaitingConnect {
        /// The connection is dropped if no CONNECT has arrived by this time.
        deadline: MonotonicTime,
    },
    /// The CONNECT has arrived, and the connection is moving to the reactor that handles its client
    /// ID.
    Migrating {
        /// The deadline of `AwaitingConnect`, to which the connection returns on the new reactor.
        deadline: MonotonicTime,
    },
    /// A password check or an enhanced authentication exchange is in progress.
    Authenticating(Box<Authenticating>),
    /// The node is asking the cluster to record it as the one node that serves this client ID.
    /// Reads are paused until the result arrives.
    Claiming(Box<PendingConnect>),
    /// The CONNECT has been accepted, and the connection serves this session.
    Connected(SessionKey),
    /// The remaining output is being flushed before the socket is closed.
    Closing {
        /// The output has been flushed and the socket's write side shut down.
        is_write_shut_down: bool,
        /// The connection is dropped at this time, even if output remains or the client has not
        /// closed its side.
        deadline: MonotonicTime,
    },
}

impl Connection {
    /// Whether the client presented a certificate that this node or its proxy has verified.
    pub(crate) fn has_verified_cert(&self) -> bool {
        let layers = self.layers.as_ref();
        // The socket records a certificate from a QUIC handshake. For a certificate from TLS or the
        // PROXY header, the layers record its names, but only if it was verified.
        self.socket.has_verified_cert()
            || layers.is_some_and(|layers| layers.client_names().is_some())
    }

    /// Whether the output buffer can take more messages.
    pub(crate) fn has_capacity(&self) -> bool {
        output::has_capacity(self.output.as_deref())
    }

    /// Number of bytes waiting to be sent.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.output
            .as_ref()
            .map_or(0, |output| output.pending_bytes())
    }

    pub(crate) const fn session(&self) -> Option<SessionKey> {
        match self.phase {
            Phase::Connected(session) => Some(session),
            Phase::AwaitingConnect { .. }
            | Phase::Migrating { .. }
            | Phase::Authenticating(_)
            | Phase::Claiming(_)
            | Phase::Closing { .. } => None,
        }
    }
}

impl Phase {
    /// Temporary value for moving a phase out with `mem::replace`.
    pub(crate) const PLACEHOLDER: Self = Self::Closing {
        is_write_shut_down: false,
        deadline: MonotonicTime::NEVER,
    };

    /// Whether input must wait for a migration, a password check or a claim to finish.
    pub(crate) fn blocks_input(&self) -> bool {
        match self {
            Self::Migrating { .. } | Self::Claiming(_) => true,
            Self::Authenticating(authenticating) => authenticating.stage.is_password(),
            Self::AwaitingConnect { .. } | Self::Connected(_) | Self::Closing { .. } => false,
        }
    }
}
