//! The `idle` scenario: measures the broker's memory and CPU usage while it holds many connections
//! that exchange no messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::{LONG_KEEP_ALIVE_S, Target};
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::super::subscribe_queue::SubscribeQueue;
use super::client_group::{ClientGroup, ClientOptions};

/// Time for the broker to finish setting up the connections before its memory is read.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Hold idle connections and measure the broker's memory and CPU usage
#[derive(Args, Clone, Debug)]
pub struct Idle {
    /// Number of connections
    #[arg(long, default_value_t = 15_000, value_name = "COUNT")]
    pub connections: usize,
    /// Give each client one subscription
    #[arg(long)]
    pub subscribe: bool,
    /// Time to hold the connections while measuring the broker's CPU usage
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    pub hold: f64,
    /// Keep-alive interval, or 0 to disable it; clients send PINGREQ twice per interval
    #[arg(long, default_value_t = LONG_KEEP_ALIVE_S, value_name = "SECONDS")]
    pub keep_alive: u16,
}

impl Idle {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(
            (0.0..1e6).contains(&self.hold),
            "--hold must be between 0 and 1,000,000"
        );
        raise_fd_limit(self.connections)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let options = ClientOptions {
            keep_alive_s: self.keep_alive,
            ..ClientOptions::DEFAULT
        };
        let mut group = ClientGroup::new(target, "idle", self.connections, options);
        // The broker's resource usage is `None` unless `--broker-pid` was given.
        let broker_memory = || {
            target
                .broker_processes()
                .map(ProcessSet::resident_bytes)
                .transpose()
        };
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();

        let memory_before = broker_memory()?;
        group.connect_all(&mut pool, target.concurrent)?;
        if self.subscribe {
            for client in 0..self.connections {
                let filter = format!("quorate-bench/idle/{client}");
                // One filter per SUBSCRIBE packet.
                let subscriptions = SubscribeQueue::new(vec![filter], QoS::AtMostOnce, 1);
                group.set_subscriptions(client, subscriptions);
            }
            group.subscribe_all(&mut pool)?;
        }
        group.hold(&mut pool, SETTLE_TIME)?;
        let memory_after = broker_memory()?;
        let cpu_before = broker_cpu_s()?;
        group.hold(&mut pool, Duration::from_secs_f64(self.hold))?;
        let cpu_after = broker_cpu_s()?;

        // Each metric has a key and a label. `add_number` also takes the number of decimal places.
        let mut report = Report::new("idle");
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count("connections", "connections", group.connected as u64);
        report.add_count(
            "subscriptions",
            "subscriptions",
            group.filters_granted as u64,
        );
        report.add_latency_percentiles(&group.connect_latency);
        group.report_failures(&mut report);
        if let Some((before, after)) = memory_before.zip(memory_after) {
            report.add_count(
                "broker_resident_before",
                "broker memory before, bytes",
                before,
            );
            report.add_count("broker_resident_after", "broker memory after, bytes", after);
            let per_connection = after.saturating_sub(before) / self.connections as u64;
            let key = "broker_bytes_per_connection";
            report.add_count(key, "broker memory per connection, bytes", per_connection);
        }
        report.add_number("hold_seconds", "hold time, s", self.hold, 1);
        if let Some((before, after)) = cpu_before.zip(cpu_after) {
            let key = "broker_cpu_s";
            report.add_number(key, "broker CPU time while idle, s", after - before, 2);
        }
        // `true`: send DISCONNECT before closing.
        group.close_all(&mut pool, true)?;
        Ok(report)
    }
}
