//! Prints the diagnosis in `quorate client show`.

use quorate_admin::api::{Diagnosis, FindingSeverity, Occurrences};

use crate::terminal::{Failure, Output};

const CHECKS_PER_LINE: usize = 3;

pub(super) fn print_diagnosis(diagnosis: &Diagnosis, output: &Output) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for finding in &diagnosis.findings {
        let severity = match finding.severity {
            FindingSeverity::Critical => "critical",
            FindingSeverity::Warning => "warning",
            FindingSeverity::Info => "info",
        };
        lines.push((severity, finding.summary.clone()));
        for example in &finding.examples {
            let parts = [example.topic.as_deref(), example.detail.as_deref()];
            let parts: Vec<&str> = parts.into_iter().flatten().collect();
            lines.push(("", parts.join(": ")));
        }
        if let Some(occurrences) = &finding.occurrences {
            lines.push(("  seen", describe_occurrences(occurrences)));
        }
        lines.push(("  remedy", finding.action.clone()));
    }
    if lines.is_empty() {
        lines.push(("findings", "none in what was checked".to_owned()));
    }
    for (index, checks) in diagnosis.checked.chunks(CHECKS_PER_LINE).enumerate() {
        let label = if index == 0 { "checked" } else { "" };
        lines.push((label, checks.join(", ")));
    }
    if let Some(since) = &diagnosis.recorded_since {
        lines.push(("records since", since.clone()));
    }
    for (index, gap) in diagnosis.unchecked.iter().enumerate() {
        let label = if index == 0 { "not checked" } else { "" };
        lines.push((label, gap.clone()));
    }
    output.details(false, diagnosis, &lines)
}

fn describe_occurrences(occurrences: &Occurrences) -> String {
    let Occurrences {
        count,
        first,
        last,
        node,
        address,
    } = occurrences;
    let when = if *count == 1 {
        format!("once, at {last}")
    } else {
        format!("{count} times since {first}, last at {last}")
    };
    match address {
        Some(address) => format!("{when} on {node}, from {address}"),
        None => format!("{when} on {node}"),
    }
}
