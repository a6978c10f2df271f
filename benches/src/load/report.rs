//! The result of a load scenario, rendered as an aligned text table or as one JSON object.

use std::fmt::Write as _;

use serde_json::{Map, Number, json};

use super::histogram::Histogram;
use super::options::Target;
use super::process::Usage;

/// CPUs that are busy for this share of the time are saturated.
const SATURATED_SHARE: f64 = 0.85;

/// A percentile's name and its rank per mille.
pub type Percentile = (&'static str, u64);

pub const P50: Percentile = ("p50", 500);
pub const P99: Percentile = ("p99", 990);
pub const MAX: Percentile = ("max", 1_000);

/// A scenario's metrics, in display order, and the problems it detected. Any problem fails the run.
#[derive(Clone, Debug)]
pub struct Report {
    scenario: String,
    rows: Vec<Row>,
    problems: Vec<String>,
}

#[derive(Clone, Debug)]
struct Row {
    /// JSON key; includes the unit.
    key: String,
    /// Label in the text table.
    label: String,
    metric: MetricValue,
}

#[derive(Clone, Debug)]
enum MetricValue {
    Count(u64),
    Number { value: f64, decimals: usize },
    Text(String),
}

impl Report {
    pub fn new(scenario: &str) -> Self {
        Self {
            scenario: scenario.to_owned(),
            rows: Vec::new(),
            problems: Vec::new(),
        }
    }

    /// Starts a scenario's report with the MQTT version in use.
    pub fn for_target(scenario: &str, target: &Target) -> Self {
        let mut report = Self::new(scenario);
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report
    }

    pub fn add_count(&mut self, key: &str, label: &str, count: u64) {
        self.push(key, label, MetricValue::Count(count));
    }

    pub fn add_number(&mut self, key: &str, label: &str, value: f64, decimals: usize) {
        self.push(key, label, MetricValue::Number { value, decimals });
    }

    /// Adds a number if it was measured.
    pub fn add_optional(&mut self, key: &str, label: &str, value: Option<f64>, decimals: usize) {
        if let Some(value) = value {
            self.add_number(key, label, value, decimals);
        }
    }

    pub fn add_text(&mut self, key: &str, label: &str, text: impl Into<String>) {
        self.push(key, label, MetricValue::Text(text.into()));
    }

    /// Adds a count and, unless it is zero, records it as a problem too.
    pub fn add_error_count(&mut self, key: &str, label: &str, count: u64) {
        self.add_count(key, label, count);
        if count > 0 {
            self.add_problem(format!("{label}: {count}"));
        }
    }

    pub fn add_problem(&mut self, problem: impl Into<String>) {
        self.problems.push(problem.into());
    }

    pub fn add_broker_cpu(&mut self, usage: &Usage) {
        self.add_optional("broker_cpu_s", "broker CPU time, s", usage.broker_cpu_s, 2);
        self.add_saturation(usage.busy_share);
    }

    /// Says whether the broker had CPU time to spare. If not, its CPU time per message at a fixed
    /// rate shows what was available, not what the load needs.
    pub fn add_saturation(&mut self, busy_share: Option<f64>) {
        let Some(busy_share) = busy_share else {
            return;
        };
        self.add_number(
            "busy_percent",
            "broker's CPUs busy, %",
            100.0 * busy_share,
            0,
        );
        let verdict = if busy_share >= SATURATED_SHARE {
            "saturated"
        } else {
            "not saturated"
        };
        self.add_text("broker_cpus", "broker's CPUs", verdict);
    }

    pub fn add_generator_cpu(&mut self, usage: &Usage) {
        let cpu_s = usage.generator_cpu_s;
        self.add_number("own_cpu_s", "generator CPU time, s", cpu_s, 2);
    }

    /// Adds `latency_p50_us`, `latency_p90_us`, `latency_p99_us`, `latency_p999_us` and
    /// `latency_max_us`.
    pub fn add_latency_percentiles(&mut self, histogram: &Histogram) {
        let percentiles = [P50, ("p90", 900), P99, ("p99.9", 999), MAX];
        self.add_percentiles("latency", "latency", histogram, &percentiles);
    }

    /// Adds percentiles of a histogram of nanoseconds, in microseconds, as `KEY_p50_us` and so on.
    pub fn add_percentiles(
        &mut self,
        key: &str,
        label: &str,
        histogram: &Histogram,
        percentiles: &[Percentile],
    ) {
        for (name, per_mille) in percentiles {
            let key = format!("{key}_{}_us", name.replace('.', ""));
            let micros = histogram.quantile(*per_mille) as f64 / 1e3;
            self.add_number(&key, &format!("{label} {name}, µs"), micros, 1);
        }
    }

    pub fn is_success(&self) -> bool {
        self.problems.is_empty()
    }

    fn push(&mut self, key: &str, label: &str, metric: MetricValue) {
        debug_assert!(
            self.rows.iter().all(|row| row.key != key),
            "duplicate report key {key}"
        );
        let key = key.to_owned();
        let label = label.to_owned();
        self.rows.push(Row { key, label, metric });
    }

    pub fn to_json(&self) -> String {
        let mut object = Map::new();
        object.insert("scenario".to_owned(), json!(self.scenario));
        for row in &self.rows {
            object.insert(row.key.clone(), row.metric.to_json());
        }
        object.insert("problems".to_owned(), json!(self.problems));
        json!(object).to_string()
    }

    /// Renders the metrics in two aligned columns, followed by the problems.
    pub fn to_table(&self) -> String {
        let formatted: Vec<_> = self.rows.iter().map(|row| row.metric.to_text()).collect();
        let char_count = |text: &str| text.chars().count();
        let max_label = self.rows.iter().map(|row| char_count(&row.label)).max();
        let max_value = formatted.iter().map(|text| char_count(text)).max();
        let label_width = max_label.unwrap_or_default();
        let value_width = max_value.unwrap_or_default();
        let mut table = format!("{}\n", self.scenario);
        for (row, text) in self.rows.iter().zip(&formatted) {
            // Writing to a `String` cannot fail.
            let _ = writeln!(table, "  {:label_width$}  {text:>value_width$}", row.label);
        }
        for problem in &self.problems {
            let _ = writeln!(table, "problem: {problem}");
        }
        table
    }
}

impl MetricValue {
    fn to_json(&self) -> serde_json::Value {
        match self {
            Self::Count(count) => json!(count),
            Self::Number { value, .. } => json!(Number::from_f64(*value)),
            Self::Text(text) => json!(text),
        }
    }

    fn to_text(&self) -> String {
        match self {
            Self::Count(count) => group_thousands(&count.to_string()),
            Self::Number { value, decimals } => group_thousands(&format!("{value:.decimals$}")),
            Self::Text(text) => text.clone(),
        }
    }
}

/// Inserts thousands separators into a formatted number.
fn group_thousands(number: &str) -> String {
    let mut text = number.to_owned();
    let first_digit = usize::from(number.starts_with('-'));
    let mut group_end = number.find('.').unwrap_or(number.len());
    while group_end > first_digit + 3 {
        group_end -= 3;
        text.insert(group_end, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example_report() -> Report {
        let mut report = Report::new("fan-in");
        report.add_count("delivered", "delivered", 1_234_567);
        report.add_number("rate_per_s", "per second", 1234.56, 1);
        report.add_text("mqtt", "MQTT", "3.1.1");
        report.add_error_count("lost", "lost", 0);
        report
    }

    #[test]
    fn table_is_aligned() {
        let expected = "fan-in\n  \
                        delivered   1,234,567\n  \
                        per second    1,234.6\n  \
                        MQTT            3.1.1\n  \
                        lost                0\n";
        assert_eq!(example_report().to_table(), expected);
    }

    #[test]
    fn json_is_one_object_with_numbers() {
        let json = example_report().to_json();
        assert!(!json.contains('\n'));
        let value: serde_json::Value = serde_json::from_str(&json).unwrap();
        let expected = json!({
            "scenario": "fan-in",
            "delivered": 1_234_567,
            "rate_per_s": 1234.56,
            "mqtt": "3.1.1",
            "lost": 0,
            "problems": [],
        });
        assert_eq!(value, expected);
    }

    #[test]
    fn nonzero_error_count_fails_report() {
        let mut report = example_report();
        assert!(report.is_success());
        report.add_error_count("duplicated", "duplicated", 2);
        assert!(!report.is_success());
        assert!(report.to_table().ends_with("problem: duplicated: 2\n"));
        let json = report.to_json();
        assert!(json.contains("\"problems\":[\"duplicated: 2\"]"));
    }

    #[test]
    fn thousands_are_grouped() {
        let numbers = ["0", "999", "1000", "-1234567.89", "-999"];
        let formatted = numbers.map(group_thousands);
        assert_eq!(formatted, ["0", "999", "1,000", "-1,234,567.89", "-999"]);
    }

    #[test]
    fn nan_is_null_in_json() {
        let mut report = Report::new("x");
        report.add_number("ratio", "ratio", f64::NAN, 1);
        assert!(report.to_json().contains("\"ratio\":null"));
    }
}
