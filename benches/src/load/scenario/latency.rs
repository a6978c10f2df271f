//! The `latency` scenario: publishes at a fixed rate and measures end-to-end latency from each
//! message's scheduled send time, which avoids coordinated omission.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;

use super::super::options::{PublishOptions, Target};
use super::super::report::Report;
use super::super::schedule::Schedule;
use super::super::traffic::Pacing;
use super::plan::{PAIRS_INFLIGHT, TrafficPlan};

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
        // `PAIRS_INFLIGHT` is the default limit on unacknowledged messages per publisher.
        let plan = TrafficPlan::new("latency", target, &self.publish_options, PAIRS_INFLIGHT)?;
        let mut plan = plan.with_qos(self.publish_options.qos_or(QoS::AtLeastOnce));
        plan.add_pairs(self.pairs);
        let mut report = plan.run_with_pacing("latency", |now_ns| Pacing::FixedRate {
            schedule: Schedule::new(now_ns, self.rate),
            busy_poll: true,
        })?;
        report.add_count("rate_per_s", "target messages per second", self.rate.into());
        Ok(report)
    }
}
