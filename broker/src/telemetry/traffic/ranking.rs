//! Finds the busiest of any number of topics with a fixed number of counters, by the Misra-Gries
//! algorithm. Every topic with more than one in `MAX_COUNTERS` of the messages has a counter.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use quorate_mqtt::time::MonotonicTime;

use super::meter::{Meter, Rate};

const MAX_COUNTERS: usize = 16_384;
const MAX_REPORTED_TOPICS: usize = 1_000;
/// Once counters have run out, any topic can have a lower weight by chance.
const SIGNIFICANT_WEIGHT: u64 = 4;
/// Longer topics are not ranked.
const MAX_TOPIC_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Ranking {
    counters: HashMap<Box<str>, Counter, RandomState>,
    /// Topics with a lower weight are not reported.
    min_weight: u64,
}

#[derive(Debug)]
struct Counter {
    /// The topic's messages, less one for each message that found no free counter. At least 1.
    weight: u64,
    meter: Meter,
}

impl Ranking {
    pub(super) fn record(&mut self, topic: &str, payload: &[u8], now: MonotonicTime) {
        if topic.len() > MAX_TOPIC_BYTES {
            return;
        }
        if let Some(counter) = self.counters.get_mut(topic) {
            counter.weight += 1;
            counter.meter.record(payload, now);
        } else if self.counters.len() < MAX_COUNTERS {
            let mut meter = Meter::default();
            meter.record(payload, now);
            self.counters
                .insert(topic.into(), Counter { weight: 1, meter });
        } else {
            self.min_weight = SIGNIFICANT_WEIGHT;
            // Each decrement undoes an earlier increment, so the amortised cost is constant.
            self.counters.retain(|_, counter| {
                counter.weight -= 1;
                counter.weight > 0 && !counter.meter.is_idle(now)
            });
        }
    }

    pub(super) fn rates(&self, age_ms: u64, now: MonotonicTime) -> Vec<(String, Rate)> {
        let mut rates = Vec::new();
        for (topic, counter) in &self.counters {
            if counter.weight >= self.min_weight && !counter.meter.is_idle(now) {
                rates.push((topic, counter.meter.rate(age_ms, now)));
            }
        }
        if rates.len() > MAX_REPORTED_TOPICS {
            rates.select_nth_unstable_by(MAX_REPORTED_TOPICS, |(_, a), (_, b)| {
                b.messages.total_cmp(&a.messages)
            });
        }
        let busiest = rates.into_iter().take(MAX_REPORTED_TOPICS);
        busiest
            .map(|(topic, rate)| (topic.to_string(), rate))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_topic_is_found_although_it_starts_after_many_others() {
        let now = MonotonicTime::from_millis(0);
        let mut ranking = Ranking::default();
        for number in 0..40_000 {
            ranking.record(&format!("quiet/{number}"), b"", now);
            if number >= 30_000 && number % 100 == 0 {
                ranking.record("busy", b"", now);
            }
        }
        let rates = ranking.rates(1_000, now);
        assert!(ranking.counters.len() <= MAX_COUNTERS);
        assert_eq!(rates.len(), 1, "quiet topics are left out");
        let (_, rate) = rates.iter().find(|(topic, _)| topic == "busy").unwrap();
        assert!((95.0..=100.0).contains(&rate.messages), "{rate:?}");
    }
}
