//! Who led, and how far each node was behind the others.

use std::collections::BTreeMap;

use quorate_checkers::story::IndexedHistory;

use super::chart::{Chart, TOP};
use super::figures::Figures;
use super::text::Escaped;

const STRIP: f64 = 20.0;
/// A node that is that many changes behind has the strongest colour.
const FAR: f64 = 1_000.0;
/// In which a node's lag is looked at.
const PARTS: u64 = 400;

pub(super) fn draw(figures: &Figures<'_>, story: &IndexedHistory) -> Chart {
    let mut nodes = BTreeMap::<&str, Vec<(u64, u64)>>::new();
    for view in &story.views {
        nodes
            .entry(&view.node)
            .or_default()
            .push((view.at, view.revision));
    }
    let height = STRIP * (nodes.len() + 1) as f64;
    let title = "Leader, and below it how far each node was behind the furthest";
    let mut chart = Chart::new(title, 0..figures.end, height);
    draw_leaders(&mut chart, figures, &nodes);
    let y = |strip: usize| TOP + STRIP * strip as f64;
    chart.label(y(0) + STRIP / 2.0, "leader");
    for (strip, node) in nodes.keys().enumerate() {
        chart.label(y(strip + 1) + STRIP / 2.0, node);
    }
    let mut known = vec![0; nodes.len()];
    let mut read = vec![0; nodes.len()];
    for part in 0..PARTS {
        let from = figures.end * part / PARTS;
        let to = figures.end * (part + 1) / PARTS;
        for (node, views) in nodes.values().enumerate() {
            while let Some((_, revision)) = views.get(read[node]).filter(|(at, _)| *at <= to) {
                known[node] = *revision;
                read[node] += 1;
            }
        }
        let furthest = known.iter().copied().max().unwrap_or_default();
        for (node, revision) in known.iter().enumerate() {
            let lag = furthest - revision;
            if lag == 0 {
                continue;
            }
            let strength = ((lag as f64 + 1.0).ln() / FAR.ln()).min(1.0);
            let (x, width) = (chart.x(from), chart.x(to) - chart.x(from));
            chart.add(format_args!(
                "<rect class='f1' fill-opacity='{strength:.2}' x='{x:.1}' y='{:.1}' \
                 width='{width:.2}' height='{:.1}'><title>{lag} behind</title></rect>",
                y(node + 1) + 2.0,
                STRIP - 4.0
            ));
        }
    }
    chart.shade(figures.faults);
    chart
}

fn draw_leaders(chart: &mut Chart, figures: &Figures<'_>, nodes: &BTreeMap<&str, Vec<(u64, u64)>>) {
    for (at, (from, leader, term)) in figures.leaders.iter().enumerate() {
        let to = figures
            .leaders
            .get(at + 1)
            .map_or(figures.end, |(at, _, _)| *at);
        let (x, width) = (chart.x(*from), chart.x(to) - chart.x(*from));
        let place = leader
            .as_deref()
            .and_then(|leader| nodes.keys().position(|it| *it == leader));
        let class = place.map_or_else(|| "idle".to_owned(), |place| format!("f{}", place % 6));
        let name = leader.as_deref().unwrap_or("nobody");
        let name = Escaped(name);
        chart.add(format_args!(
            "<rect class='{class}' x='{x:.1}' y='{:.1}' width='{width:.1}' height='{:.1}'>\
             <title>{name}, term {term}</title></rect>",
            TOP + 2.0,
            STRIP - 4.0
        ));
        if width > 60.0 {
            let y = TOP + STRIP / 2.0 + 4.0;
            chart.add(format_args!(
                "<text x='{:.1}' y='{y:.1}' style='fill:var(--ground)'>{name}</text>",
                x + 6.0
            ));
        }
    }
}
