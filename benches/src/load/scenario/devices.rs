//! The `devices` scenario: many connections that each send and receive a message now and then, so
//! that the broker can batch little.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::plan::{PAIRS_INFLIGHT, TrafficPlan};
use crate::load::options::{PublishOptions, Target};
use crate::load::report::Report;

/// Many devices that each subscribe to their own topic and publish to another device
///
/// Each device is one connection. Half of them connect to --port and half to --publish-port, and
/// each publishes to a device in the other half. Send times are spread evenly.
#[derive(Args, Clone, Debug)]
pub struct Devices {
    /// Number of devices
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    pub devices: usize,
    /// Messages per second of each device
    #[arg(long, default_value_t = 1.0, value_name = "PER_SECOND")]
    pub rate: f64,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

impl Devices {
    pub fn run(&self, target: &Target) -> Result<Report> {
        let total_rate = (self.devices as f64 * self.rate).round() as u32;
        ensure!(total_rate > 0, "--devices times --rate must be at least 1");
        let mut plan = TrafficPlan::new("devices", target, &self.publish_options, PAIRS_INFLIGHT)?;
        plan.qos = self.publish_options.qos_or(QoS::AtLeastOnce);
        plan.fixed_rate = Some(total_rate);
        // A cluster on the same machine needs the CPU time.
        plan.busy_poll = false;
        plan.shares_connections = true;
        plan.add_pairs(self.devices);
        let mut report = plan.run()?;
        report.add_count(
            "rate_per_s",
            "target messages per second",
            total_rate.into(),
        );
        Ok(report)
    }
}
