//! Passes the connections that a QUIC listener has accepted to the reactors, in turn.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_listener::{Listener, QuicHost, QuicRefusal, Socket};
use quorate_mqtt::time::MonotonicTime;

use crate::clients::ingress::request_shedding;
use crate::shared::Shared;
use crate::state::connection::Pool;
use crate::state::mailbox::{AcceptedSocket, ReactorEvent};
use crate::telemetry::refusals::{Refusal, RefusalCause};

pub(super) struct BrokerQuicHost {
    shared: Arc<Shared>,
    /// The listener's index in `Listeners`.
    listener_index: usize,
    /// Connections handed to reactors so far, for round-robin assignment.
    dispatched: AtomicUsize,
}

impl BrokerQuicHost {
    pub(super) fn new(shared: &Arc<Shared>, listener_index: usize) -> Self {
        Self {
            shared: Arc::clone(shared),
            listener_index,
            dispatched: AtomicUsize::new(0),
        }
    }
}

impl QuicHost for BrokerQuicHost {
    fn listener(&self) -> &Listener {
        &self.shared.listeners[self.listener_index]
    }

    fn node_name(&self) -> &str {
        &self.shared.config.node_name
    }

    fn now(&self) -> MonotonicTime {
        self.shared.clock.now()
    }

    fn max_packet_bytes(&self) -> usize {
        self.shared.limits.get().max_packet_bytes as usize
    }

    fn max_partial_packet_bytes(&self) -> usize {
        self.shared.config.quic_partial_packet_bytes() as usize
    }

    fn hash_seed(&self) -> u64 {
        self.shared.config.hash_seed
    }

    fn try_acquire_descriptors(&self, count: usize) -> bool {
        self.shared.metrics.descriptors.try_acquire(count)
    }

    fn release_descriptors(&self, count: usize) {
        self.shared.metrics.descriptors.release(count);
    }

    fn request_shedding(&self) -> bool {
        request_shedding(&self.shared, Pool::Descriptors)
    }

    fn on_refused(&self, peer: SocketAddr, refusal: &QuicRefusal) {
        let refusal = match refusal {
            QuicRefusal::ConnectionLimit => {
                // This makes room for the client's next attempt.
                request_shedding(&self.shared, Pool::Listener(self.listener_index as u16));
                Refusal::at_limit(RefusalCause::ConnectionLimit)
            }
            QuicRefusal::DescriptorLimit => Refusal::at_limit(RefusalCause::DescriptorLimit),
            QuicRefusal::Churn => {
                let detail = &"refused to let others be accepted; many connections of the address \
                               end without a login";
                Refusal::before_connect(RefusalCause::AddressLimit, detail)
            }
            QuicRefusal::Timeout => {
                let detail = &"no QUIC stream within first_packet_timeout";
                Refusal::before_connect(RefusalCause::ConnectTimeout, detail)
            }
            QuicRefusal::Handshake(error) => {
                Refusal::before_connect(RefusalCause::TlsHandshake, error)
            }
            QuicRefusal::Shed => {
                let detail = &"closed before its first QUIC stream, to make room for another";
                Refusal::before_connect(RefusalCause::ConnectionLimit, detail)
            }
            QuicRefusal::PartialPackets => {
                let detail = &"closed because its QUIC streams exceeded max_partial_packet_bytes";
                Refusal::before_connect(RefusalCause::QuotaExceeded, detail)
            }
            QuicRefusal::Flood => {
                let detail = &"closed for a flood of QUIC datagrams without stream data";
                Refusal::before_connect(RefusalCause::ProtocolError, detail)
            }
        };
        let refusals = &self.shared.metrics.refusals;
        refusals.record(peer.ip(), refusal, self.now());
    }

    fn adopt(&self, socket: Socket, peer: SocketAddr, connect_deadline: MonotonicTime) {
        let accepted = AcceptedSocket {
            listener_index: self.listener_index,
            socket,
            peer,
            connect_deadline,
        };
        let mailboxes = &self.shared.mailboxes;
        let count = self.dispatched.fetch_add(1, Ordering::Relaxed);
        mailboxes[count % mailboxes.len()].push(ReactorEvent::NewSocket(accepted));
    }
}
