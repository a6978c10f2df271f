//! The `million` scenario: measures the broker's memory per subscription and its topic matching
//! cost with a very large set of filters.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::topic::index::FilterIndex;

use super::plan::{DEFAULT_INFLIGHT, TrafficPlan, add_traffic_metrics};
use crate::filter_mix::FilterMix;
use crate::load::options::{PublishOptions, Target};
use crate::load::report::Report;
use crate::load::traffic::{DeliveryMode, measure};

const SEED: u64 = 7;

/// Subscribe to a million filters, 30% with wildcards, and publish messages that each match a few
#[derive(Args, Clone, Debug)]
pub struct MillionFilters {
    /// Total number of filters
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    pub filters: usize,
    /// Number of subscriber connections that the filters are spread over
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    pub connections: usize,
    /// Number of publishers
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    pub publishers: usize,
    /// Number of distinct topics that the publishers cycle through
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    pub topics: usize,
    #[command(flatten)]
    pub publish_options: PublishOptions,
}

impl MillionFilters {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.filters >= 20, "--filters must be at least 20");
        ensure!(
            self.filters <= 2_000_000,
            "--filters must be at most 2,000,000"
        );
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(self.publishers > 0, "--publishers must be at least 1");
        ensure!(
            self.topics >= self.publishers,
            "--topics must be at least --publishers"
        );
        let mut plan =
            TrafficPlan::new("million", target, &self.publish_options, DEFAULT_INFLIGHT)?;
        let mut mix = FilterMix::new(SEED);
        let filters = mix.filters(self.filters);
        let topics = self.topics_with_matches(&mut mix, &filters);
        ensure!(
            topics.len() >= self.publishers,
            "fewer matching topics than publishers: raise --filters or --topics"
        );
        plan.add_flow(
            DeliveryMode::PerMessage,
            self.connections,
            self.publishers,
            |index| {
                let client_filters = filters.iter().skip(index).step_by(self.connections);
                client_filters.cloned().collect()
            },
        );
        for index in 0..self.publishers {
            let client_topics = topics.iter().skip(index).step_by(self.publishers);
            let messages =
                client_topics.map(|(topic, matches)| plan.build_message(topic, *matches));
            let messages = messages.collect();
            plan.add_cycling_publisher(messages);
        }
        let matches: u64 = topics.iter().map(|(_, matches)| u64::from(*matches)).sum();
        let matches_per_message = matches as f64 / topics.len() as f64;
        drop((filters, topics));

        let meter = target.start_meter()?;
        let (mut pool, mut traffic) = plan.connect()?;
        let setup = meter.stop()?;
        let measurement = measure(&mut pool, &mut traffic, &self.publish_options)?;
        traffic.tear_down(&mut pool)?;

        let filters = self.filters as u64;
        let mut report = Report::for_target("million", target);
        report.add_count("filters", "filters", filters);
        let key = "matches_per_message";
        report.add_number(key, "matching filters per message", matches_per_message, 2);
        let key = "broker_bytes_per_filter";
        let bytes = setup.broker_bytes_per(filters);
        report.add_optional(key, "broker memory per filter, bytes", bytes, 1);
        let cpu_us = setup.broker_cpu_us_per(filters);
        let key = "broker_cpu_us_per_subscribe";
        report.add_optional(key, "broker CPU time per filter, µs", cpu_us, 2);
        add_traffic_metrics(&mut report, target, &traffic, &measurement);
        let cpu_us = measurement.usage.broker_cpu_us_per(measurement.published);
        let key = "broker_cpu_us_per_publish";
        report.add_optional(key, "broker CPU time per publish, µs", cpu_us, 2);
        Ok(report)
    }

    /// Returns topics to publish to, each with the number of subscribers that will receive it.
    /// Topics that match several filters of one client are excluded, because a broker may then send
    /// either one copy or one per filter.
    fn topics_with_matches(&self, mix: &mut FilterMix, filters: &[String]) -> Vec<(String, u32)> {
        let mut index = FilterIndex::new(SEED);
        for (filter_index, filter) in filters.iter().enumerate() {
            index.insert(filter, filter_index % self.connections);
        }
        // Generate twice as many as needed, because some are filtered out.
        let topics = mix.topics(filters, 2 * self.topics);
        let usable_topics = topics.into_iter().filter_map(|topic| {
            let mut match_count = 0;
            let mut connections = HashSet::new();
            index.for_each_match(&topic, |connection| {
                match_count += 1;
                connections.insert(*connection);
            });
            let is_unambiguous = match_count > 0 && connections.len() == match_count;
            is_unambiguous.then_some((topic, match_count as u32))
        });
        usable_topics.take(self.topics).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::topic::filter::TopicFilter;
    use quorate_model::topic::name::TopicName;

    use super::*;

    #[test]
    fn match_counts_agree_with_linear_scan() {
        let scenario = MillionFilters {
            filters: 5_000,
            connections: 50,
            publishers: 1,
            topics: 40,
            publish_options: PublishOptions::with_payload(16),
        };
        let mut mix = FilterMix::new(SEED);
        let filters = mix.filters(scenario.filters);
        let topics = scenario.topics_with_matches(&mut mix, &filters);
        assert!(!topics.is_empty());
        let parsed: Vec<_> = filters
            .iter()
            .flat_map(|filter| TopicFilter::new(&**filter))
            .collect();
        for (topic, matches) in topics {
            let topic = TopicName::new(topic).unwrap();
            let expected = parsed.iter().filter(|filter| filter.matches(&topic));
            assert_eq!(expected.count(), matches as usize, "{topic:?}");
            assert!(matches > 0);
        }
    }
}
