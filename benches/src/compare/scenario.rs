//! The scenarios that `quorate-compare` runs against several MQTT brokers. Each is a command line
//! for the load generator, `quorate-bench`, and the metric by which the brokers are compared.

use anyhow::{Result, bail};

/// One row of the comparison table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scenario {
    /// Arguments for `quorate-bench`. They also serve as the scenario's name.
    pub(super) arguments: Vec<String>,
    pub(super) metric: Metric,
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
    "fan-in --qos 2",
    "fan-out --qos 0",
    "fan-out --qos 1",
    "pairs --qos 0",
    "pairs --qos 1",
    "pairs --qos 2",
    "shared --qos 0",
    "shared --qos 1",
    "latency",
    "connect",
    "subscribe",
    "idle",
    "idle --subscribe",
];

impl Scenario {
    /// Parses the arguments of a `quorate-bench` command line, such as `fan-in --qos 1`.
    pub(super) fn parse(line: &str) -> Result<Self> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let (key, unit) = match arguments.first().map(String::as_str) {
            Some("fan-in" | "fan-out" | "pairs" | "shared") => {
                ("broker_cpu_s_per_million", "CPU s per million delivered")
            }
            Some("latency") => ("latency_p999_us", "latency p99.9, µs"),
            Some("connect") => ("broker_cpu_us_per_connect", "CPU µs per connect"),
            Some("reconnect") => ("broker_cpu_us_per_reconnect", "CPU µs per reconnect"),
            Some("subscribe") => ("broker_cpu_us_per_subscribe", "CPU µs per filter"),
            Some("million") => ("broker_cpu_us_per_publish", "CPU µs per publish"),
            Some("idle") => ("broker_bytes_per_connection", "bytes per connection"),
            Some("soak") => ("broker_cpu_s", "CPU s"),
            _ => bail!("`{line}` does not start with a supported quorate-bench scenario"),
        };
        let metric = Metric { key, unit };
        Ok(Self { arguments, metric })
    }

    pub(super) fn name(&self) -> String {
        self.arguments.join(" ")
    }

    pub(super) fn is_version_5(&self) -> bool {
        let mut pairs = self.arguments.windows(2);
        pairs.any(|pair| pair == ["--mqtt", "5"]) || self.name().contains("--mqtt=5")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_scenarios_parse_and_unknown_ones_fail() {
        for line in DEFAULT_SCENARIOS {
            assert_eq!(Scenario::parse(line).unwrap().name(), *line);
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
