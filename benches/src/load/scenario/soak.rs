//! The `soak` scenario: runs a steady load at all QoS levels alongside slow and repeatedly
//! disconnecting ("flapping") subscribers. It checks delivery to the healthy subscribers and
//! reports the broker's memory growth.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;

use super::faulty_subscribers::FaultySubscribers;
use super::plan::{DEFAULT_INFLIGHT, TrafficPlan};
use super::slope::slope_per_s;
use crate::load::fd_limit::raise_fd_limit;
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::options::{PublishOptions, Target};
use crate::load::pool::ConnectionPool;
use crate::load::progress::{Goal, Progress};
use crate::load::report::Report;
use crate::load::schedule::Schedule;
use crate::load::traffic::{DeliveryMode, Pacing, Traffic};

const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_READ_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_READ_BYTES: usize = 1_024;
const FLAP_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// Run a long, moderate load at all QoS levels with slow and flapping subscribers, and track the
/// broker's memory growth
#[derive(Args, Clone, Debug)]
pub struct Soak {
    /// Duration of the run
    #[arg(long, default_value_t = 60.0)]
    pub seconds: f64,
    /// Total messages per second
    #[arg(long, default_value_t = 1_000, value_name = "PER_SECOND")]
    pub rate: u32,
    /// Number of publishers, split evenly over the three QoS levels
    #[arg(long, default_value_t = 30, value_name = "COUNT")]
    pub publishers: usize,
    /// Number of healthy subscribers; each receives and verifies every message
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    pub subscribers: usize,
    /// Number of subscribers that read only 10 KiB per second
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    pub slow: usize,
    /// Number of flapping subscribers; every second, one closes without DISCONNECT and reconnects
    #[arg(long, alias = "vanishing", default_value_t = 5, value_name = "COUNT")]
    pub flapping: usize,
    /// Payload size, at least 16 bytes
    #[arg(long, default_value_t = 100, value_name = "BYTES")]
    pub payload: usize,
}

/// All clients of the scenario. In the connection pool, the healthy clients of `traffic` come
/// first, then the slow subscribers, then the flapping ones.
struct SoakClients {
    /// The publishers and the healthy subscribers.
    traffic: Traffic,
    faulty: FaultySubscribers,
}

impl Soak {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        ensure!(self.rate > 0, "--rate must be at least 1");
        ensure!(
            (0.0..1e7).contains(&self.seconds),
            "--seconds must be between 0 and 10,000,000"
        );
        let publish_options = PublishOptions::with_payload(self.payload);
        let mut plan = TrafficPlan::new("soak", target, &publish_options, DEFAULT_INFLIGHT)?;
        let filter = format!("{}/#", plan.prefix);
        plan.qos = QoS::ExactlyOnce;
        let delivery = DeliveryMode::AllSubscribers;
        let filters = |_| vec![filter.clone()];
        plan.add_flow(delivery, self.subscribers, self.publishers, filters);
        for index in 0..self.publishers {
            plan.qos = QOS_LEVELS[index % QOS_LEVELS.len()];
            plan.add_publisher(&format!("device/{index}"));
        }
        let faulty = FaultySubscribers::new(target, &filter, self.slow, self.flapping);
        raise_fd_limit(self.subscribers + self.publishers + faulty.len())?;
        let (mut pool, traffic) = plan.connect()?;
        let mut clients = SoakClients { traffic, faulty };
        clients.connect_faulty(&mut pool)?;
        clients.traffic.pacing = Pacing::FixedRate {
            schedule: Schedule::new(pool.now_ns(), self.rate),
            busy_poll: false,
        };
        let meter = target.start_meter()?;
        let samples = self.run_load(&mut pool, &mut clients, target)?;
        let usage = meter.stop()?;
        clients.drain(&mut pool)?;
        let mut report = self.build_report(target, &clients, &samples);
        report.add_broker_cpu(&usage);
        clients.traffic.tear_down(&mut pool)?;
        Ok(report)
    }

    /// Runs the load and returns samples of the broker's memory as (seconds since start, bytes).
    fn run_load(
        &self,
        pool: &mut ConnectionPool,
        clients: &mut SoakClients,
        target: &Target,
    ) -> Result<Vec<(f64, f64)>> {
        let duration = Duration::from_secs_f64(self.seconds);
        let mut progress = Progress::new(Goal::Time(duration));
        let mut samples = Vec::new();
        let start = Instant::now();
        let mut last_sample = start;
        let mut last_slow_read = start;
        let mut last_flap = start;
        while start.elapsed().as_secs_f64() < self.seconds && !clients.has_failed() {
            clients.traffic.publish_pending(pool, u64::MAX);
            pool.turn(clients, Some(Duration::from_millis(1)))?;
            if last_slow_read.elapsed() >= SLOW_READ_INTERVAL {
                last_slow_read = Instant::now();
                clients.read_slowly(pool)?;
            }
            if last_flap.elapsed() >= FLAP_INTERVAL {
                last_flap = Instant::now();
                clients.flap_one(pool)?;
            }
            if last_sample.elapsed() >= MEMORY_SAMPLE_INTERVAL {
                last_sample = Instant::now();
                if let Some(broker) = target.broker_processes() {
                    let bytes = broker.resident_bytes()? as f64;
                    samples.push((start.elapsed().as_secs_f64(), bytes));
                }
            }
            let delivered = clients.traffic.counters.delivered;
            progress.update(0, || format!("{delivered} delivered"));
        }
        Ok(samples)
    }

    fn build_report(
        &self,
        target: &Target,
        clients: &SoakClients,
        samples: &[(f64, f64)],
    ) -> Report {
        let counters = &clients.traffic.counters;
        let mut report = Report::for_target("soak", target);
        report.add_number("seconds", "duration, s", self.seconds, 0);
        report.add_count("published", "published", counters.published);
        let label = "delivered to healthy subscribers";
        report.add_count("delivered", label, counters.delivered);
        clients.traffic.report_checks(&mut report);
        let label = "flapping subscriber reconnects";
        report.add_count("vanished", label, clients.faulty.flap_count);
        let label = "slow subscribers closed by the broker";
        report.add_count("slow_closed", label, clients.faulty.slow_closed);
        if let (Some(first), Some(last)) = (samples.first(), samples.last()) {
            let label = "broker memory at start, bytes";
            report.add_count("broker_resident_first", label, first.1 as u64);
            let label = "broker memory at end, bytes";
            report.add_count("broker_resident_last", label, last.1 as u64);
        }
        // Ignore the first half of the run, in which the broker's buffers are still filling.
        let slope = slope_per_s(&samples[samples.len() / 2..]);
        let label = "memory growth in the second half, bytes/s";
        report.add_optional("broker_resident_growth_per_s", label, slope, 0);
        report
    }
}

impl SoakClients {
    /// Whether the connection of a healthy client has failed, which ends the run.
    fn has_failed(&self) -> bool {
        self.traffic.counters.first_failure().is_some()
    }

    fn connect_faulty(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let first_faulty = self.traffic.client_count();
        for index in 0..self.faulty.len() {
            pool.open(first_faulty + index)?;
            if self.faulty.is_slow(index) {
                pool.make_slow(first_faulty + index);
            }
        }
        Ok(())
    }

    /// Performs one small read for each slow subscriber, and reconnects those that the broker
    /// closed.
    fn read_slowly(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let first_faulty = self.traffic.client_count();
        for index in 0..self.faulty.len() {
            if !self.faulty.is_slow(index) {
                continue;
            }
            if self.faulty.take_closed(index) {
                pool.open(first_faulty + index)?;
                pool.make_slow(first_faulty + index);
            }
            pool.read_limited(first_faulty + index, SLOW_READ_BYTES, self);
        }
        Ok(())
    }

    /// Closes the connection of the next flapping subscriber without DISCONNECT, and reopens it.
    fn flap_one(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        if let Some(index) = self.faulty.next_to_flap() {
            let client = self.traffic.client_count() + index;
            pool.close(client);
            pool.open(client)?;
        }
        Ok(())
    }

    /// Waits until all published messages are delivered, a connection fails, or `DRAIN_TIMEOUT`
    /// passes.
    fn drain(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let start = Instant::now();
        while !self.traffic.is_complete() && !self.has_failed() && start.elapsed() < DRAIN_TIMEOUT {
            // Send what is already queued, but schedule no new messages.
            self.traffic.publish_pending(pool, 0);
            pool.turn(self, Some(Duration::from_millis(1)))?;
        }
        Ok(())
    }
}

/// Passes each event to `traffic` or `faulty`, depending on the client's index in the pool.
impl ClientHandler for SoakClients {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        match client.checked_sub(self.traffic.client_count()) {
            None => self.traffic.on_open(client, out),
            Some(index) => self.faulty.on_open(index, out),
        }
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match client.checked_sub(self.traffic.client_count()) {
            None => self.traffic.on_packet(client, packet, now_ns, out),
            Some(index) => {
                self.faulty.on_packet(index, packet, out);
                Ok(())
            }
        }
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        match client.checked_sub(self.traffic.client_count()) {
            None => self.traffic.on_close(client, cause),
            Some(index) => self.faulty.on_close(index),
        }
    }
}
