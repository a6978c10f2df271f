//! Moves connections between reactors (broker threads) before their CONNECT is handled.
//!
//! The hash of the client ID determines a client's reactor, so a reconnecting client finds its
//! session. A reactor that reads a CONNECT meant for another passes the connection on with the
//! packet still in its input buffer.
//!
//! New TLS connections are also moved: they are assigned to the reactors round-robin, to spread the
//! CPU cost of their handshakes.

use mio::Interest;
use quorate_mqtt::codec::decode_connect;
use quorate_mqtt::codec::frame::Frame;

use super::{Reactor, token_for_key};
use crate::connection::{Connection, ConnectionKey, Phase};
use crate::deadlines::Timer;
use crate::mailbox::ReactorEvent;
use crate::session_addr::ReactorNumber;

impl Reactor {
    /// Schedules a migration and returns true if `frame` is a CONNECT for another reactor.
    pub(super) fn schedule_migration(&mut self, key: ConnectionKey, frame: Frame<'_>) -> bool {
        // There is one mailbox (event queue) per reactor. With a single reactor, there is nowhere
        // to migrate to.
        if self.shared.mailboxes.len() == 1 {
            return false;
        }
        let Some(connection) = self.connections.get_mut(key.slot) else {
            return false;
        };
        let Phase::AwaitingConnect { deadline } = connection.phase else {
            return false;
        };
        // Any reactor can handle an invalid CONNECT or a client without an ID.
        let Ok(connect) = decode_connect(frame) else {
            return false;
        };
        let owner = self.shared.owning_reactor(connect.client_id);
        let must_migrate = !connect.client_id.is_empty() && owner != self.number;
        if must_migrate {
            connection.phase = Phase::Migrating { deadline };
            self.migrating.push((key, owner));
        }
        must_migrate
    }

    /// Transfers the scheduled connections. Runs last in an iteration of the event loop, when
    /// nothing else refers to them.
    pub(super) fn migrate_connections(&mut self) {
        for (key, owner) in std::mem::take(&mut self.migrating) {
            // The connection may have closed since its migration was scheduled.
            if self.connection(key).is_none() {
                continue;
            }
            let mut connection = self.connections.remove(key.slot);
            // Clear the backpressure pause and any rate-limit wait. Only this reactor tracks them,
            // so the new reactor would never resume reading.
            connection.is_paused = false;
            // `layers` are the optional stages between the socket and MQTT, such as the rate
            // limiter, TLS and WebSocket.
            if let Some(layers) = &mut connection.layers {
                layers.end_throttle();
            }
            // The new reactor registers the socket with its own poll.
            let _ = self.poll.registry().deregister(&mut connection.socket);
            // The buffered input no longer counts towards this reactor's memory limits.
            self.clear_partial_packet_usage(key);
            self.transfer_connection(owner, connection);
        }
    }

    /// Assigns a new connection to the next reactor in rotation.
    pub(super) fn assign_round_robin(&mut self, connection: Connection) {
        let reactor_count = self.shared.mailboxes.len();
        self.last_assigned_reactor = (self.last_assigned_reactor + 1) % reactor_count;
        self.transfer_connection(ReactorNumber::new(self.last_assigned_reactor), connection);
    }

    fn transfer_connection(&mut self, reactor: ReactorNumber, connection: Connection) {
        match reactor == self.number {
            true => self.adopt_connection(connection),
            false => {
                let event = ReactorEvent::MigratedConnection(Box::new(connection));
                self.shared.mailboxes[reactor.index()].push(event);
            }
        }
    }

    /// Registers a new or migrated connection with this reactor and handles its buffered input.
    pub(super) fn adopt_connection(&mut self, mut connection: Connection) {
        // The generation distinguishes successive connections in the same slot.
        let key = ConnectionKey {
            slot: self.connections.next_index(),
            generation: self.next_generation,
        };
        self.next_generation = self.next_generation.wrapping_add(1);
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registry = self.poll.registry();
        let registration = registry.register(&mut connection.socket, token_for_key(key), interest);
        if let Err(error) = &registration {
            tracing::warn!(%error, "failed to register connection for polling");
        }
        // Drop the connection if it cannot be polled or the reactor is shutting down. It then no
        // longer counts towards its listener's connection limit or the connections metric.
        if registration.is_err() || self.is_draining {
            return self.decrement_connection_counts(&connection);
        }
        let (Phase::AwaitingConnect { deadline } | Phase::Migrating { deadline }) =
            connection.phase
        else {
            panic!("connection migrated after its CONNECT was handled: {connection:?}");
        };
        connection.phase = Phase::AwaitingConnect { deadline };
        connection.key = key;
        // A connection is *dirty* while it is on a reactor's list of connections to flush. The flag
        // may refer to the previous reactor's list, so it is reset before `mark_dirty` adds the
        // connection to this reactor's list.
        connection.is_dirty = false;
        let has_input = !connection.input.is_empty();
        self.connections.insert(connection);
        self.deadlines.add(deadline, Timer::Connection(key));
        self.mark_dirty(key);
        if has_input {
            self.resume_reads(key);
        }
    }
}
