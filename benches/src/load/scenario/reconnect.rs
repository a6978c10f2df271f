//! The `reconnect` scenario: simulates a reconnect storm of clients with persistent sessions and
//! checks that the broker resumes every session.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

/// Drop all connections of clients with persistent sessions at once, then reconnect them
#[derive(Args, Clone, Debug)]
pub struct Reconnect {
    /// Number of clients, each with one subscription
    #[arg(long, default_value_t = 5_000, value_name = "COUNT")]
    pub clients: usize,
    /// Maximum number of concurrent reconnect attempts
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    pub at_once: usize,
}

impl Reconnect {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.clients > 0, "--clients must be at least 1");
        raise_fd_limit(self.clients)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let options = ClientOptions::persistent(target);
        let mut group = ClientGroup::new(target, "reconnect", self.clients, options);
        let filters = |client| vec![format!("quorate-bench/reconnect/{client}")];
        group.set_filters(QoS::AtLeastOnce, 1, filters);
        group.connect_all(&mut pool, target.concurrent)?;
        group.subscribe_all(&mut pool)?;

        let meter = target.start_meter()?;
        // As in a network outage, no DISCONNECT is sent.
        group.close_all(&mut pool);
        group.connect_latency.clear();
        group.connect_all(&mut pool, self.at_once)?;
        let usage = meter.stop()?;

        let reconnects = group.connected as u64;
        let lost = self.clients - group.resumed;
        let mut report = Report::for_target("reconnect", target);
        report.add_count("reconnects", "reconnects", reconnects);
        report.add_number("seconds", "time to reconnect all, s", usage.seconds, 2);
        let rate = reconnects as f64 / usage.seconds;
        report.add_number("reconnects_per_s", "reconnects per second", rate, 0);
        report.add_latency_percentiles(&group.connect_latency);
        report.add_error_count("sessions_lost", "sessions lost", lost as u64);
        group.counters.report_failures(&mut report);
        report.add_broker_cpu(&usage);
        let cpu_us = usage.broker_cpu_us_per(reconnects);
        let key = "broker_cpu_us_per_reconnect";
        report.add_optional(key, "broker CPU time per reconnect, µs", cpu_us, 1);
        group.disconnect_all(&mut pool)?;
        group.delete_sessions(&mut pool, self.at_once)?;
        Ok(report)
    }
}
