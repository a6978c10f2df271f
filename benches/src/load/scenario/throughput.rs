//! Throughput scenarios for four topologies: many-to-few (`fan-in`), one-to-many (`fan-out`),
//! one-to-one (`pairs`) and a shared subscription (`shared`).

use anyhow::{Result, ensure};
use clap::Args;

use super::plan::{DEFAULT_INFLIGHT, PAIRS_INFLIGHT, TrafficPlan};
use crate::load::options::{PublishOptions, Target};
use crate::load::report::Report;
use crate::load::traffic::DeliveryMode;

/// Many publishers, each on its own topic; every subscriber receives all messages through a
/// wildcard
#[derive(Args, Clone, Debug)]
pub struct FanIn {
    /// Number of publishers
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    pub publishers: usize,
    /// Number of subscribers
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    pub subscribers: usize,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

/// One publisher on one topic with many subscribers
#[derive(Args, Clone, Debug)]
pub struct FanOut {
    /// Number of subscribers
    #[arg(long, default_value_t = 1000, value_name = "COUNT")]
    pub subscribers: usize,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

/// Publisher and subscriber pairs, each on its own topic
#[derive(Args, Clone, Debug)]
pub struct Pairs {
    /// Number of publisher and subscriber pairs
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    pub pairs: usize,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

/// Many publishers and one shared subscription; each message goes to one subscriber
#[derive(Args, Clone, Debug)]
pub struct Shared {
    /// Number of publishers
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    pub publishers: usize,
    /// Consume this queue instead; it must be empty and capture `quorate-bench/+/shared/#`
    #[arg(long, value_name = "NAME")]
    pub queue: Option<String>,
    /// Number of subscribers in the shared subscription
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    pub subscribers: usize,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

impl FanIn {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        let mut plan = TrafficPlan::new("fan-in", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        let filter = format!("{}/#", plan.prefix);
        let delivery = DeliveryMode::AllSubscribers;
        let filters = |_| vec![filter.clone()];
        plan.add_flow(delivery, self.subscribers, self.publishers, filters);
        (0..self.publishers).for_each(|index| plan.add_publisher(&format!("device/{index}")));
        plan.run()
    }
}

impl FanOut {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        let mut plan =
            TrafficPlan::new("fan-out", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        let filter = format!("{}/news", plan.prefix);
        let filters = |_| vec![filter.clone()];
        plan.add_flow(DeliveryMode::AllSubscribers, self.subscribers, 1, filters);
        plan.add_publisher("news");
        plan.run()
    }
}

impl Pairs {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.pairs > 0, "--pairs must be at least 1");
        let mut plan = TrafficPlan::new("pairs", target, &self.publish_options, PAIRS_INFLIGHT)?;
        plan.add_pairs(self.pairs);
        plan.run()
    }
}

impl Shared {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        let mut plan = TrafficPlan::new("shared", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        match &self.queue {
            Some(queue) => plan.add_workers(
                &format!("$queue/{queue}"),
                self.subscribers,
                self.publishers,
            ),
            None => plan.add_shared(self.subscribers, self.publishers),
        }
        plan.run()
    }
}
