//! The scenarios of the Open MQTT Benchmark Suite, as presets. All use QoS 1 and 16-byte payloads.

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::idle::Idle;
use super::plan::{PAIRS_INFLIGHT, TrafficPlan};
use crate::load::options::{Protocol, PublishOptions, Target};
use crate::load::report::Report;
use crate::load::traffic::DeliveryMode;

const PAYLOAD_BYTES: usize = 16;
const KEEP_ALIVE_S: u16 = 300;
const FAN_OUT_SUBSCRIBERS: usize = 1_000;

/// Run a scenario of the Open MQTT Benchmark Suite
#[derive(Args, Clone, Debug)]
pub struct OpenSuite {
    /// The scenario; the numbers are for --size small, with large in parentheses
    #[arg(value_enum)]
    preset: Preset,
    /// The suite calls these sizes basic and enterprise
    #[arg(long, value_enum, default_value = "small")]
    size: Size,
    /// Duration of the measurement; connect opens fewer connections if the time is too short
    #[arg(long, default_value_t = 1_800.0)]
    seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Preset {
    /// 10,000 connections at 100 per second (1,000,000 at 5,000 per second)
    Connect,
    /// 1,000 subscribers; one publisher at 1 message per second (five at 50 each)
    FanOut,
    /// 1,000 pairs (50,000) at 1 message per second each
    Pairs,
    /// 1,000 publishers (50,000) at 1 message per second to a group of 5 (500), over MQTT 5
    FanIn,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Size {
    Small,
    Large,
}

impl Size {
    fn pick(self, small: usize, large: usize) -> usize {
        match self {
            Self::Small => small,
            Self::Large => large,
        }
    }
}

impl OpenSuite {
    pub fn run(&self, target: &Target) -> Result<Report> {
        let size = self.size;
        let mut target = target.clone();
        if self.preset == Preset::FanIn {
            target.mqtt = Protocol::V5;
        }
        let options = PublishOptions {
            qos: Some(1),
            seconds: self.seconds,
            warm_up: 1.0,
            ..PublishOptions::with_payload(PAYLOAD_BYTES)
        };
        let mut plan = TrafficPlan::new("open-suite", &target, &options, PAIRS_INFLIGHT)?;
        let rate = match self.preset {
            Preset::Connect => return self.connect_scenario().run(&target),
            Preset::FanOut => {
                let publishers = size.pick(1, 5);
                let topic = |index: usize| format!("{}/{index}", plan.prefix);
                let filters: Vec<String> = (0..publishers).map(topic).collect();
                let delivery = DeliveryMode::AllSubscribers;
                plan.add_flow(delivery, FAN_OUT_SUBSCRIBERS, publishers, |_| {
                    filters.clone()
                });
                (0..publishers).for_each(|index| plan.add_publisher(&index.to_string()));
                publishers * size.pick(1, 50)
            }
            Preset::Pairs => {
                let pairs = size.pick(1_000, 50_000);
                plan.add_pairs(pairs);
                pairs
            }
            Preset::FanIn => {
                let publishers = size.pick(1_000, 50_000);
                plan.add_shared(size.pick(5, 500), publishers);
                publishers
            }
        };
        plan.fixed_rate = Some(rate as u32);
        plan.run()
    }

    /// Connects at the suite's rate, and holds the connections for the rest of `--seconds`.
    fn connect_scenario(&self) -> Idle {
        let rate = self.size.pick(100, 5_000) as f64;
        let connections = self.size.pick(10_000, 1_000_000);
        let connections = connections.min((rate * self.seconds) as usize);
        Idle {
            connections,
            rate: Some(rate as u32),
            subscribe: false,
            wait: 0,
            hold: (self.seconds - connections as f64 / rate).max(0.0),
            keep_alive: KEEP_ALIVE_S,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_keeps_its_rate_in_a_short_run() {
        for (seconds, expected) in [(1_800.0, (10_000, 1_700.0)), (3.0, (300, 0.0))] {
            let suite = OpenSuite {
                preset: Preset::Connect,
                size: Size::Small,
                seconds,
            };
            let idle = suite.connect_scenario();
            assert_eq!((idle.connections, idle.hold), expected);
        }
    }
}
