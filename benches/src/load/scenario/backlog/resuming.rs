//! The resume phase of the `backlog` scenario: reconnects clients with persistent sessions and
//! times the delivery of the messages that were stored while they were offline.

use std::time::Instant;

use anyhow::Result;
use quorate_mqtt::packet::{Connect, Packet, Publish};

use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::payload_header::PayloadHeader;
use crate::load::pool::ConnectionPool;
use crate::load::report::{MAX, P50, Report};
use crate::load::scenario::client_group::{POLL_TIMEOUT, SESSION_EXPIRY_S, Watchdog};
use crate::load::sequence_set::SequenceSet;
use crate::load::traffic::{Counters, acknowledge};

/// Clients that resume their sessions and receive their backlog.
#[derive(Debug)]
pub(super) struct ResumingClients {
    target: Target,
    clients: Vec<Client>,
    /// Messages received by all clients together, excluding duplicates.
    received: u64,
    /// Both latencies are measured from opening the socket.
    connack_latency: Histogram,
    first_message_latency: Histogram,
    counters: Counters,
}

#[derive(Debug, Default)]
struct Client {
    id: String,
    connect_start_ns: u64,
    received: u64,
    seen: SequenceSet,
    /// Arrival time of the latest message that was not a duplicate.
    last_message_ns: u64,
}

impl ResumingClients {
    pub(super) fn new(target: &Target, ids: Vec<String>) -> Self {
        let client = |id| Client {
            id,
            ..Client::default()
        };
        Self {
            target: target.clone(),
            clients: ids.into_iter().map(client).collect(),
            received: 0,
            connack_latency: Histogram::default(),
            first_message_latency: Histogram::default(),
            counters: Counters::default(),
        }
    }

    /// Reconnects all clients and waits until each has received `expected` messages.
    pub(super) fn run(
        mut self,
        pool: &mut ConnectionPool,
        expected: u64,
        report: &mut Report,
    ) -> Result<()> {
        let start = Instant::now();
        for client in 0..self.clients.len() {
            self.clients[client].connect_start_ns = pool.now_ns();
            pool.open(client)?;
        }
        let mut watchdog = Watchdog::start();
        while self.received < expected * self.clients.len() as u64 {
            pool.turn(&mut self, Some(POLL_TIMEOUT))?;
            watchdog.check(self.received as usize, &self.counters)?;
        }
        (0..self.clients.len()).for_each(|client| pool.close(client));
        let rate = expected as f64 * self.clients.len() as f64 / start.elapsed().as_secs_f64();
        let mut last_message_latency = Histogram::default();
        for client in &self.clients {
            last_message_latency.record(client.last_message_ns - client.connect_start_ns);
        }
        let label = "CONNECT to CONNACK";
        report.add_percentiles("connack", label, &self.connack_latency, &[P50]);
        let key = "first_message";
        let label = "CONNECT to first message";
        report.add_percentiles(key, label, &self.first_message_latency, &[P50, MAX]);
        let key = "all_messages";
        let label = "CONNECT to last message";
        report.add_percentiles(key, label, &last_message_latency, &[P50, MAX]);
        let label = "backlog messages delivered per second";
        report.add_number("returned_per_s", label, rate, 0);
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
            session_expiry_s: version.is_v5().then_some(SESSION_EXPIRY_S),
            ..self.target.connect_packet(&self.clients[client].id)
        };
        self.target.encode_connect(client, connect, out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(_) => {
                let connect_start_ns = self.clients[client].connect_start_ns;
                self.connack_latency.record(now_ns - connect_start_ns);
            }
            Packet::Publish(publish) => {
                self.record_message(client, publish, now_ns)?;
                acknowledge(self.target.version(), publish, out);
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        self.counters.on_close(client, &cause);
    }
}
