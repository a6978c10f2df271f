//! The `subscribe` scenario: measures the broker's subscription rate and its CPU time and memory
//! per filter.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::Target;
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::super::subscribe_queue::SubscribeQueue;
use super::client_group::{ClientGroup, ClientOptions};

/// Subscribe to many distinct filters on a few connections, as fast as the broker grants them
#[derive(Args, Clone, Debug)]
pub struct Subscribe {
    /// Total number of filters
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    pub filters: usize,
    /// Number of connections
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    pub connections: usize,
    /// Filters per SUBSCRIBE packet
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    pub per_packet: usize,
    /// Maximum unacknowledged SUBSCRIBE packets per connection
    #[arg(long, default_value_t = 4, value_name = "COUNT")]
    pub pipeline: usize,
}

impl Subscribe {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.filters > 0, "--filters must be at least 1");
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(self.per_packet > 0, "--per-packet must be at least 1");
        raise_fd_limit(self.connections)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let options = ClientOptions {
            subscribe_pipeline: self.pipeline,
            ..ClientOptions::DEFAULT
        };
        let mut group = ClientGroup::new(target, "subscribe", self.connections, options);
        for client in 0..self.connections {
            let indices = (client..self.filters).step_by(self.connections);
            let filters = indices.map(unique_filter).collect();
            let subscriptions = SubscribeQueue::new(filters, QoS::AtMostOnce, self.per_packet);
            group.set_subscriptions(client, subscriptions);
        }
        // Both return `None` unless the broker's processes were given with `--broker-pid`.
        let broker_memory = || {
            target
                .broker_processes()
                .map(ProcessSet::resident_bytes)
                .transpose()
        };
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();

        // `concurrent` limits the number of simultaneous connection attempts.
        group.connect_all(&mut pool, target.concurrent)?;
        // Broker memory (`.0`), broker CPU time (`.1`) and this load generator's CPU time (`.2`).
        let before = (
            broker_memory()?,
            broker_cpu_s()?,
            ProcessSet::current().cpu_s()?,
        );
        let start = Instant::now();
        group.subscribe_all(&mut pool)?;
        let seconds = start.elapsed().as_secs_f64();
        let after = (
            broker_memory()?,
            broker_cpu_s()?,
            ProcessSet::current().cpu_s()?,
        );

        let granted = group.filters_granted as f64;
        // Each entry has a key, a label and a value; `add_number` also takes the number of decimal
        // places. In the keys, a "subscribe" is one granted filter, not one SUBSCRIBE packet.
        let mut report = Report::new("subscribe");
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count(
            "subscribes",
            "filters subscribed",
            group.filters_granted as u64,
        );
        report.add_number("seconds", "duration, s", seconds, 2);
        let rate = granted / seconds;
        report.add_number("subscribes_per_s", "filters per second", rate, 0);
        group.report_failures(&mut report);
        if let Some((before, after)) = before.0.zip(after.0) {
            let bytes = after.saturating_sub(before) as f64 / granted;
            let key = "broker_bytes_per_filter";
            report.add_number(key, "broker memory per filter, bytes", bytes, 1);
        }
        if let Some((before, after)) = before.1.zip(after.1) {
            let cpu_used = after - before;
            report.add_number("broker_cpu_s", "broker CPU time, s", cpu_used, 2);
            let key = "broker_cpu_us_per_subscribe";
            report.add_number(
                key,
                "broker CPU time per filter, µs",
                cpu_used / granted * 1e6,
                2,
            );
        }
        let generator_cpu = after.2 - before.2;
        report.add_number("own_cpu_s", "generator CPU time, s", generator_cpu, 2);
        // `true` sends a DISCONNECT first.
        group.close_all(&mut pool, true)?;
        Ok(report)
    }
}

fn unique_filter(index: usize) -> String {
    let site = index % 1_000;
    format!("quorate-bench/site-{site:03}/device-{index:06}/state")
}
