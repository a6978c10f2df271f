//! The scenarios that `quorate-compare` runs against several MQTT brokers. Each is a command line
//! for the load generator, `quorate-bench`, and the metrics by which the brokers are compared.

use anyhow::{Result, bail};

/// One run of the load generator. Each of its metrics is a row of the comparison table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scenario {
    /// Arguments for `quorate-bench`. They also serve as the scenario's name.
    pub(super) arguments: Vec<String>,
    pub(super) metrics: Vec<Metric>,
}

/// A field of the JSON report of `quorate-bench`. Lower is better for every metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Metric {
    pub(super) key: &'static str,
    pub(super) unit: &'static str,
}

/// The scenarios that run when no `--scenario` is given.
pub(super) const DEFAULT_SCENARIOS: &[&str] = &[
    "fan-in --qos 0",
    "fan-in --qos 1",
    "fan-out --qos 0",
    "pairs --qos 1",
    "shared --qos 1",
    "latency",
    "connect",
    "subscribe",
    "idle --hold 0 --wait 8",
    "pairs --qos 1 --pairs 4 --inflight 2 --payload 524288",
    "pairs --qos 1 --pairs 10 --payload 65536 --persistent",
    "fan-in --qos 2 --subscribers 1 --persistent",
    "devices --seconds 5",
    "devices --seconds 5 --persistent",
    "open-suite connect",
    "open-suite fan-out",
    "open-suite pairs",
    "open-suite fan-in",
];

impl Scenario {
    /// Parses the arguments of a `quorate-bench` command line, such as `fan-in --qos 1`.
    pub(super) fn parse(line: &str) -> Result<Self> {
        let mut scenario = Self {
            arguments: line.split_whitespace().map(str::to_owned).collect(),
            metrics: Vec::new(),
        };
        let cpu = ("broker_cpu_s_per_million", "CPU s per million delivered");
        let p99 = ("latency_p99_us", "latency p99, µs");
        let disk = (
            "broker_written_per_payload_byte",
            "bytes written per payload byte",
        );
        let metrics = match scenario.subcommand() {
            "fan-in" if scenario.has_option("--subscribers", "1") => {
                vec![cpu, ("us_per_delivery", "elapsed µs per delivery")]
            }
            "fan-in" | "fan-out" | "pairs" | "shared" => vec![cpu],
            "devices" if scenario.has_argument("--persistent") => vec![cpu, p99, disk],
            "devices" => vec![cpu, p99],
            "open-suite" => vec![("latency_p50_us", "latency p50, µs")],
            "latency" => vec![("latency_p999_us", "latency p99.9, µs")],
            "connect" => vec![("broker_cpu_us_per_connect", "CPU µs per connect")],
            "reconnect" => vec![("broker_cpu_us_per_reconnect", "CPU µs per reconnect")],
            "subscribe" => vec![("broker_cpu_us_per_subscribe", "CPU µs per filter")],
            "million" => vec![("broker_cpu_us_per_publish", "CPU µs per publish")],
            "idle" => vec![("broker_bytes_per_connection", "bytes per connection")],
            _ => bail!("`{line}` does not start with a supported quorate-bench scenario"),
        };
        let metrics = metrics.into_iter().map(|(key, unit)| Metric { key, unit });
        scenario.metrics = metrics.collect();
        Ok(scenario)
    }

    pub(super) fn name(&self) -> String {
        self.arguments.join(" ")
    }

    pub(super) fn is_version_5(&self) -> bool {
        self.has_option("--mqtt", "5") || self.is_open_suite_fan_in()
    }

    /// Whether the scenario uses shared subscriptions.
    pub(super) fn is_shared(&self) -> bool {
        self.subcommand() == "shared" || self.is_open_suite_fan_in()
    }

    /// Whether the scenario runs for a given time, and its arguments do not say how long.
    pub(super) fn needs_duration(&self) -> bool {
        let timed = [
            "fan-in",
            "fan-out",
            "pairs",
            "shared",
            "latency",
            "devices",
            "open-suite",
        ];
        let name = self.name();
        let has_duration = name.contains("--seconds") || name.contains("--messages");
        timed.contains(&self.subcommand()) && !has_duration
    }

    pub(super) fn has_option(&self, name: &str, value: &str) -> bool {
        let mut pairs = self.arguments.windows(2);
        pairs.any(|pair| pair == [name, value]) || self.has_argument(&format!("{name}={value}"))
    }

    fn has_argument(&self, argument: &str) -> bool {
        self.arguments
            .iter()
            .any(|other| other.as_str() == argument)
    }

    fn subcommand(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    fn is_open_suite_fan_in(&self) -> bool {
        self.subcommand() == "open-suite" && self.has_argument("fan-in")
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::load::cli::Cli;

    #[test]
    fn default_scenarios_parse_and_unknown_ones_fail() {
        for line in DEFAULT_SCENARIOS {
            assert_eq!(Scenario::parse(line).unwrap().name(), *line);
            Cli::try_parse_from(["quorate-bench"].into_iter().chain(line.split(' '))).unwrap();
        }
        assert!(Scenario::parse("fan-ni --qos 0").is_err());
        assert!(Scenario::parse("").is_err());
    }

    #[test]
    fn detects_mqtt_5_option() {
        let is_version_5 = |line| Scenario::parse(line).unwrap().is_version_5();
        assert!(is_version_5("pairs --mqtt 5 --qos 1") && is_version_5("pairs --mqtt=5"));
        assert!(
            !is_version_5("pairs --mqtt 3 --qos 1") && !is_version_5("pairs --qos 1 --pairs 5")
        );
    }
}
