//! Renders the benchmark results of several MQTT brokers as a Markdown table, followed by notes on
//! CPU steal and on any problems that the runs reported, such as lost messages.

use std::fmt::Write as _;

use super::comparison::Comparison;
use super::summary::Summary;

/// Each cell holds the median and, in brackets, the range over all runs if they differ.
pub(super) fn to_markdown(comparison: &Comparison) -> String {
    let brokers = &comparison.brokers;
    let mut text = format!(
        "| Scenario | Metric | {} |\n| --- | --- |{}\n",
        brokers.join(" | "),
        " ---: |".repeat(brokers.len())
    );
    // Writing to a `String` cannot fail.
    for row in &comparison.rows {
        let _ = write!(text, "| `{}` | {} |", row.scenario.name(), row.metric.unit);
        for broker in 0..brokers.len() {
            let value = row.summary(broker).map(format_summary);
            let _ = write!(text, " {} |", row.label(broker, value));
        }
        text.push('\n');
    }
    text += &steal_note(comparison);
    let problems = problem_list(comparison);
    if !problems.is_empty() {
        let _ = write!(text, "\nFailures:\n\n{problems}");
    }
    text
}

/// Describes how much CPU time the hypervisor stole during the runs, and how many runs were
/// repeated because it stole too much.
fn steal_note(comparison: &Comparison) -> String {
    let samples = comparison.samples();
    let steal_fractions: Vec<f64> = samples.map(|sample| sample.steal_fraction).collect();
    let retries: usize = comparison.samples().map(|sample| sample.retries).sum();
    let Some(summary) = Summary::from_values(&steal_fractions) else {
        return String::new();
    };
    format!(
        "\nCPU steal per run: median {:.1} %, max {:.1} %; {retries} runs were retried.\n",
        100.0 * summary.median,
        100.0 * summary.max
    )
}

fn problem_list(comparison: &Comparison) -> String {
    let mut text = String::new();
    for row in comparison.scenario_rows() {
        for (broker_index, broker) in comparison.brokers.iter().enumerate() {
            for problem in row.problems(broker_index) {
                let _ = writeln!(text, "- {broker}, `{}`: {problem}", row.scenario.name());
            }
        }
    }
    text
}

fn format_summary(summary: Summary) -> String {
    let [median, min, max] = [summary.median, summary.min, summary.max].map(format_compact);
    if min == max {
        median
    } else {
        format!("{median} ({min}..{max})")
    }
}

/// Formats `number` with about three significant digits.
fn format_compact(number: f64) -> String {
    let decimals = match number.abs() {
        magnitude if magnitude >= 100.0 => 0,
        magnitude if magnitude >= 10.0 => 1,
        magnitude if magnitude >= 1.0 => 2,
        _ => 3,
    };
    format!("{number:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::super::comparison::tests::example;
    use super::*;

    #[test]
    fn shows_values_and_failures() {
        let expected = "| Scenario | Metric | mosquitto | quorate |\n\
             | --- | --- | ---: | ---: |\n\
             | `fan-in --qos 0` | CPU s per million delivered | 4.00 (2.00..8.00) \
             | failed: 2.00 (1.00..3.00) |\n\
             \nCPU steal per run: median 0.5 %, max 1.6 %; 0 runs were retried.\n\
             \nFailures:\n\n\
             - quorate, `fan-in --qos 0`: lost: 2\n";
        assert_eq!(to_markdown(&example()), expected);
    }

    #[test]
    fn single_run_has_no_range() {
        let summary = Summary::from_values(&[1234.5]).unwrap();
        assert_eq!(format_summary(summary), "1234");
    }
}
