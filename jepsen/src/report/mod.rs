//! One page that tells how a run went, with all that it needs in it.

mod chart;
mod figures;
mod logs;
mod page;
mod plots;
mod strips;
mod style;
mod tale;
mod text;
mod timeline;

use std::fs;

use anyhow::Context;
use quorate_checkers::history::{Entry, Event, Micros};
use quorate_checkers::story::IndexedHistory;

use self::figures::Figures;
use self::page::Page;
use crate::plan::Plan;
use crate::results::{self, Results};
use crate::verdict::Verdict;

/// What nodes say for so long after it went wrong may be about it.
const AFTERWARDS: Micros = 5_000_000;

/// Writes the page, and the pictures in it as files of their own.
pub(crate) fn write(
    results: &Results,
    plan: &Plan,
    entries: &[Entry],
    story: &IndexedHistory,
    verdict: &Verdict,
) -> anyhow::Result<()> {
    let figures = Figures::of(entries, story);
    let mut pictures = vec![
        ("latency", plots::latency(&figures)),
        ("rate", plots::rate(&figures)),
        ("nodes", strips::draw(&figures, story)),
    ];
    if let Some(violation) = verdict.first() {
        pictures.push(("timeline", timeline::draw(entries, story, violation)));
    }
    for (name, picture) in &pictures {
        let path = results.0.join(format!("{name}.svg"));
        let written = fs::write(&path, picture.standalone());
        written.with_context(|| format!("can't write {}", path.display()))?;
    }
    let began = entries.iter().find_map(|entry| match entry.event {
        Event::Began { unix_ms } => Some(unix_ms),
        _ => None,
    });
    let until = verdict
        .first()
        .map_or(story.end, |it| it.span.end + AFTERWARDS);
    let page = Page {
        binary: results::load(&results.binary())?,
        plan,
        story,
        verdict,
        figures: &figures,
        pictures: &pictures,
        entries,
        logs: logs::read(&results.nodes(), began, until)?,
    };
    let path = results.report();
    fs::write(&path, page.render()).with_context(|| format!("can't write {}", path.display()))
}
