//! The `latency` scenario: publishes at a fixed rate and measures end-to-end latency from each
//! message's scheduled send time, which avoids coordinated omission.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::plan::{PAIRS_INFLIGHT, TrafficPlan};
use crate::load::options::{PublishOptions, Target};
use crate::load::report::Report;

/// Measure message latency at a fixed rate, from each message's scheduled send time
#[derive(Args, Clone, Debug)]
pub struct Latency {
    /// Number of publisher and subscriber pairs
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    pub pairs: usize,
    /// Total messages per second; the generator busy-polls to send them on time
    #[arg(long, default_value_t = 5_000, value_name = "PER_SECOND")]
    pub rate: u32,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

impl Latency {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.pairs > 0, "--pairs must be at least 1");
        ensure!(self.rate > 0, "--rate must be at least 1");
        let mut plan = TrafficPlan::new("latency", target, &self.publish_options, PAIRS_INFLIGHT)?;
        plan.qos = self.publish_options.qos_or(QoS::AtLeastOnce);
        plan.fixed_rate = Some(self.rate);
        plan.add_pairs(self.pairs);
        let mut report = plan.run()?;
        report.add_count("rate_per_s", "target messages per second", self.rate.into());
        Ok(report)
    }
}
