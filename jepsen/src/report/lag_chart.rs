//! Draws the replication chart: one row that shows the leader over time, and one row per node,
//! shaded by how many revisions it lagged behind the most advanced node.

use std::collections::BTreeMap;

use quorate_checkers::indexed::IndexedHistory;

use super::chart::{Chart, MARGIN_TOP};
use super::metrics::Metrics;
use super::text::Escaped;

const ROW_HEIGHT: f64 = 20.0;
/// The lag, in revisions, at which the shading reaches full opacity.
const FULL_COLOUR_LAG: f64 = 1_000.0;
/// The number of time buckets in which the lag is sampled.
const BUCKETS: u64 = 400;

/// Draws the chart for the whole run, from time 0 to `metrics.end`. Times are in microseconds.
pub(super) fn draw(metrics: &Metrics<'_>, history: &IndexedHistory) -> Chart {
    // The `(time, revision)` samples of each node.
    let mut nodes = BTreeMap::<&str, Vec<(u64, u64)>>::new();
    for view in &history.views {
        nodes
            .entry(&view.node)
            .or_default()
            .push((view.at, view.revision));
    }
    let height = ROW_HEIGHT * (nodes.len() + 1) as f64;
    let title = "Leader and replication lag of each node";
    let mut chart = Chart::new(title, 0..metrics.end, height);
    draw_leaders(&mut chart, metrics, &nodes);
    let y = |row: usize| MARGIN_TOP + ROW_HEIGHT * row as f64;
    chart.label(y(0) + ROW_HEIGHT / 2.0, "leader");
    for (row, node) in nodes.keys().enumerate() {
        chart.label(y(row + 1) + ROW_HEIGHT / 2.0, node);
    }
    // For each node: its latest revision so far, and the index of its next unread sample.
    let mut revisions = vec![0; nodes.len()];
    let mut next_view = vec![0; nodes.len()];
    for bucket in 0..BUCKETS {
        let from = metrics.end * bucket / BUCKETS;
        let to = metrics.end * (bucket + 1) / BUCKETS;
        for (node, views) in nodes.values().enumerate() {
            while let Some((_, revision)) = views.get(next_view[node]).filter(|(at, _)| *at <= to) {
                revisions[node] = *revision;
                next_view[node] += 1;
            }
        }
        let max_revision = revisions.iter().copied().max().unwrap_or_default();
        for (node, revision) in revisions.iter().enumerate() {
            let lag = max_revision - revision;
            if lag == 0 {
                continue;
            }
            // Logarithmic, so that small lags are visible too.
            let opacity = ((lag as f64 + 1.0).ln() / FULL_COLOUR_LAG.ln()).min(1.0);
            let x = chart.x(from);
            let width = chart.x(to) - chart.x(from);
            chart.add(format_args!(
                "<rect class='f1' fill-opacity='{opacity:.2}' x='{x:.1}' y='{:.1}' \
                 width='{width:.2}' height='{:.1}'><title>{lag} revisions behind</title></rect>",
                y(node + 1) + 2.0,
                ROW_HEIGHT - 4.0
            ));
        }
    }
    chart.shade_faults(metrics.faults);
    chart
}

/// Draws the top row: one bar for each leader's time in office.
fn draw_leaders(chart: &mut Chart, metrics: &Metrics<'_>, nodes: &BTreeMap<&str, Vec<(u64, u64)>>) {
    for (index, (from, leader, term)) in metrics.leader_changes.iter().enumerate() {
        let next_change = metrics.leader_changes.get(index + 1);
        let to = next_change.map_or(metrics.end, |(at, _, _)| *at);
        let x = chart.x(*from);
        let width = chart.x(to) - chart.x(*from);
        let leader_index = leader
            .as_deref()
            .and_then(|leader| nodes.keys().position(|name| *name == leader));
        // The style sheet defines six fill colours, `f0` to `f5`.
        let class = match leader_index {
            Some(index) => format!("f{}", index % 6),
            None => "idle".to_owned(),
        };
        let name = leader.as_deref().unwrap_or("no leader");
        let name = Escaped(name);
        chart.add(format_args!(
            "<rect class='{class}' x='{x:.1}' y='{:.1}' width='{width:.1}' height='{:.1}'>\
             <title>{name}, term {term}</title></rect>",
            MARGIN_TOP + 2.0,
            ROW_HEIGHT - 4.0
        ));
        // Label only the bars that are wide enough for a name.
        if width > 60.0 {
            let y = MARGIN_TOP + ROW_HEIGHT / 2.0 + 4.0;
            chart.add(format_args!(
                "<text x='{:.1}' y='{y:.1}' style='fill:var(--background)'>{name}</text>",
                x + 6.0
            ));
        }
    }
}
