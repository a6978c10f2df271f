//! The load generator's `takeover` scenario: connects each client ID a second time, optionally to
//! another node, measures the CONNACK latency, and checks that the broker closes the first
//! connection.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;

use super::client_group::{POLL_TIMEOUT, Watchdog};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;
use crate::load::traffic::Counters;

/// Connect each client ID again on --publish-port while its first connection is still open
#[derive(Args, Clone, Debug)]
pub struct Takeover {
    /// Number of client IDs
    #[arg(long, default_value_t = 2_000, value_name = "COUNT")]
    pub clients: usize,
    /// Maximum number of concurrent takeovers
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    pub at_once: usize,
}

/// Two connections per client ID: index `i` is the original and `clients + i` takes it over.
struct TakeoverClients<'a> {
    target: &'a Target,
    clients: usize,
    connect_start_ns: Vec<u64>,
    /// Number of successful CONNACKs so far, including those of connections that have since closed.
    connected: usize,
    /// Number of original connections that the broker has closed.
    taken_over: usize,
    takeover_latency: Histogram,
    /// Records every other closed connection as a failure.
    counters: Counters,
}

impl Takeover {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.clients > 0, "--clients must be at least 1");
        ensure!(self.at_once > 0, "--at-once must be at least 1");
        raise_fd_limit(2 * self.clients)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        // The second connections go to the `--publish-port` address, which may be another node's.
        pool.set_alternate_target(self.clients, target.publish_address()?);
        let mut state = TakeoverClients {
            target,
            clients: self.clients,
            connect_start_ns: vec![0; 2 * self.clients],
            connected: 0,
            taken_over: 0,
            takeover_latency: Histogram::default(),
            counters: Counters::default(),
        };
        let mut watchdog = Watchdog::start();
        // Two phases, each a range of connection indices and a limit on concurrent connection
        // attempts.
        let originals = (0..self.clients, target.concurrent.max(1));
        let takeovers = (self.clients..2 * self.clients, self.at_once);
        for (mut unopened, max_concurrent) in [originals, takeovers] {
            while state.connected < unopened.end {
                while unopened.start < state.connected + max_concurrent
                    && let Some(client) = unopened.next()
                {
                    state.connect_start_ns[client] = pool.now_ns();
                    pool.open(client)?;
                }
                pool.turn(&mut state, Some(POLL_TIMEOUT))?;
                watchdog.check(state.connected, &state.counters)?;
            }
        }
        while state.taken_over < self.clients {
            pool.turn(&mut state, Some(POLL_TIMEOUT))?;
            watchdog.check(state.connected + state.taken_over, &state.counters)?;
        }
        let mut report = Report::for_target("takeover", target);
        report.add_count("taken_over", "clients taken over", state.taken_over as u64);
        report.add_latency_percentiles(&state.takeover_latency);
        Ok(report)
    }
}

impl ClientHandler for TakeoverClients<'_> {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let id_index = client % self.clients;
        let client_id = format!("quorate-bench-{}-takeover-{id_index}", std::process::id());
        self.target.write_connect(id_index, &client_id, out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        _: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(_) => {
                self.connected += 1;
                if client >= self.clients {
                    self.takeover_latency
                        .record(now_ns - self.connect_start_ns[client]);
                }
                Ok(())
            }
            other => Err(CloseCause::UnexpectedPacket(other.name())),
        }
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        let is_taken_over = matches!(
            cause,
            CloseCause::EndOfStream | CloseCause::Disconnected(ReasonCode::SessionTakenOver)
        );
        if client < self.clients && is_taken_over {
            self.taken_over += 1;
        } else {
            self.counters.on_close(client, &cause);
        }
    }
}
