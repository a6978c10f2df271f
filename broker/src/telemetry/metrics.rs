//! Counters and gauges that the broker updates and the node exports as metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_model::histogram::Histogram;
use quorate_model::ids::TenantId;
use quorate_model::limits::Resource;
use quorate_model::session::event::DisconnectCause;
use quorate_mqtt::time::MonotonicTime;

use crate::telemetry::descriptors::Descriptors;
use crate::telemetry::health::Health;
use crate::telemetry::incidents::ForwardIncidents;
use crate::telemetry::reader_lag::ReaderLag;
use crate::telemetry::refusals::Refusals;
use crate::util::{Clock, PreciseTime};

#[derive(Debug, Default)]
pub struct Metrics {
    /// Open client connections, whether or not their CONNECT has been accepted.
    pub connections: AtomicUsize,
    /// Connections whose CONNECT has been accepted.
    pub clients: AtomicUsize,
    /// Sessions in this node's memory, whether or not their client is connected.
    pub sessions: AtomicUsize,
    /// The broker is shutting down: it refuses new clients and disconnects the existing ones.
    pub is_shutting_down: AtomicBool,
    /// An operator is moving the clients to other nodes, so new ones are refused.
    pub refuses_new_clients: AtomicBool,
    /// Reactor (event loop) threads that are still running.
    pub reactors: AtomicUsize,
    pub health: Health,
    pub descriptors: Descriptors,
    pub refusals: Refusals,
    /// Clients that failed authentication.
    pub unauthenticated: AtomicU64,
    /// Pending logins, and failures of the servers that check them.
    pub logins: Arc<quorate_auth::Stats>,
    /// Connections whose CONNECT was accepted.
    pub connects: AtomicU64,
    /// Accepted connections that have ended, indexed by `DisconnectCause`.
    pub disconnects: [AtomicU64; DisconnectCause::LOCAL.len()],
    /// Sessions that expired while their client was offline.
    pub expired_sessions: AtomicU64,
    /// Client events that could not be stored, or were dropped because too many were unconfirmed.
    pub dropped_events: AtomicU64,
    /// Wills and events that were not logged for a backlog that has used up its reserve.
    pub skipped_for_backlog: AtomicU64,
    /// QoS 0 messages, wills and events that a full stream or queue, or the quota on delayed messages,
    /// had no room for.
    pub not_captured: AtomicU64,
    /// Messages that a stream had removed before a reader got to them.
    pub missed_in_streams: AtomicU64,
    /// Stored messages that were kept for a session that has lost its right to them.
    pub withheld: AtomicU64,
    /// Delayed messages that were not published when due, because their author had lost the right.
    pub delayed_held_back: AtomicU64,
    pub reader_lag: ReaderLag,

    pub packets_received: AtomicU64,
    pub packets_sent: AtomicU64,
    pub bytes_received: AtomicU64,
    pub bytes_sent: AtomicU64,
    /// From reading a CONNECT to accepting it.
    pub connect_latency: Histogram,
    /// From handling a PUBLISH to the end of the turn that acknowledges it.
    pub puback_latency: Histogram,
    /// Messages that this node's clients have published.
    pub published: AtomicU64,
    /// Messages delivered to this node's clients.
    pub delivered: AtomicU64,
    pub dropped_queue_full: AtomicU64,
    pub dropped_expired: AtomicU64,
    pub dropped_too_large: AtomicU64,
    pub dropped_not_authorized: AtomicU64,
    /// Messages held for clients that were disconnected to free memory.
    pub dropped_memory_limit: AtomicU64,
    /// When a session last lost messages for lack of space, and its tenant.
    pub(crate) last_overflow: Mutex<Option<(MonotonicTime, TenantId)>>,
    /// Messages held for or from clients whose connection or session ended for any other reason.
    pub dropped_disconnected: AtomicU64,
    /// Messages held for sessions that ended while their client was offline.
    pub dropped_session_expired: AtomicU64,
    /// Publishes and wills that were not authorised.
    pub denied_publishes: AtomicU64,
    pub denied_subscriptions: AtomicU64,
    /// Requests of this node's clients that exceeded a quota, indexed by `Resource`.
    pub quota_rejections: [AtomicU64; Resource::ALL.len()],
    /// Topic filters that exceeded a limit per client.
    pub refused_filters: AtomicU64,
    /// Messages with the RETAIN flag that could not be retained.
    pub not_retained: AtomicU64,
    /// Messages received from other nodes.
    pub received: AtomicU64,
    /// Messages forwarded to other nodes, counted once per destination.
    pub forwarded: AtomicU64,
    /// Other nodes that this node cannot reach directly, so that messages to them are relayed
    /// through one of the cluster's Raft members.
    pub relayed_peers: AtomicUsize,
    /// Frames from other nodes that violated the forwarding protocol.
    pub rejected_frames: AtomicU64,
    /// QoS 0 messages dropped because the destination node was unreachable or its queue was full.
    pub not_forwarded: AtomicU64,
    pub forward_incidents: ForwardIncidents,
    /// SUBSCRIBE packets that were refused because a node had not applied them in time.
    pub visibility_timeouts: AtomicU64,
}

impl Metrics {
    /// The messages dropped instead of delivered to a session, by reason.
    pub fn dropped(&self) -> [(&'static str, u64); 7] {
        [
            ("queue_full", &self.dropped_queue_full),
            ("expired", &self.dropped_expired),
            ("too_large", &self.dropped_too_large),
            ("not_authorized", &self.dropped_not_authorized),
            ("memory_limit", &self.dropped_memory_limit),
            ("disconnected", &self.dropped_disconnected),
            ("session_expired", &self.dropped_session_expired),
        ]
        .map(|(reason, count)| (reason, count.load(Ordering::Relaxed)))
    }

    pub fn disconnects_by_reason(&self) -> [(&'static str, u64); DisconnectCause::LOCAL.len()] {
        DisconnectCause::LOCAL.map(|cause| {
            (
                cause.name(),
                self.disconnects[cause as usize].load(Ordering::Relaxed),
            )
        })
    }
}

/// Counts one node in `Metrics::relayed_peers` until the guard is dropped.
#[derive(Debug)]
pub(crate) struct RelayGuard(Arc<Metrics>);

impl RelayGuard {
    pub(crate) fn new(metrics: &Arc<Metrics>) -> Self {
        metrics.relayed_peers.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(metrics))
    }
}

impl Drop for RelayGuard {
    fn drop(&mut self) {
        self.0.relayed_peers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One reactor thread's counts for an iteration of its event loop. Flushing them together avoids an
/// update of the shared atomics per message.
#[derive(Debug, Default)]
pub(crate) struct LocalCounters {
    pub(crate) published: u64,
    pub(crate) delivered: u64,
    pub(crate) received: u64,
    pub(crate) forwarded: u64,
    pub(crate) packets_received: u64,
    pub(crate) packets_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
    /// Runs of acknowledged publishes that were received at the same time.
    acks: Vec<(PreciseTime, u64)>,
}

impl LocalCounters {
    #[inline]
    pub(crate) fn record_ack(&mut self, received_at: PreciseTime) {
        match self.acks.last_mut() {
            Some((time, count)) if *time == received_at => *count += 1,
            _ => self.acks.push((received_at, 1)),
        }
    }

    pub(crate) fn flush_to(&mut self, metrics: &Metrics, clock: &Clock) {
        for (counter, count) in [
            (&metrics.published, &mut self.published),
            (&metrics.delivered, &mut self.delivered),
            (&metrics.received, &mut self.received),
            (&metrics.forwarded, &mut self.forwarded),
            (&metrics.packets_received, &mut self.packets_received),
            (&metrics.packets_sent, &mut self.packets_sent),
            (&metrics.bytes_received, &mut self.bytes_received),
            (&metrics.bytes_sent, &mut self.bytes_sent),
        ] {
            if *count > 0 {
                counter.fetch_add(std::mem::take(count), Ordering::Relaxed);
            }
        }
        if !self.acks.is_empty() {
            let now = clock.precise_now();
            for (received_at, count) in self.acks.drain(..) {
                metrics
                    .puback_latency
                    .observe(now.since(received_at), count);
            }
        }
    }
}
