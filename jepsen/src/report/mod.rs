//! Generates the self-contained HTML report of a run from its plan, history and verdict.
//!
//! - `page`, `style`, `text`: the HTML document, its CSS and text escaping.
//! - `metrics`: latency and throughput figures extracted from the history.
//! - `chart`, `plots`, `lag_chart`: SVG charts over time.
//! - `counterexample`, `timeline`: the events around the first violation, as a list and a chart.
//! - `logs`: excerpts from the node logs.

mod chart;
mod counterexample;
mod lag_chart;
mod logs;
mod metrics;
mod page;
mod plots;
mod style;
mod text;
mod timeline;

use std::fs;

use anyhow::Context;
use quorate_checkers::history::{Entry, Event, Micros};
use quorate_checkers::indexed::IndexedHistory;

use self::metrics::Metrics;
use self::page::Page;
use crate::plan::Plan;
use crate::results::{self, ResultsDir};
use crate::verdict::Verdict;

/// Node logs are included up to this long after the first violation.
const LOG_MARGIN: Micros = 5_000_000;

/// Writes `report.html`, and each of its charts as a separate SVG file.
pub(crate) fn write(
    results: &ResultsDir,
    plan: &Plan,
    entries: &[Entry],
    history: &IndexedHistory,
    verdict: &Verdict,
) -> anyhow::Result<()> {
    let metrics = Metrics::from_history(entries, history);
    let mut charts = vec![
        ("latency", plots::latency(&metrics)),
        ("rate", plots::rate(&metrics)),
        ("nodes", lag_chart::draw(&metrics, history)),
    ];
    if let Some(violation) = verdict.first_violation() {
        charts.push(("timeline", timeline::draw(entries, history, violation)));
    }
    for (name, chart) in &charts {
        let path = results.0.join(format!("{name}.svg"));
        let result = fs::write(&path, chart.to_standalone_svg());
        result.with_context(|| format!("cannot write {}", path.display()))?;
    }
    let start_unix_ms = entries.iter().find_map(|entry| match entry.event {
        Event::Started { unix_ms } => Some(unix_ms),
        _ => None,
    });
    let logs_until = verdict
        .first_violation()
        .map_or(history.end, |violation| violation.span.end + LOG_MARGIN);
    let page = Page {
        binary: results::read_json(&results.binary())?,
        plan,
        history,
        verdict,
        metrics: &metrics,
        charts: &charts,
        entries,
        logs: logs::read(&results.node_logs(), start_unix_ms, logs_until)?,
    };
    let path = results.report();
    fs::write(&path, page.render()).with_context(|| format!("cannot write {}", path.display()))
}
