//! The results of all runs, by scenario, metric and broker.

use serde_json::{Value, json};

use super::sample::Sample;
use super::scenario::{Metric, Scenario};
use super::summary::Summary;

#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// Broker names, in the order of the table's columns.
    pub(super) brokers: Vec<&'static str>,
    pub(super) rows: Vec<Row>,
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) scenario: Scenario,
    pub(super) metric: Metric,
    /// The samples of each broker, in the order of `Comparison::brokers`. A broker that does not
    /// support the scenario has none.
    pub(super) samples: Vec<Vec<Sample>>,
}

impl Row {
    /// `broker` is an index into `samples`. Returns `None` if no run reported the metric.
    pub(super) fn summary(&self, broker: usize) -> Option<Summary> {
        let key = self.metric.key;
        let samples = self.samples[broker].iter();
        let values: Vec<f64> = samples.filter_map(|sample| sample.metric(key)).collect();
        Summary::from_values(&values)
    }

    /// Returns what to show for a broker: `value`, marked if a run failed, or why there is none.
    pub(super) fn label(&self, broker: usize, value: Option<String>) -> String {
        match (value, self.problems(broker).is_empty()) {
            (Some(value), true) => value,
            (Some(value), false) => format!("failed: {value}"),
            (None, true) => "n/a".to_owned(),
            (None, false) => "failed".to_owned(),
        }
    }

    /// Returns the distinct problems, such as lost messages, that a broker's runs reported.
    pub(super) fn problems(&self, broker: usize) -> Vec<String> {
        let mut problems: Vec<_> = self.samples[broker]
            .iter()
            .flat_map(Sample::problems)
            .collect();
        problems.sort();
        problems.dedup();
        problems
    }
}

impl Comparison {
    /// Returns one row per scenario. The rows of its other metrics hold the same samples.
    pub(super) fn scenario_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows
            .iter()
            .filter(|row| row.scenario.metrics.first() == Some(&row.metric))
    }

    pub(super) fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.scenario_rows()
            .flat_map(|row| row.samples.iter().flatten())
    }

    pub(super) fn to_json(&self) -> Value {
        let rows = self.rows.iter().map(|row| {
            let runs = self.brokers.iter().zip(&row.samples);
            let runs = runs.map(|(broker, samples)| {
                let samples: Vec<_> = samples.iter().map(Sample::to_json).collect();
                ((*broker).to_owned(), json!(samples))
            });
            json!({
                "scenario": row.scenario.name(),
                "metric": row.metric.key,
                "unit": row.metric.unit,
                "runs": runs.collect::<serde_json::Map<_, _>>(),
            })
        });
        json!({ "brokers": self.brokers, "rows": rows.collect::<Vec<_>>() })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// One scenario on two brokers. The second uses half the CPU time and reports a problem.
    pub(in super::super) fn example() -> Comparison {
        let samples = |values: [f64; 3], problems: &[&str]| {
            let sample = |value: f64| {
                let report = json!({ "broker_cpu_s_per_million": value, "problems": problems });
                Sample::new(report, value / 500.0)
            };
            values.map(sample).to_vec()
        };
        let scenario = Scenario::parse("fan-in --qos 0").unwrap();
        Comparison {
            brokers: vec!["mosquitto", "quorate"],
            rows: vec![Row {
                metric: scenario.metrics[0],
                scenario,
                samples: vec![
                    samples([4.0, 2.0, 8.0], &[]),
                    samples([1.0, 2.0, 3.0], &["lost: 2"]),
                ],
            }],
        }
    }

    #[test]
    fn repeated_problem_is_listed_once() {
        let row = &example().rows[0];
        assert_eq!(row.problems(1), ["lost: 2"]);
    }

    #[test]
    fn missing_value_is_not_applicable_or_failed() {
        let row = &example().rows[0];
        assert_eq!(
            [0, 1].map(|broker| row.label(broker, None)),
            ["n/a", "failed"]
        );
    }

    #[test]
    fn json_holds_every_run() {
        let json = example().to_json();
        let runs = &json["rows"][0]["runs"];
        assert_eq!(runs["mosquitto"].as_array().unwrap().len(), 3);
        assert_eq!(runs["quorate"][2]["broker_cpu_s_per_million"], 3.0);
    }
}
