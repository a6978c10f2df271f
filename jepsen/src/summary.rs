//! `jepsen summary`: aggregates the verdicts of many runs into a Markdown table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::console;
use crate::plan::Plan;
use crate::results::{self, ResultsDir};
use crate::verdict::{Validity, Verdict};

/// Totals for the runs that share a workload, nemesis and tier.
#[derive(Default)]
struct Row {
    runs: usize,
    seconds: f64,
    faults: usize,
    operations: usize,
    /// Messages received by clients.
    received: usize,
    /// Operations that exceeded the availability table.
    over_limit: u64,
    /// The properties that none of the runs tested.
    untested: BTreeSet<String>,
    /// Number of runs with a property violation.
    invalid: usize,
    /// Number of inconclusive runs.
    unknown: usize,
}

/// Prints one row per workload, nemesis and tier for the runs in `dir`, and returns the worst
/// result among them.
pub(crate) fn print(dir: &Path) -> anyhow::Result<Validity> {
    let mut rows = BTreeMap::<(String, String, String), Row>::new();
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let mut skipped = 0;
    for entry in entries {
        let results = ResultsDir(entry?.path());
        if !results.plan().exists() {
            continue;
        }
        let plan = results::read_json::<Plan>(&results.plan());
        let verdict = results::read_json::<Verdict>(&results.verdict());
        let (plan, verdict) = match plan.and_then(|plan| Ok((plan, verdict?))) {
            Ok(loaded) => loaded,
            // The run was interrupted or is still in progress.
            Err(error) => {
                console::print_err(format_args!("skipping run: {error:#}"));
                skipped += 1;
                continue;
            }
        };
        let settings = plan.settings;
        // Runs with overrides get rows of their own, because they do not test the defaults.
        let workload = if settings.overrides.is_empty() {
            settings.workload
        } else {
            format!(
                "{} with {}",
                settings.workload,
                settings.overrides.join(" ")
            )
        };
        let key = (workload, settings.nemesis, settings.tier.name());
        let row = rows.entry(key).or_default();
        row.runs += 1;
        row.seconds += verdict.totals.seconds;
        row.faults += verdict.totals.faults;
        row.operations += verdict.totals.operations;
        row.received += verdict.totals.received;
        row.over_limit += verdict.operations_over_limit();
        let untested = verdict.untested().into_iter().map(str::to_owned);
        let untested = untested.filter(|name| row.runs == 1 || row.untested.contains(name));
        row.untested = untested.collect();
        row.invalid += usize::from(verdict.validity == Validity::Invalid);
        row.unknown += usize::from(verdict.validity == Validity::Unknown);
    }
    ensure!(!rows.is_empty(), "no finished runs in {}", dir.display());
    console::print_out(
        "| workload | nemesis | tier | runs | minutes | faults | operations | messages \
         | over limit | result | untested |",
    );
    console::print_out("| --- | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: | --- | --- |");
    for ((workload, nemesis, tier), row) in &rows {
        let result = match (row.invalid, row.unknown) {
            (0, 0) => "all valid".to_owned(),
            (0, unknown) => format!("{unknown} unknown"),
            (invalid, unknown) => format!("{invalid} INVALID, {unknown} unknown"),
        };
        let untested: Vec<&str> = row.untested.iter().map(String::as_str).collect();
        console::print_out(format_args!(
            "| {workload} | {nemesis} | {tier} | {} | {:.1} | {} | {} | {} | {} | {result} | {} |",
            row.runs,
            row.seconds / 60.0,
            row.faults,
            row.operations,
            row.received,
            row.over_limit,
            untested.join(", ")
        ));
    }
    if skipped > 0 {
        console::print_out(format_args!("\n{skipped} runs have no verdict."));
    }
    let sum = |count: fn(&Row) -> usize| rows.values().map(count).sum::<usize>();
    Ok(match (sum(|row| row.invalid), sum(|row| row.unknown)) {
        (0, 0) => Validity::Valid,
        (0, _) => Validity::Unknown,
        _ => Validity::Invalid,
    })
}
