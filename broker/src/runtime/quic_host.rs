//! Passes the connections that a QUIC listener has accepted to the reactors, in turn.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_listener::{Listener, QuicHost, Socket};
use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::mailbox::{AcceptedSocket, ReactorEvent};

pub(super) struct BrokerQuicHost {
    shared: Arc<Shared>,
    /// The listener's index in the configuration.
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

    fn now(&self) -> MonotonicTime {
        self.shared.clock.now()
    }

    fn max_packet_bytes(&self) -> usize {
        self.shared.limits.get().max_packet_bytes as usize
    }

    fn hash_seed(&self) -> u64 {
        self.shared.config.hash_seed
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
