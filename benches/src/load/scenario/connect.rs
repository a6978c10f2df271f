//! The `connect` scenario: measures the broker's connection rate, CONNACK latency and CPU time per
//! connection.

use anyhow::{Result, ensure};
use clap::Args;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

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
        let meter = target.start_meter()?;
        group.connect_all(&mut pool, self.at_once)?;
        let usage = meter.stop()?;

        let connects = group.connected as u64;
        let mut report = Report::for_target("connect", target);
        report.add_count("connects", "connects", connects);
        report.add_number("seconds", "duration, s", usage.seconds, 2);
        let rate = connects as f64 / usage.seconds;
        report.add_number("connects_per_s", "connects per second", rate, 0);
        report.add_latency_percentiles(&group.connect_latency);
        let label = "not closed by the broker after DISCONNECT";
        report.add_count("hung_up_on", label, group.close_timeouts);
        group.counters.report_failures(&mut report);
        report.add_broker_cpu(&usage);
        let cpu_us = usage.broker_cpu_us_per(connects);
        let key = "broker_cpu_us_per_connect";
        report.add_optional(key, "broker CPU time per connect, µs", cpu_us, 1);
        report.add_generator_cpu(&usage);
        Ok(report)
    }
}
