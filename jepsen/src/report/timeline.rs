//! Draws the events around a violation, with one lane per client or node. Operations are bars and
//! instantaneous events are dots.

use quorate_checkers::history::Entry;
use quorate_checkers::indexed::IndexedHistory;
use quorate_checkers::properties::Violation;

use super::chart::{Chart, MARGIN_TOP};
use super::counterexample::{CONTEXT_AFTER, CONTEXT_BEFORE, Outcome, relevant_events};
use super::text::{Escaped, format_seconds};

const LANE_HEIGHT: f64 = 26.0;

pub(super) fn draw(entries: &[Entry], history: &IndexedHistory, violation: &Violation) -> Chart {
    let events = relevant_events(entries, history, violation);
    let mut lanes: Vec<&str> = Vec::new();
    for event in &events {
        if !lanes.contains(&event.actor.as_str()) {
            lanes.push(&event.actor);
        }
    }
    // The chart covers the events, but extends at most `CONTEXT_BEFORE` before the violation and
    // `CONTEXT_AFTER` after it.
    let first_start = events.iter().map(|event| event.start).min();
    let start = first_start.unwrap_or(violation.span.start);
    let start = start.max(violation.span.start.saturating_sub(CONTEXT_BEFORE));
    let last_end = events.iter().filter_map(|event| event.end).max();
    let end = last_end.unwrap_or(start);
    // Times are in microseconds, so the chart spans at least a millisecond.
    let end = end
        .min(violation.span.end + CONTEXT_AFTER)
        .max(start + 1_000);
    let height = LANE_HEIGHT * lanes.len().max(1) as f64;
    let mut chart = Chart::new("Around the first counterexample", start..end, height);
    chart.shade_faults(&history.faults);
    for (lane, actor) in lanes.iter().enumerate() {
        // A client is named `CLIENT on NODE`. Truncate the label to fit the left margin.
        let name = match actor.split_once(" on ") {
            Some((client, node)) => format!("{client:.9} {node}"),
            None => format!("{actor:.14}"),
        };
        chart.grid_line(MARGIN_TOP + LANE_HEIGHT * (lane as f64 + 0.5), &name);
    }
    for event in &events {
        let lane = lanes.iter().position(|actor| *actor == event.actor);
        let y = MARGIN_TOP + LANE_HEIGHT * lane.unwrap_or_default() as f64;
        let x = chart.x(event.start);
        let end_x = chart.x(event.end.unwrap_or(end));
        let class = match event.outcome {
            Outcome::Succeeded => "good",
            Outcome::Failed => "bad",
            Outcome::Indeterminate => "open",
            Outcome::Instant => "f0",
        };
        let time = format_seconds(event.start);
        let actor = &event.actor;
        let tooltip = Escaped(format!("{time}: {actor} {}", event.description));
        match event.outcome {
            Outcome::Instant => chart.add(format_args!(
                "<circle class='{class}' cx='{x:.1}' cy='{:.1}' r='4'><title>{tooltip}</title></circle>",
                y + LANE_HEIGHT / 2.0
            )),
            _ => chart.add(format_args!(
                "<rect class='{class}' fill-opacity='.75' x='{x:.1}' y='{:.1}' width='{:.1}' \
                 height='{}' rx='2'><title>{tooltip}</title></rect>",
                y + 5.0,
                (end_x - x).max(3.0),
                LANE_HEIGHT - 10.0
            )),
        }
    }
    chart
}
