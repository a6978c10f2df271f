//! The resume phase of the `backlog` scenario: reconnects clients with persistent sessions and
//! times the delivery of the messages that were stored while they were offline.

use anyhow::Result;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Connect, Packet, Publish};

use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::payload_header::PayloadHeader;
use crate::load::pool::ConnectionPool;
use crate::load::scenario::client_group::{POLL_TIMEOUT, Watchdog};
use crate::load::sequence_set::SequenceSet;
use crate::load::traffic::{Counters, write_ack};

/// Clients that resume their sessions and receive their backlog.
#[derive(Debug)]
pub(super) struct ResumingClients {
    /// The broker under test and the options for connecting to it.
    target: Target,
    /// The session expiry interval to request; MQTT 5 only.
    expiry_s: u32,
    clients: Vec<Client>,
    /// Messages received by all clients together, excluding duplicates.
    received: u64,
    /// Time from opening the socket to CONNACK. The next two histograms have the same starting
    /// point.
    connack_latency: Histogram,
    first_message_latency: Histogram,
    last_message_latency: Histogram,
    /// Records connection failures.
    counters: Counters,
}

#[derive(Debug)]
struct Client {
    id: String,
    connect_start_ns: u64,
    received: u64,
    /// Sequence numbers of the messages received so far, to detect duplicates.
    seen: SequenceSet,
    /// Arrival time of the latest message that was not a duplicate.
    last_message_ns: u64,
}

impl ResumingClients {
    pub(super) fn new(target: &Target, ids: Vec<String>, expiry_s: u32) -> Self {
        let client = |id| Client {
            id,
            connect_start_ns: 0,
            received: 0,
            seen: SequenceSet::default(),
            last_message_ns: 0,
        };
        Self {
            target: target.clone(),
            expiry_s,
            clients: ids.into_iter().map(client).collect(),
            received: 0,
            connack_latency: Histogram::default(),
            first_message_latency: Histogram::default(),
            last_message_latency: Histogram::default(),
            counters: Counters::default(),
        }
    }

    pub(super) const fn connack_latency(&self) -> &Histogram {
        &self.connack_latency
    }

    pub(super) const fn first_message_latency(&self) -> &Histogram {
        &self.first_message_latency
    }

    pub(super) const fn last_message_latency(&self) -> &Histogram {
        &self.last_message_latency
    }

    /// Reconnects all clients and waits until each has received `expected` messages.
    pub(super) fn run(&mut self, pool: &mut ConnectionPool, expected: u64) -> Result<()> {
        for client in 0..self.clients.len() {
            self.clients[client].connect_start_ns = pool.now_ns();
            pool.open(client)?;
        }
        // Fails the run if a connection fails or messages stop arriving.
        let mut watchdog = Watchdog::start();
        while self.received < expected * self.clients.len() as u64 {
            // One iteration of the event loop, which calls the `ClientHandler` methods.
            pool.turn(self, Some(POLL_TIMEOUT))?;
            watchdog.check(self.received as usize, &self.counters)?;
        }
        for client in &self.clients {
            self.last_message_latency
                .record(client.last_message_ns - client.connect_start_ns);
        }
        (0..self.clients.len()).for_each(|client| pool.close(client));
        Ok(())
    }

    fn record_message(
        &mut self,
        client: usize,
        publish: &Publish<'_>,
        now_ns: u64,
    ) -> Result<(), CloseCause> {
        let header =
            PayloadHeader::from_payload(publish.payload).ok_or(CloseCause::UnknownMessage)?;
        let client = &mut self.clients[client];
        if client.seen.insert(header.sequence) {
            if client.received == 0 {
                self.first_message_latency
                    .record(now_ns - client.connect_start_ns);
            }
            client.received += 1;
            client.last_message_ns = now_ns;
            self.received += 1;
        }
        Ok(())
    }
}

impl ClientHandler for ResumingClients {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let version = self.target.version();
        let connect = Connect {
            clean_start: false,
            session_expiry_s: version.is_v5().then_some(self.expiry_s),
            ..self.target.connect_packet(&self.clients[client].id)
        };
        encode(version, &Packet::Connect(connect), out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(connack) if connack.reason.is_error() => {
                return Err(CloseCause::ConnectRefused(connack.reason));
            }
            Packet::ConnAck(_) => {
                let connect_start_ns = self.clients[client].connect_start_ns;
                self.connack_latency.record(now_ns - connect_start_ns);
            }
            Packet::Publish(publish) => {
                self.record_message(client, publish, now_ns)?;
                if let (QoS::AtLeastOnce, Some(id)) = (publish.qos, publish.packet_id) {
                    write_ack(self.target.version(), Packet::PubAck, id, out);
                }
            }
            Packet::Disconnect(disconnect) => {
                return Err(CloseCause::Disconnected(disconnect.reason));
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        self.counters.on_close(client, &cause);
    }
}
