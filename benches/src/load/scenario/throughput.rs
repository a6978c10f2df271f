//! Throughput scenarios for four topologies: many-to-few (`fan-in`), one-to-many (`fan-out`),
//! one-to-one (`pairs`) and a shared subscription (`shared`).
//!
//! A *flow* is a group of publishers and subscribers with a common flow-control window: publishing
//! pauses while the subscribers lag too far behind. `pairs` has one flow per pair. The others have
//! only flow 0, which is the first argument of their `add_subscriber` and `add_publisher` calls.

use anyhow::{Result, ensure};
use clap::Args;

use super::super::options::{PublishOptions, Target};
use super::super::report::Report;
use super::super::sequence_set::SequenceSet;
use super::super::traffic::{DeliveryMode, SequenceCheck};
use super::plan::{DEFAULT_INFLIGHT, PAIRS_INFLIGHT, TrafficPlan};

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
        plan.add_flow(
            DeliveryMode::AllSubscribers,
            self.subscribers,
            self.publishers,
        );
        let filter = format!("{}/#", plan.prefix);
        for index in 0..self.subscribers {
            // The subscriber must receive every message of all publishers, whose IDs start at 0.
            plan.add_subscriber(
                0,
                index,
                vec![filter.clone()],
                SequenceCheck::complete(0, self.publishers),
            );
        }
        (0..self.publishers).for_each(|index| plan.add_publisher(0, &format!("device/{index}")));
        plan.run("fan-in")
    }
}

impl FanOut {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        let mut plan =
            TrafficPlan::new("fan-out", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        plan.add_flow(DeliveryMode::AllSubscribers, self.subscribers, 1);
        let filter = format!("{}/news", plan.prefix);
        for index in 0..self.subscribers {
            // The subscriber must receive every message of the only publisher, whose ID is 0.
            plan.add_subscriber(
                0,
                index,
                vec![filter.clone()],
                SequenceCheck::complete(0, 1),
            );
        }
        plan.add_publisher(0, "news");
        plan.run("fan-out")
    }
}

impl Pairs {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.pairs > 0, "--pairs must be at least 1");
        let mut plan = TrafficPlan::new("pairs", target, &self.publish_options, PAIRS_INFLIGHT)?;
        plan.add_pairs(self.pairs);
        plan.run("pairs")
    }
}

impl Shared {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(self.subscribers > 0, "--subscribers must be at least 1");
        let mut plan = TrafficPlan::new("shared", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        // `seen` records which messages of each publisher have reached any subscriber.
        let delivery = DeliveryMode::SharedSubscription {
            first_publisher: 0,
            seen: vec![SequenceSet::default(); self.publishers],
        };
        plan.add_flow(delivery, self.subscribers, self.publishers);
        let filter = format!("$share/group/{}/#", plan.prefix);
        for index in 0..self.subscribers {
            // Each subscriber gets only some of the messages, so its check allows gaps.
            plan.add_subscriber(
                0,
                index,
                vec![filter.clone()],
                SequenceCheck::sparse(0, self.publishers),
            );
        }
        (0..self.publishers).for_each(|index| plan.add_publisher(0, &format!("device/{index}")));
        plan.run("shared")
    }
}
