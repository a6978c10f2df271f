//! The `login` scenario: all clients log in at the same moment, optionally while others flood the
//! broker with wrong passwords. A refused client does not retry.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_mqtt::packet::Packet;

use super::client_group::POLL_TIMEOUT;
use crate::load::fd_limit::raise_fd_limit;
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

/// How long the flood runs before the valid clients connect.
const FLOOD_LEAD: Duration = Duration::from_secs(1);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Log in all clients at once, optionally during a flood of wrong passwords
#[derive(Args, Clone, Debug)]
pub struct Login {
    /// Number of clients with valid credentials
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    pub clients: usize,
    /// Number of concurrent connections that try wrong passwords for the same users
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub flood: usize,
    /// Source address of the flood
    #[arg(long, default_value = "127.0.0.2", value_name = "IP")]
    pub flood_source: IpAddr,
    /// After the logins, continue the flood until stdin is closed
    #[arg(long)]
    pub until_stdin_closes: bool,
}

/// The valid clients have the indexes below `clients`, and the flood has the rest.
struct Logins<'a> {
    target: &'a Target,
    /// `target` with a wrong password.
    flood_target: Target,
    clients: usize,
    start_ns: u64,
    /// Time from `start_ns` to each successful CONNACK.
    latency: Histogram,
    /// Whether each valid client has been accepted or has failed.
    is_decided: Vec<bool>,
    /// Valid clients that were refused or later disconnected, by cause.
    failures: BTreeMap<String, u64>,
    /// Flood connections that have closed and must be opened again.
    idle_flooders: Vec<usize>,
    flood_attempts: usize,
    flood_accepted: u64,
}

impl Login {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.clients > 0, "--clients must be at least 1");
        ensure!(
            self.flood == 0 || target.user_name.is_some(),
            "--flood needs --user-name"
        );
        raise_fd_limit(self.clients + self.flood)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let mut logins = Logins {
            target,
            flood_target: target.clone(),
            clients: self.clients,
            start_ns: 0,
            latency: Histogram::default(),
            is_decided: vec![false; self.clients],
            failures: BTreeMap::new(),
            idle_flooders: (self.clients..self.clients + self.flood).collect(),
            flood_attempts: 0,
            flood_accepted: 0,
        };
        let start = Instant::now();
        while self.flood > 0 && start.elapsed() < FLOOD_LEAD {
            self.turn(&mut pool, &mut logins)?;
        }

        let meter = target.start_meter()?;
        logins.start_ns = pool.now_ns();
        for client in 0..self.clients {
            pool.open_from(client, None)?;
        }
        while logins.is_decided.contains(&false) && start.elapsed() < LOGIN_TIMEOUT {
            self.turn(&mut pool, &mut logins)?;
        }
        let usage = meter.stop()?;
        if self.until_stdin_closes {
            let reader = std::thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
            while !reader.is_finished() {
                self.turn(&mut pool, &mut logins)?;
            }
        }

        let mut report = Report::for_target("login", target);
        report.add_count("accepted", "accepted", logins.latency.count());
        let unanswered = logins.is_decided.iter().filter(|decided| !**decided);
        report.add_error_count("unanswered", "unanswered", unanswered.count() as u64);
        for (cause, count) in &logins.failures {
            report.add_problem(format!("{cause}: {count}"));
        }
        report.add_number("seconds", "duration, s", usage.seconds, 2);
        report.add_latency_percentiles(&logins.latency);
        let attempts = logins.flood_attempts as u64;
        report.add_count("flood_attempts", "wrong passwords sent", attempts);
        let label = "wrong passwords accepted";
        report.add_error_count("flood_accepted", label, logins.flood_accepted);
        report.add_broker_cpu(&usage);
        report.add_generator_cpu(&usage);
        Ok(report)
    }

    fn turn(&self, pool: &mut ConnectionPool, logins: &mut Logins<'_>) -> Result<()> {
        for client in logins.idle_flooders.drain(..) {
            pool.open_from(client, Some(self.flood_source))?;
            // One address would otherwise run out of ports within seconds.
            pool.reset_on_close(client)?;
        }
        pool.turn(logins, Some(POLL_TIMEOUT))
    }
}

impl ClientHandler for Logins<'_> {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let client_id = format!("quorate-bench-{}-login-{client}", std::process::id());
        if client < self.clients {
            return self.target.write_connect(client, &client_id, out);
        }
        // Every guess differs, so that a broker cannot answer from a cache.
        self.flood_target.password = Some(format!("wrong-{}", self.flood_attempts));
        let user = self.flood_attempts % self.clients;
        self.flood_target.write_connect(user, &client_id, out);
        self.flood_attempts += 1;
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        _out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(_) if client < self.clients => {
                self.is_decided[client] = true;
                self.latency.record(now_ns.saturating_sub(self.start_ns));
            }
            Packet::ConnAck(_) => self.flood_accepted += 1,
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        if client < self.clients {
            self.is_decided[client] = true;
            *self.failures.entry(cause.to_string()).or_default() += 1;
        } else {
            self.idle_flooders.push(client);
        }
    }
}
