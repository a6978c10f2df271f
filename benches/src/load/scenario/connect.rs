//! The `connect` scenario: measures the broker's connection rate, CONNACK latency and CPU time per
//! connection.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::Target;
use super::super::pool::ConnectionPool;
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::client_group::{ClientGroup, ClientOptions};

/// Connect clients with a clean session and disconnect them immediately
#[derive(Args, Clone, Debug)]
pub struct Connect {
    /// Total number of connections
    #[arg(long, default_value_t = 20_000, value_name = "COUNT")]
    pub count: usize,
    /// Number of concurrent connections; overrides --concurrent
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    pub at_once: usize,
}

impl Connect {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.count > 0, "--count must be at least 1");
        raise_fd_limit(self.at_once.min(self.count))?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let options = ClientOptions {
            disconnect_immediately: true,
            ..ClientOptions::DEFAULT
        };
        let mut group = ClientGroup::new(target, "connect", self.count, options);
        // The broker's CPU time so far, in seconds; `None` unless `--broker-pid` was given.
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();
        let generator_cpu_before = ProcessSet::current().cpu_s()?;
        let cpu_before = broker_cpu_s()?;
        let start = Instant::now();
        group.connect_all(&mut pool, self.at_once)?;
        let seconds = start.elapsed().as_secs_f64();
        let cpu_after = broker_cpu_s()?;

        let mut report = Report::new("connect");
        // Each metric has a machine-readable key and a label. The last argument of `add_number` is
        // the number of decimal places.
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count("connects", "connects", group.connected as u64);
        report.add_number("seconds", "duration, s", seconds, 2);
        let rate = group.connected as f64 / seconds;
        report.add_number("connects_per_s", "connects per second", rate, 0);
        report.add_latency_percentiles(&group.connect_latency);
        let key = "hung_up_on";
        let label = "not closed by the broker after DISCONNECT";
        report.add_count(key, label, group.close_timeouts);
        group.report_failures(&mut report);
        if let Some((after, before)) = cpu_after.zip(cpu_before) {
            let cpu_used = after - before;
            report.add_number("broker_cpu_s", "broker CPU time, s", cpu_used, 2);
            let per_connect = cpu_used / group.connected as f64 * 1e6;
            let key = "broker_cpu_us_per_connect";
            report.add_number(key, "broker CPU time per connect, µs", per_connect, 1);
        }
        let generator_cpu = ProcessSet::current().cpu_s()? - generator_cpu_before;
        report.add_number("own_cpu_s", "generator CPU time, s", generator_cpu, 2);
        Ok(report)
    }
}
