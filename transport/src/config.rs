//! Limits and timeouts of the node-to-node transport, and the QUIC parameters derived from them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quinn::{IdleTimeout, MtuDiscoveryConfig, VarInt};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::timing::Timing;

use crate::protocol::{PROTOCOLS, ProtocolRange};

/// Receive window of a single stream.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;
/// Send and receive window of a connection to a peer, shared by all its streams.
pub(crate) const PEER_WINDOW_BYTES: u32 = 64 << 20;
/// Upper bound for MTU discovery; loopback and jumbo-frame paths reach it.
///
/// quinn passes up to ten datagrams to the kernel in one send, and a send is limited to 64 KiB.
/// Larger sends are dropped silently; quinn mistakes the loss for an MTU black hole and falls back
/// to small datagrams permanently.
pub(crate) const MAX_DATAGRAM_BYTES: u16 = 6_500;
/// Send and receive window of an incoming connection until the dialler has authenticated.
const UNAUTHENTICATED_WINDOW_BYTES: u32 = 64 << 10;
const MAX_UNAUTHENTICATED_STREAMS: u32 = 2;

#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// The protocol versions that this node supports.
    pub protocols: ProtocolRange,
    /// Addresses to dial instead of the ones that the named nodes advertise.
    pub dial_overrides: BTreeMap<NodeName, String>,
    pub limits: TransportLimits,
    pub timing: TransportTiming,
    /// Enables path MTU discovery. Off in the simulator, whose network has no MTU.
    pub enable_mtu_discovery: bool,
}

#[derive(Debug, Clone)]
pub struct TransportLimits {
    /// Maximum size of an RPC request or response.
    pub max_message_bytes: usize,
    /// Maximum size of a frame on a one-way stream. These carry forwarded MQTT messages, which can
    /// be larger than any RPC.
    pub max_one_way_frame_bytes: usize,
    /// Maximum number of streams that a peer may open, counted separately for bidirectional and
    /// unidirectional streams.
    pub max_streams: u32,
    /// Maximum number of concurrent incoming handshakes. Once half of this limit is reached,
    /// diallers must validate their address with a QUIC Retry. At the limit, the oldest handshake
    /// is aborted.
    pub max_handshakes: usize,
    /// Maximum number of concurrent connections from joining nodes, which are unauthenticated.
    pub max_join_connections: usize,
}

#[derive(Debug, Clone)]
pub struct TransportTiming {
    /// A connection that receives nothing for this long is closed.
    pub idle_timeout: Duration,
    /// Only the dialler pings. The acknowledgements keep its own side alive.
    pub keep_alive_interval: Duration,
    /// Timeout for one connection attempt to one address.
    pub dial_timeout: Duration,
    /// Time allowed for an incoming connection to complete the TLS and `Hello` handshakes.
    pub handshake_timeout: Duration,
    /// Maximum delay between connection attempts.
    pub max_backoff: Duration,
    /// Replaces `max_backoff` after the peer has refused a connection for a reason that is likely
    /// to persist.
    pub max_refused_backoff: Duration,
    /// If an RPC's connection receives nothing for this long, a new connection is dialled. The peer
    /// may have restarted, and after a partition QUIC's own retransmissions can be seconds apart.
    pub redial_after_silence: Duration,
    /// Added to the timeout of every call, which its caller chooses for a local network.
    pub extra_latency: Duration,
    /// The longest round trip that the cluster's timing allows.
    pub max_round_trip: Duration,
}

impl TransportTiming {
    pub fn new(timing: &Timing) -> Self {
        Self {
            idle_timeout: timing.with_latency(Duration::from_secs(4)),
            keep_alive_interval: Duration::from_secs(1),
            dial_timeout: timing.with_latency(Duration::from_secs(2)),
            handshake_timeout: timing.with_latency(Duration::from_secs(5)),
            max_backoff: Duration::from_secs(1),
            max_refused_backoff: Duration::from_secs(15),
            redial_after_silence: timing.with_latency(Duration::from_millis(500)),
            extra_latency: timing.extra_latency(),
            max_round_trip: timing.heartbeat_interval * 4 / 5,
        }
    }
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            protocols: PROTOCOLS,
            dial_overrides: BTreeMap::new(),
            limits: TransportLimits {
                max_message_bytes: 24 << 20,
                max_one_way_frame_bytes: 272 << 20,
                max_streams: 64,
                max_handshakes: 128,
                max_join_connections: 16,
            },
            timing: TransportTiming::new(&Timing::DEFAULT),
            enable_mtu_discovery: true,
        }
    }
}

impl TransportConfig {
    /// QUIC parameters for outgoing connections.
    pub(crate) fn outgoing_quic_config(&self) -> Arc<quinn::TransportConfig> {
        let mut quic = self.base_quic_config();
        quic.receive_window(VarInt::from_u32(PEER_WINDOW_BYTES))
            .max_concurrent_uni_streams(VarInt::from_u32(self.limits.max_streams))
            .keep_alive_interval(Some(self.timing.keep_alive_interval));
        Arc::new(quic)
    }

    /// QUIC parameters for incoming connections. The small windows limit the memory that a dialler
    /// can consume; they are raised once it has authenticated.
    pub(crate) fn incoming_quic_config(&self) -> Arc<quinn::TransportConfig> {
        let mut quic = self.base_quic_config();
        quic.receive_window(VarInt::from_u32(UNAUTHENTICATED_WINDOW_BYTES))
            .send_window(u64::from(UNAUTHENTICATED_WINDOW_BYTES))
            .max_concurrent_bidi_streams(VarInt::from_u32(MAX_UNAUTHENTICATED_STREAMS));
        Arc::new(quic)
    }

    fn base_quic_config(&self) -> quinn::TransportConfig {
        let mut quic = quinn::TransportConfig::default();
        // QUIC resends a lost handshake packet after three times this estimate. With the default,
        // that takes a second, which is most of the time allowed for a failover.
        quic.initial_rtt(self.timing.max_round_trip / 2);
        quic.max_concurrent_bidi_streams(VarInt::from_u32(self.limits.max_streams))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(IdleTimeout::try_from(self.timing.idle_timeout).ok())
            .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
            .send_window(u64::from(PEER_WINDOW_BYTES))
            .mtu_discovery_config(self.enable_mtu_discovery.then(mtu_discovery));
        quic
    }
}

fn mtu_discovery() -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(MAX_DATAGRAM_BYTES);
    discovery
}
