//! Draws the latency and throughput charts of a fault-injection run's HTML report, as SVG.
//!
//! The x axis is the time of the run, divided into buckets. Colours come from the report's style
//! sheet: class `sN` strokes and class `fN` fills with colour index N.

use quorate_checkers::history::Micros;

use super::chart::{Chart, MARGIN_TOP};
use super::metrics::{Metrics, percentile};

const HEIGHT: f64 = 220.0;
/// The latency axis is logarithmic, from 0.1 ms to 100 s.
const MIN_LATENCY_US: f64 = 100.0;
const LATENCY_DECADES: f64 = 6.0;

pub(super) fn latency(metrics: &Metrics<'_>) -> Chart {
    let title = "Latency of successful operations: median (solid) and 99th percentile (dashed)";
    let mut chart = Chart::new(title, 0..metrics.end, HEIGHT);
    chart.shade_faults(metrics.faults);
    let y = |latency: Micros| {
        let ratio = (latency as f64 / MIN_LATENCY_US).max(1.0);
        let decades = ratio.log10().min(LATENCY_DECADES);
        MARGIN_TOP + HEIGHT * (1.0 - decades / LATENCY_DECADES)
    };
    for (latency, name) in [
        (100, "0.1 ms"),
        (1_000, "1 ms"),
        (10_000, "10 ms"),
        (100_000, "100 ms"),
        (1_000_000, "1 s"),
        (10_000_000, "10 s"),
    ] {
        chart.grid_line(y(latency), name);
    }
    for (kind, buckets) in &metrics.latencies {
        let colour = *kind as usize;
        // The class `thin` draws a dashed line.
        for (percent, class) in [(99, "thin"), (50, "")] {
            let points = buckets.iter().enumerate().map(|(bucket, latencies)| {
                let mut latencies = latencies.clone();
                latencies.sort_unstable();
                let latency = percentile(&latencies, percent)?;
                Some((chart.x(metrics.bucket_midpoint(bucket)), y(latency)))
            });
            let path = path_data(points);
            chart.add(format_args!("<path class='s{colour} {class}' d='{path}'/>"));
        }
    }
    let kinds = metrics.latencies.keys();
    let names = kinds.map(|kind| (*kind as usize, kind.name()));
    draw_legend(&mut chart, &names.collect::<Vec<_>>());
    chart
}

pub(super) fn rate(metrics: &Metrics<'_>) -> Chart {
    let mut chart = Chart::new("Operations and messages per second", 0..metrics.end, HEIGHT);
    chart.shade_faults(metrics.faults);
    // Colour index, legend label and counts per time bucket.
    let series = [
        (2, "operations ok", &metrics.succeeded),
        (1, "failed or indeterminate", &metrics.failed),
        (0, "messages received", &metrics.received),
    ];
    let per_second = |count: u64| count as f64 / metrics.bucket_seconds();
    let counts = series.iter().flat_map(|(_, _, counts)| counts.iter());
    let max_rate = counts.map(|count| per_second(*count)).fold(1.0, f64::max);
    // Space the grid lines by the smallest of 1, 2, 5, 10, 20, ... that gives at most six steps.
    let mut intervals = (0..9)
        .flat_map(|exponent| [1.0, 2.0, 5.0].map(|interval| interval * 10_f64.powi(exponent)));
    let interval = intervals.find(|interval| max_rate / interval <= 6.0);
    let interval = interval.unwrap_or(max_rate);
    let y = |rate: f64| MARGIN_TOP + HEIGHT * (1.0 - rate / max_rate);
    for tick in 0..=(max_rate / interval) as u64 {
        let rate = tick as f64 * interval;
        chart.grid_line(y(rate), &rate.to_string());
    }
    for (colour, _, counts) in &series {
        let points = counts.iter().enumerate();
        let points = points.map(|(bucket, count)| {
            let x = chart.x(metrics.bucket_midpoint(bucket));
            Some((x, y(per_second(*count))))
        });
        let path = path_data(points);
        chart.add(format_args!("<path class='s{colour}' d='{path}'/>"));
    }
    draw_legend(&mut chart, &series.map(|(colour, name, _)| (colour, name)));
    chart
}

/// Returns SVG path data for a line through `points`, with a gap at each `None`.
fn path_data(points: impl Iterator<Item = Option<(f64, f64)>>) -> String {
    let mut path = String::new();
    let mut in_segment = false;
    for point in points {
        if let Some((x, y)) = point {
            // Each segment starts with a tiny stroke (`h.1`), so that an isolated point is visible.
            let command = if in_segment { "L" } else { "M" };
            path += &format!("{command}{x:.1} {y:.1}");
            if !in_segment {
                path += "h.1";
            }
        }
        in_segment = point.is_some();
    }
    path
}

/// Draws a legend from pairs of colour index and series name.
fn draw_legend(chart: &mut Chart, names: &[(usize, &str)]) {
    let mut x = 100.0;
    for (colour, name) in names {
        let y = MARGIN_TOP + 12.0;
        chart.add(format_args!(
            "<rect class='f{colour}' x='{x}' y='{:.1}' width='10' height='10'/>\
             <text x='{}' y='{y:.1}'>{name}</text>",
            y - 9.0,
            x + 15.0
        ));
        // Advance past the swatch and the estimated width of the label.
        x += 40.0 + 6.6 * name.len() as f64;
    }
}
