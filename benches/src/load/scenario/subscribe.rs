//! The `subscribe` scenario: measures the broker's subscription rate and its CPU time and memory
//! per filter.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::client_group::{ClientGroup, ClientOptions};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;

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
        group.set_filters(QoS::AtMostOnce, self.per_packet, |client| {
            let indices = (client..self.filters).step_by(self.connections);
            indices.map(unique_filter).collect()
        });
        group.connect_all(&mut pool, target.concurrent)?;
        let meter = target.start_meter()?;
        group.subscribe_all(&mut pool)?;
        let usage = meter.stop()?;

        // In the keys, a "subscribe" is one granted filter, not one SUBSCRIBE packet.
        let granted = group.filters_granted as u64;
        let mut report = Report::for_target("subscribe", target);
        report.add_count("subscribes", "filters subscribed", granted);
        report.add_number("seconds", "duration, s", usage.seconds, 2);
        let rate = granted as f64 / usage.seconds;
        report.add_number("subscribes_per_s", "filters per second", rate, 0);
        group.counters.report_failures(&mut report);
        let key = "broker_bytes_per_filter";
        let bytes = usage.broker_bytes_per(granted);
        report.add_optional(key, "broker memory per filter, bytes", bytes, 1);
        report.add_broker_cpu(&usage);
        let cpu_us = usage.broker_cpu_us_per(granted);
        let key = "broker_cpu_us_per_subscribe";
        report.add_optional(key, "broker CPU time per filter, µs", cpu_us, 2);
        report.add_generator_cpu(&usage);
        group.disconnect_all(&mut pool)?;
        Ok(report)
    }
}

fn unique_filter(index: usize) -> String {
    let site = index % 1_000;
    format!("quorate-bench/site-{site:03}/device-{index:06}/state")
}
