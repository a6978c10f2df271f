//! The `million` scenario: measures the broker's memory per subscription and its topic matching
//! cost with a very large set of filters.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::topic::index::FilterIndex;

use super::super::options::{PublishOptions, Target};
use super::super::process::ProcessSet;
use super::super::report::Report;
use super::super::traffic::{DeliveryMode, Message, Pacing, RunLimits, SequenceCheck, measure};
use super::plan::{DEFAULT_INFLIGHT, TrafficPlan, add_traffic_metrics};
use crate::filter_mix::FilterMix;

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
        // A flow is a set of clients that share one window, which limits how far its publishers run
        // ahead of its subscribers. All clients here belong to flow 0. `PerMessage` means that each
        // message has its own number of receivers.
        plan.add_flow(DeliveryMode::PerMessage, self.connections, self.publishers);
        let mut mix = FilterMix::new(SEED);
        let filters = mix.filters(self.filters);
        let topics = self.topics_with_matches(&mut mix, &filters);
        ensure!(
            topics.len() >= self.publishers,
            "fewer matching topics than publishers: raise --filters or --topics"
        );
        for index in 0..self.connections {
            let client_filters = filters.iter().skip(index).step_by(self.connections);
            let client_filters = client_filters.cloned().collect();
            // A subscriber gets only some messages of each publisher (numbered from 0), so its
            // check must tolerate gaps in their sequence numbers.
            plan.add_subscriber(
                0,
                index,
                client_filters,
                SequenceCheck::sparse(0, self.publishers),
            );
        }
        for index in 0..self.publishers {
            let client_topics = topics.iter().skip(index).step_by(self.publishers);
            let messages =
                client_topics.map(|(topic, matches)| plan.build_message(topic, *matches));
            let messages: Vec<Message> = messages.collect();
            plan.add_cycling_publisher(0, messages);
        }
        let matches: u64 = topics.iter().map(|(_, matches)| u64::from(*matches)).sum();
        let matches_per_message = matches as f64 / topics.len() as f64;
        drop((filters, topics));
        self.run_plan(plan, target, matches_per_message)
    }

    fn run_plan(
        &self,
        plan: TrafficPlan<'_>,
        target: &Target,
        matches_per_message: f64,
    ) -> Result<Report> {
        // The broker's resource usage is `None` unless `--broker-pid` was given.
        let broker_memory = || {
            target
                .broker_processes()
                .map(ProcessSet::resident_bytes)
                .transpose()
        };
        let broker_cpu_s = || target.broker_processes().map(ProcessSet::cpu_s).transpose();
        let mut pool = plan.create_pool()?;
        let mut traffic = plan.into_traffic();
        // The broker's memory and CPU time, before and after subscribing.
        let before = (broker_memory()?, broker_cpu_s()?);
        traffic.set_up(&mut pool)?;
        let after = (broker_memory()?, broker_cpu_s()?);
        // Publish as fast as the window allows, `burst` messages at a time at QoS 0.
        let burst = self.publish_options.burst;
        traffic.set_pacing(Pacing::Windowed { burst });
        let limits = RunLimits::from_options(&self.publish_options);
        let measurement = measure(&mut pool, &mut traffic, target, limits)?;
        traffic.tear_down(&mut pool)?;

        // Each metric has a key and a label. `add_number` also takes the number of decimal places.
        let mut report = Report::new("million");
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count("filters", "filters", self.filters as u64);
        let key = "matches_per_message";
        report.add_number(key, "matching filters per message", matches_per_message, 2);
        if let Some((before, after)) = before.0.zip(after.0) {
            let bytes = after.saturating_sub(before) as f64 / self.filters as f64;
            let key = "broker_bytes_per_filter";
            report.add_number(key, "broker memory per filter, bytes", bytes, 1);
        }
        if let Some((before, after)) = before.1.zip(after.1) {
            let cpu_us = (after - before) / self.filters as f64 * 1e6;
            let key = "broker_cpu_us_per_subscribe";
            report.add_number(key, "broker CPU time per filter, µs", cpu_us, 2);
        }
        add_traffic_metrics(&mut report, target, &traffic, &measurement);
        if let Some(cpu_s) = measurement.broker_cpu_s {
            let cpu_us = cpu_s / measurement.published as f64 * 1e6;
            let key = "broker_cpu_us_per_publish";
            report.add_number(key, "broker CPU time per publish, µs", cpu_us, 2);
        }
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
            let Ok(topic) = TopicName::new(topic) else {
                panic!("invalid topic name");
            };
            let expected = parsed.iter().filter(|filter| filter.matches(&topic));
            assert_eq!(expected.count(), matches as usize, "{topic:?}");
            assert!(matches > 0);
        }
    }
}
