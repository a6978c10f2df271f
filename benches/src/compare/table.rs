//! Renders the benchmark results of several MQTT brokers as a Markdown table, followed by notes on
//! CPU steal and on any problems that the runs reported, such as lost messages.

use std::fmt::Write as _;

use super::comparison::Comparison;
use super::summary::Summary;

/// Shows the first broker's results as absolute values and the others as ratios to the first. Each
/// cell holds the median and, in brackets, the range over all runs.
pub(super) fn to_markdown(comparison: &Comparison) -> String {
    let mut text = String::from("| scenario | metric |");
    // Writing to a `String` cannot fail.
    for (broker_index, broker) in comparison.brokers.iter().enumerate() {
        let _ = match broker_index {
            0 => write!(text, " {broker} |"),
            _ => write!(text, " {broker}, ratio |"),
        };
    }
    let _ = writeln!(text, "\n|{}", " --- |".repeat(2 + comparison.brokers.len()));
    for row in &comparison.rows {
        let (name, unit) = (row.scenario.name(), row.scenario.metric.unit);
        let _ = write!(text, "| {name} | {unit} |");
        for broker_index in 0..comparison.brokers.len() {
            let summary = match broker_index {
                0 => row.summary(0),
                _ => row.relative_summary(broker_index),
            };
            let problem_marker = if row.problems(broker_index).is_empty() {
                ""
            } else {
                " (!)"
            };
            let _ = write!(text, " {}{problem_marker} |", format_cell(summary));
        }
        text.push('\n');
    }
    text += &steal_note(comparison);
    let problems = problem_list(comparison);
    if !problems.is_empty() {
        let _ = write!(text, "\n(!) Problems:\n\n{problems}");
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
    for row in &comparison.rows {
        for (broker_index, broker) in comparison.brokers.iter().enumerate() {
            for problem in row.problems(broker_index) {
                let _ = writeln!(text, "- {broker}, {}: {problem}", row.scenario.name());
            }
        }
    }
    text
}

fn format_cell(summary: Option<Summary>) -> String {
    let Some(Summary { median, min, max }) = summary else {
        return "none".to_owned();
    };
    let [median, min, max] = [median, min, max].map(format_compact);
    format!("{median} ({min}..{max})")
}

/// Formats `number` with about three significant digits.
pub(super) fn format_compact(number: f64) -> String {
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
    fn shows_first_broker_absolute_and_others_as_ratios() {
        let expected = "| scenario | metric | mosquitto | quorate, ratio |\n\
             | --- | --- | --- | --- |\n\
             | fan-in --qos 0 | CPU s per million delivered | 4.00 (2.00..8.00) \
             | 0.500 (0.250..0.750) (!) |\n\
             \nCPU steal per run: median 0.5 %, max 1.6 %; 0 runs were retried.\n\
             \n(!) Problems:\n\n\
             - quorate, fan-in --qos 0: lost: 2\n";
        assert_eq!(to_markdown(&example()), expected);
    }

    #[test]
    fn formats_missing_and_large_values() {
        assert_eq!(format_cell(None), "none");
        assert_eq!(format_compact(1234.5), "1234");
    }
}
