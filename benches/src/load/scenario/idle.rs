//! The `idle` scenario: measures the broker's memory and CPU usage while it holds many connections
//! that exchange no messages.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::{LONG_KEEP_ALIVE_S, Target};
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

/// Time for the broker to finish setting up the connections before its memory is read.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Hold idle connections and measure the broker's memory and CPU usage
#[derive(Args, Clone, Debug)]
pub struct Idle {
    /// Number of connections
    #[arg(long, default_value_t = 15_000, value_name = "COUNT")]
    pub connections: usize,
    /// New connections per second [default: as fast as possible]
    #[arg(long, value_name = "PER_SECOND")]
    pub rate: Option<u32>,
    /// Give each client one subscription
    #[arg(long)]
    pub subscribe: bool,
    /// Time to hold the connections while measuring the broker's CPU usage
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    pub hold: f64,
    /// Time before the first connection, for a new broker to release the memory of its start
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub wait: u16,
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
        group.connect_rate = self.rate;

        thread::sleep(Duration::from_secs(self.wait.into()));
        let meter = target.start_meter()?;
        group.connect_all(&mut pool, target.concurrent)?;
        if self.subscribe {
            let filters = |client| vec![format!("quorate-bench/idle/{client}")];
            group.set_filters(QoS::AtMostOnce, 1, filters);
            group.subscribe_all(&mut pool)?;
        }
        group.hold(&mut pool, SETTLE_TIME)?;
        let setup = meter.stop()?;
        let meter = target.start_meter()?;
        group.hold(&mut pool, Duration::from_secs_f64(self.hold))?;
        let idle = meter.stop()?;

        let mut report = Report::for_target("idle", target);
        report.add_count("connections", "connections", group.connected as u64);
        let subscriptions = group.filters_granted as u64;
        report.add_count("subscriptions", "subscriptions", subscriptions);
        report.add_latency_percentiles(&group.connect_latency);
        group.counters.report_failures(&mut report);
        if let Some((before, after)) = setup.broker_memory {
            let key = "broker_resident_before";
            report.add_count(key, "broker memory before, bytes", before);
            report.add_count("broker_resident_after", "broker memory after, bytes", after);
            let per_connection = after.saturating_sub(before) / self.connections as u64;
            let key = "broker_bytes_per_connection";
            report.add_count(key, "broker memory per connection, bytes", per_connection);
        }
        report.add_number("hold_seconds", "hold time, s", self.hold, 1);
        let label = "broker CPU time while idle, s";
        report.add_optional("broker_cpu_s", label, idle.broker_cpu_s, 2);
        group.disconnect_all(&mut pool)?;
        Ok(report)
    }
}
