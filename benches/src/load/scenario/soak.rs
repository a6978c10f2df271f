//! The `soak` scenario: runs a steady load at all QoS levels alongside slow and repeatedly
//! disconnecting ("flapping") subscribers. It checks delivery to the healthy subscribers and
//! reports the broker's memory growth.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;

use super::super::fd_limit::raise_fd_limit;
use super::super::handler::{ClientHandler, CloseCause};
use super::super::options::{PublishOptions, Target};
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::progress::{Goal, Progress};
use super::super::report::Report;
use super::super::schedule::Schedule;
use super::super::traffic::{DeliveryMode, Pacing, SequenceCheck, Traffic};
use super::faulty_subscribers::FaultySubscribers;
use super::plan::{DEFAULT_INFLIGHT, TrafficPlan};
use super::slope::slope_per_s;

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
    /// The slow and flapping subscribers.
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
        // A flow is a group of publishers and the subscribers of their messages. All healthy
        // clients share one flow; the `0` passed to `add_subscriber` and `add_publisher` is its
        // index.
        plan.add_flow(
            DeliveryMode::AllSubscribers,
            self.subscribers,
            self.publishers,
        );
        let filter = format!("{}/#", plan.prefix);
        // `plan.qos` applies to the clients added after it is set.
        plan.qos = QoS::ExactlyOnce;
        for index in 0..self.subscribers {
            // Expect every message of all publishers, starting at publisher 0.
            let check = SequenceCheck::complete(0, self.publishers);
            plan.add_subscriber(0, index, vec![filter.clone()], check);
        }
        for index in 0..self.publishers {
            plan.qos = QOS_LEVELS[index % QOS_LEVELS.len()];
            plan.add_publisher(0, &format!("device/{index}"));
        }
        let faulty = FaultySubscribers::new(target, &filter, self.slow, self.flapping);
        let mut pool = plan.create_pool()?;
        let mut clients = SoakClients {
            traffic: plan.into_traffic(),
            faulty,
        };
        let first_faulty = clients.traffic.client_count();
        raise_fd_limit(first_faulty + self.slow + self.flapping)?;
        clients.traffic.set_up(&mut pool)?;
        clients.connect_faulty(&mut pool)?;
        let schedule = Schedule::new(pool.now_ns(), self.rate);
        let busy_poll = false;
        clients.traffic.set_pacing(Pacing::FixedRate {
            schedule,
            busy_poll,
        });
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();
        let cpu_before = broker_cpu_s()?;
        let samples = self.run_load(&mut pool, &mut clients, target)?;
        let cpu_after = broker_cpu_s()?;
        clients.drain(&mut pool)?;
        let mut report = self.build_report(target, &clients, &samples);
        if let Some((before, after)) = cpu_before.zip(cpu_after) {
            report.add_number("broker_cpu_s", "broker CPU time, s", after - before, 2);
        }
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
        let (mut last_sample, mut last_slow_read, mut last_flap) = (start, start, start);
        while start.elapsed().as_secs_f64() < self.seconds && !clients.has_failed() {
            // Publish every message that is due, however many there are.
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
            // The bar tracks time, so the count of completed items is ignored.
            progress.update(0, || {
                format!("{} delivered", clients.traffic.counters().delivered)
            });
        }
        Ok(samples)
    }

    fn build_report(
        &self,
        target: &Target,
        clients: &SoakClients,
        samples: &[(f64, f64)],
    ) -> Report {
        let counters = clients.traffic.counters();
        let mut report = Report::new("soak");
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_number("seconds", "duration, s", self.seconds, 0);
        report.add_count("published", "published", counters.published);
        report.add_count(
            "delivered",
            "delivered to healthy subscribers",
            counters.delivered,
        );
        report.add_latency_percentiles(clients.traffic.latency());
        report.add_error_count("lost", "lost", clients.traffic.lost());
        report.add_error_count("duplicated", "duplicated", counters.duplicated);
        report.add_count(
            "redelivered",
            "redelivered with DUP set",
            counters.redelivered,
        );
        report.add_error_count("out_of_order", "out of order", counters.out_of_order);
        report.add_error_count("closed", "closed by the broker", counters.closed);
        if let Some(failure) = counters.first_failure() {
            report.add_problem(failure);
        }
        let faulty = &clients.faulty;
        report.add_count(
            "vanished",
            "flapping subscriber reconnects",
            faulty.flap_count,
        );
        let key = "slow_closed";
        report.add_count(
            key,
            "slow subscribers closed by the broker",
            faulty.slow_closed,
        );
        if let (Some(first), Some(last)) = (samples.first(), samples.last()) {
            report.add_count(
                "broker_resident_first",
                "broker memory at start, bytes",
                first.1 as u64,
            );
            report.add_count(
                "broker_resident_last",
                "broker memory at end, bytes",
                last.1 as u64,
            );
        }
        // Ignore the first half of the run, in which the broker's buffers are still filling.
        if let Some(slope) = slope_per_s(&samples[samples.len() / 2..]) {
            let label = "memory growth in the second half, bytes/s";
            report.add_number("broker_resident_growth_per_s", label, slope, 0);
        }
        report
    }
}

impl SoakClients {
    /// Whether the connection of a healthy client has failed, which ends the run.
    fn has_failed(&self) -> bool {
        self.traffic.counters().first_failure().is_some()
    }

    /// Opens the connections of the slow and flapping subscribers. `make_slow` stops the pool from
    /// reading a socket by itself, so that only `read_slowly` does.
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
            Some(index) => self.faulty.on_packet(index, packet, out),
        }
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        match client.checked_sub(self.traffic.client_count()) {
            None => self.traffic.on_close(client, cause),
            Some(index) => self.faulty.on_close(index),
        }
    }
}
