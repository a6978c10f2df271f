//! The tale of the first thing that was wrong, as a picture: a lane for each who was in it.

use quorate_checkers::history::Entry;
use quorate_checkers::promises::Violation;
use quorate_checkers::story::IndexedHistory;

use super::chart::{Chart, TOP};
use super::tale::{AFTER, BEFORE, Outcome, tell};
use super::text::{Escaped, seconds};

const LANE: f64 = 26.0;

pub(super) fn draw(entries: &[Entry], story: &IndexedHistory, violation: &Violation) -> Chart {
    let deeds = tell(entries, story, violation);
    let mut lanes: Vec<&str> = Vec::new();
    for deed in &deeds {
        if !lanes.contains(&deed.who.as_str()) {
            lanes.push(&deed.who);
        }
    }
    let first = deeds
        .iter()
        .map(|deed| deed.from)
        .min()
        .unwrap_or(violation.span.start);
    let first = first.max(violation.span.start.saturating_sub(BEFORE));
    let last = deeds
        .iter()
        .filter_map(|deed| deed.to)
        .max()
        .unwrap_or(first);
    let last = last.min(violation.span.end + AFTER).max(first + 1_000);
    let height = LANE * lanes.len().max(1) as f64;
    let mut chart = Chart::new("Around the first counterexample", first..last, height);
    chart.shade(&story.faults);
    for (lane, who) in lanes.iter().enumerate() {
        // There is little room.
        let name = match who.split_once(" on ") {
            Some((client, node)) => format!("{client:.9} {node}"),
            None => format!("{who:.14}"),
        };
        chart.level(TOP + LANE * (lane as f64 + 0.5), &name);
    }
    for deed in &deeds {
        let lane = lanes
            .iter()
            .position(|who| *who == deed.who)
            .unwrap_or_default();
        let y = TOP + LANE * lane as f64;
        let (x, to) = (chart.x(deed.from), chart.x(deed.to.unwrap_or(last)));
        let class = match deed.outcome {
            Outcome::Done => "good",
            Outcome::Failed => "bad",
            Outcome::Open => "open",
            Outcome::Moment => "f0",
        };
        let tale = format!("{}: {} {}", seconds(deed.from), deed.who, deed.what);
        let tale = Escaped(tale);
        match deed.outcome {
            Outcome::Moment => chart.add(format_args!(
                "<circle class='{class}' cx='{x:.1}' cy='{:.1}' r='4'><title>{tale}</title></circle>",
                y + LANE / 2.0
            )),
            _ => chart.add(format_args!(
                "<rect class='{class}' fill-opacity='.75' x='{x:.1}' y='{:.1}' width='{:.1}' \
                 height='{}' rx='2'><title>{tale}</title></rect>",
                y + 5.0,
                (to - x).max(3.0),
                LANE - 10.0
            )),
        }
    }
    chart
}
