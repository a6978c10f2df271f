//! Client connections. [`Connections`] owns those of one reactor and moves their bytes; it does not
//! interpret packets.
//!
//! The socket, its protocol layers and the output buffer come from `quorate_listener`.
//!
//! - `pending_connect`: a client between CONNECT and CONNACK.
//! - `sequencer`: a queue for incoming packets that cannot be processed yet.
//! - `fair_share`: makes the heaviest users of a congested queue wait for their turn.
//! - `contention`: whether several principals compete, so that each has one allowance.
//! - `occupancy`: who holds the node's connections, and who pays when they run out.
//! - `outbox`: how a session writes to the output buffer.
//! - `partial_packets`: limits the memory for partly received packets.

mod contention;
mod fair_share;
mod identity;
mod occupancy;
mod outbox;
mod partial_packets;
mod pending_connect;
mod sequencer;
mod table;

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};

pub(crate) use contention::NodeContention;
use fair_share::Usage;
pub(crate) use fair_share::{Resource, without_allowance};
pub(crate) use identity::{Authorities, Identity};
use occupancy::Registration;
pub(crate) use occupancy::{Capacity, Occupancy, Occupant, Pool};
pub(crate) use outbox::{ConnectionOutbox, NullOutbox, OutputPool};
pub(crate) use partial_packets::PartialPacketTotals;
pub(crate) use pending_connect::{AuthStage, Authenticating, LoginBudget, PendingConnect};
use quorate_auth::Watch;
use quorate_listener::{ClientNames, LayerCloseReason, Layers, Listener, Output, Peeked, Socket};
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::time::MonotonicTime;
use sequencer::Sequencer;
pub(crate) use sequencer::{Barriers, QueuedPacket, Retransmissions};
pub(crate) use table::{Connections, Received, key_for_token};

use crate::util::ids::{ConnectionKey, ReactorNumber, SessionKey};

/// The first byte of a DISCONNECT.
const DISCONNECT_HEADER: u8 = 0xe0;
/// The packet type of a PUBLISH, in the upper four bits of its first byte.
const PUBLISH_TYPE: u8 = 3;
/// Enough for the longest WebSocket close frame in a TLS record, and a `close_notify`.
const MAX_CLOSE_BYTES: usize = 512;
const PINGREQ: Frame<'static> = Frame {
    first_byte: 0xc0,
    body: &[],
};

#[derive(Debug)]
pub(crate) struct Connection {
    key: ConnectionKey,
    /// Index of the accepting listener in `Listeners`.
    listener: u16,
    socket: Socket,
    /// The client's address, taken from the PROXY header if there is one.
    pub(crate) peer: SocketAddr,
    /// `None` for plain MQTT without a rate limit.
    layers: Option<Box<Layers>>,
    pub(crate) phase: Phase,
    /// Unprocessed input: a partial packet, or packets that were read before reads were paused.
    input: Vec<u8>,
    /// While a `Timer::PingSearch` is set: the length of the packets at the start of `input` that
    /// it has already searched.
    searched_bytes: Option<u32>,
    /// `None` while there is nothing to send.
    output: Option<Box<Output>>,
    /// Whether the connection is in the reactor's list of connections to flush.
    is_dirty: bool,
    /// Whether it is in the list of postponed writes.
    is_postponed: bool,
    /// The socket may have unread data, so it must be read again without waiting for an event.
    may_have_unread: bool,
    /// Set while reads are paused by backpressure. `input` may then contain complete packets.
    pause: Option<PauseReason>,
    /// Packets that have been read but must wait for earlier ones to complete. For example, a
    /// PUBLISH waits until the client's preceding SUBSCRIBE has been acknowledged.
    pub(crate) sequencer: Sequencer,
    pub(crate) usage: Usage,
    /// The client has closed its sending side or a layer, so the connection ends once the socket is
    /// drained. This is recorded because the socket reports it only once, possibly together with
    /// the last bytes.
    is_half_closed: bool,
    /// The socket was reset or a write failed. Nothing more is written, but input that has
    /// already arrived is still read.
    has_failed: bool,
    /// The connection is closing, but the client must not see that yet.
    is_close_held: bool,
    /// The connection uses TLS, and has not asked to start its handshake yet.
    pub(crate) needs_handshake: bool,
    /// Its TLS handshake asks for the client's certificate.
    pub(crate) requests_certificate: bool,
    is_authenticated: bool,
    /// The listener's count of CA removals before the client's certificate was last found to be
    /// trusted. The claim sets it first.
    pub(crate) ca_removals: Cell<u16>,
    /// If PostgreSQL has admitted the client, has its rows looked up again.
    _watch: Option<Box<Watch>>,
    /// `None` until a reactor adopts the connection.
    registration: Option<Registration>,
    /// The connection counts towards its listener's limit for the address in `peer`.
    is_address_counted: bool,
}

/// Why a connection is not read. The first reason holds until it ends; any other that applies by
/// then pauses the connection again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseReason {
    /// The proposal queue or another reactor's mailbox is full.
    NodeFull,
    /// The client publishes faster than a peer or the message log can absorb.
    DestinationCongested,
    /// The client has used its share of a busy link to a peer.
    LinkBusy,
    /// The next packet is a PUBLISH, and the client's tenant has used up its rate.
    TenantRate,
    /// The connection waits for a step of its TLS handshake, or to start its claim.
    AwaitingAdmission,
    /// The client waits for its turn at a congested queue, or for the next slice of a large
    /// SUBSCRIBE or UNSUBSCRIBE.
    AwaitingTurn,
    /// The reactor's turn has used up its work budget. Reading continues in the next one.
    Yielded,
    /// The next packet is a PUBLISH, and the node is about to run out of memory.
    MemoryLow,
    /// The next packet must wait, and the connection's packet queue cannot take it.
    Stalled,
    /// The client has gone in a mass disconnect, and the connection waits for its turn to end.
    HungUp,
}

/// A costly read of a connection that uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeStep {
    Start,
    /// Any later read of the handshake can bring a chain to verify.
    Verify,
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
    /// A check of credentials or an enhanced authentication exchange is in progress.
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

fn starts_with_ack(input: &[u8]) -> bool {
    let next = frame::split(input, usize::MAX);
    matches!(next, Ok(Split::Complete { frame, .. }) if frame.is_acknowledgement())
}

impl Connection {
    /// The client must send its CONNECT by `deadline`.
    pub(crate) fn new(
        listener: usize,
        socket: Socket,
        peer: SocketAddr,
        layers: Option<Box<Layers>>,
        deadline: MonotonicTime,
    ) -> Self {
        Self {
            // The key is assigned when a reactor adopts the connection.
            key: ConnectionKey {
                slot: u32::MAX,
                generation: 0,
            },
            listener: listener as u16,
            socket,
            peer,
            layers,
            phase: Phase::AwaitingConnect { deadline },
            input: Vec::new(),
            searched_bytes: None,
            output: None,
            is_dirty: false,
            is_postponed: false,
            may_have_unread: false,
            pause: None,
            sequencer: Sequencer::default(),
            usage: Usage::default(),
            is_half_closed: false,
            has_failed: false,
            is_close_held: false,
            needs_handshake: false,
            requests_certificate: false,
            is_authenticated: false,
            ca_removals: Cell::new(0),
            _watch: None,
            registration: None,
            is_address_counted: false,
        }
    }

    /// Only QUIC connections reach the reactor through a bridge.
    pub(crate) const fn is_quic(&self) -> bool {
        self.socket.is_bridge()
    }

    /// Differs from the address in `peer` once a QUIC client has migrated.
    pub(crate) fn quic_address(&self) -> Option<IpAddr> {
        self.socket.quic_address()
    }

    /// Whether the connection can be closed at once to make room, because it has not authenticated
    /// or only lingers.
    fn is_sheddable(&self) -> bool {
        let registration = self.registration.as_ref();
        registration.is_some_and(Registration::is_sheddable)
    }

    /// Identifies the connection's principal or, while it is sheddable, its address.
    pub(crate) fn holder(&self) -> u64 {
        self.registration.as_ref().map_or(0, Registration::holder)
    }

    /// Returns the connections that the caller must close, now that this one's claim is granted.
    pub(crate) fn confirm_login(&self) -> Vec<(Occupant, Pool)> {
        let registration = self.registration.as_ref();
        registration.map_or_else(Vec::new, Registration::confirm)
    }

    /// Whether the next packet of the buffered input is an acknowledgement.
    fn is_acknowledging(&self) -> bool {
        starts_with_ack(&self.input)
    }

    const fn occupant(&self, reactor: ReactorNumber) -> Occupant {
        Occupant {
            reactor,
            key: self.key,
            listener: self.listener,
            descriptors: if self.is_quic() { 2 } else { 1 },
        }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    pub(crate) const fn awaits_tenant_rate(&self) -> bool {
        matches!(self.pause, Some(PauseReason::TenantRate))
    }

    /// Whether reads are paused for longer than the rest of a turn.
    pub(crate) const fn has_backpressure(&self) -> bool {
        !matches!(
            self.pause,
            None | Some(PauseReason::Yielded | PauseReason::HungUp)
        )
    }

    /// Whether reads wait for the listener's rate limits.
    pub(crate) fn is_throttled(&self) -> bool {
        self.layers
            .as_ref()
            .is_some_and(|layers| layers.is_throttled())
    }

    /// Whether a client's packets have been read, and wait for its listener's or its tenant's rate.
    fn is_held_by_rate(&self) -> bool {
        if self.session().is_none() || self.sequencer.is_closed() {
            return false;
        }
        if self.is_paused() {
            return self.awaits_tenant_rate();
        }
        // The throttle's timer then handles whatever the search reads.
        self.is_throttled() && self.layers().is_some_and(Layers::has_delayed_packets)
    }

    fn bytes_behind_first_packet(&self) -> usize {
        let first_len = match frame::split(&self.input, usize::MAX) {
            Ok(Split::Complete { len, .. }) => len,
            Ok(Split::Partial { .. }) | Err(_) => 0,
        };
        self.input.len() - first_len
    }

    /// Removes the first PINGREQ from the buffered input.
    fn take_pingreq(&mut self) -> Option<Frame<'static>> {
        let searched_bytes = self.searched_bytes.as_mut()?;
        loop {
            let start = *searched_bytes as usize;
            let rest = self.input.get(start..)?;
            let Ok(Split::Complete { frame, len }) = frame::split(rest, usize::MAX) else {
                return None;
            };
            if frame == PINGREQ {
                self.input.drain(start..start + len);
                return Some(PINGREQ);
            }
            *searched_bytes += len as u32;
        }
    }

    /// Whether no packet may be handled until the byte rate limit has covered the aliased topics.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.layers
            .as_ref()
            .is_some_and(|layers| layers.is_overdrawn())
    }

    pub(crate) const fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing { .. })
    }

    /// Like `is_closing`, but false while the phase has only been taken out to be handled.
    fn is_lingering(&self) -> bool {
        matches!(self.phase, Phase::Closing { deadline, .. } if deadline != MonotonicTime::NEVER)
    }

    /// Returns false if the connection exceeds the listener's limit per address.
    pub(crate) fn count_address(&mut self, listener: &Listener) -> bool {
        let addresses = listener.addresses();
        let Some(limit) = addresses.limit() else {
            return true;
        };
        // `proxy_protocol` may have been turned on since the connection was accepted and counted.
        if self.is_address_counted {
            return true;
        }
        self.is_address_counted = addresses.try_add(self.peer.ip(), limit);
        self.is_address_counted
    }

    /// Whether input is held up by the handling of CONNECT or DISCONNECT, or by backpressure.
    pub(crate) fn is_input_blocked(&self) -> bool {
        self.phase.blocks_input() || self.is_paused() || self.is_close_held
    }

    /// Whether a packet is waiting, either in the packet queue or because it could not be queued.
    fn has_waiting_packet(&self) -> bool {
        self.sequencer.has_queued_packets() || self.pause == Some(PauseReason::Stalled)
    }

    /// Whether a client that awaits its CONNACK has closed the connection or sent DISCONNECT. If
    /// its next packet is known to be a PUBLISH, returns false even after a close, so that the
    /// message is still handled.
    pub(crate) fn has_hung_up(&self) -> bool {
        // With layers, the socket's bytes need not be MQTT, so peeking at it would not help.
        let peeked = match self.input.first() {
            Some(byte) => Peeked::Byte(*byte),
            None if self.layers.is_some() => Peeked::Unknown,
            None => self.socket.peek(),
        };
        match peeked {
            Peeked::Eof | Peeked::Byte(DISCONNECT_HEADER) => true,
            Peeked::Byte(byte) => self.is_half_closed && byte >> 4 != PUBLISH_TYPE,
            Peeked::Unknown => self.is_half_closed,
        }
    }

    /// Whether the client has closed the connection and left no packet to handle. Must not be
    /// called during a read of this connection, whose remaining packets are not in `input` yet.
    pub(crate) fn is_at_eof(&self) -> bool {
        self.input.is_empty() && (self.has_closed_layer() || self.socket.peek() == Peeked::Eof)
    }

    /// Whether the client has sent a TLS `close_notify` or a WebSocket close frame.
    fn has_closed_layer(&self) -> bool {
        let reason = self.layers().and_then(Layers::close_reason);
        matches!(reason, Some(LayerCloseReason::Closed))
    }

    /// Whether a client that awaits its CONNACK has sent a few bytes that may be such a close.
    fn may_have_unread_close(&self) -> bool {
        self.layers.is_some()
            && matches!(self.phase, Phase::Authenticating(_) | Phase::Claiming(_))
            && self.input.is_empty()
            && (1..=MAX_CLOSE_BYTES).contains(&self.socket.unread_bytes())
    }

    /// Whether a read can make the TLS layer verify a chain.
    #[inline]
    fn awaits_certificate(&self) -> bool {
        self.requests_certificate
            && !self.is_closing()
            && self.layers().is_some_and(Layers::awaits_tls_handshake)
    }

    pub(crate) fn awaits_admission(&self) -> bool {
        self.pause == Some(PauseReason::AwaitingAdmission)
    }

    /// Whether the client closed the connection while it waited for admission or for its login, and
    /// left no packet to handle.
    pub(crate) fn is_abandoned(&self) -> bool {
        if !self.is_half_closed || !self.input.is_empty() {
            return false;
        }
        if self.awaits_admission() {
            // Packets can follow the client's certificate, but not its ClientHello.
            let has_begun = self.layers().is_some_and(Layers::is_mid_tls_handshake);
            let awaits_handshake = !has_begun && !matches!(self.phase, Phase::Claiming(_));
            return awaits_handshake || self.is_at_eof();
        }
        matches!(self.phase, Phase::Authenticating(_)) && self.is_at_eof()
    }

    /// The identity of the client before it has authenticated.
    pub(crate) const fn anonymous_identity(&self) -> Identity {
        Identity::anonymous(self.peer.ip(), self.listener)
    }

    /// The names in the client's certificate, if this node or its proxy has verified one.
    pub(crate) fn client_names(&self) -> Option<&ClientNames> {
        let from_layers = || self.layers.as_ref()?.client_names();
        self.socket.client_names().or_else(from_layers)
    }

    pub(crate) fn layers(&self) -> Option<&Layers> {
        self.layers.as_deref()
    }

    /// Whether the output buffer can take more messages.
    pub(crate) fn has_capacity(&self) -> bool {
        outbox::has_capacity(self.output.as_deref())
    }

    /// The bytes in the connection's input and output buffers and its packet queue.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.input.len() + self.sequencer.queued_bytes() + self.pending_bytes()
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
    const PLACEHOLDER: Self = Self::Closing {
        is_write_shut_down: false,
        deadline: MonotonicTime::NEVER,
    };

    /// Whether input must wait for a migration, a check of credentials or a claim to finish.
    fn blocks_input(&self) -> bool {
        match self {
            Self::Migrating { .. } | Self::Claiming(_) => true,
            Self::Authenticating(authenticating) => authenticating.stage.is_check(),
            Self::AwaitingConnect { .. } | Self::Connected(_) | Self::Closing { .. } => false,
        }
    }
}
