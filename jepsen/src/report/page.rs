//! The page itself.

use std::fmt::Write;

use quorate_checkers::history::{Entry, FaultEffect};
use quorate_checkers::story::IndexedHistory;

use super::chart::Chart;
use super::figures::{Figures, percentile};
use super::logs::Log;
use super::text::{Escaped, seconds};
use super::{style, tale};
use crate::binary::BinaryInfo;
use crate::plan::Plan;
use crate::verdict::{Decision, Verdict};
use crate::workload;

/// Of each promise that was broken.
const MOST_VIOLATIONS: usize = 20;

pub(super) struct Page<'a> {
    pub(super) binary: BinaryInfo,
    pub(super) plan: &'a Plan,
    pub(super) story: &'a IndexedHistory,
    pub(super) verdict: &'a Verdict,
    pub(super) figures: &'a Figures<'a>,
    pub(super) pictures: &'a [(&'a str, Chart)],
    pub(super) entries: &'a [Entry],
    pub(super) logs: Vec<Log>,
}

impl Page<'_> {
    pub(super) fn render(&self) -> String {
        let mut page = String::new();
        // Writing to a string never fails.
        let _ = self.write(&mut page);
        page
    }

    fn write(&self, page: &mut String) -> std::fmt::Result {
        let decision = self.verdict.decision;
        let class = match decision {
            Decision::Valid => "valid",
            Decision::Invalid => "invalid",
            Decision::Unknown => "unknown",
        };
        let settings = &self.plan.settings;
        write!(
            page,
            "<!doctype html><html lang='en'><head><meta charset='utf-8'>\
             <meta name='viewport' content='width=device-width'><title>{decision}: {} under {}, seed \
             {}</title><style>{}{}{}</style></head><body>",
            Escaped(&settings.workload),
            Escaped(&settings.nemesis),
            settings.seed,
            style::COLOURS,
            style::PICTURE,
            style::PAGE
        )?;
        write!(
            page,
            "<h1 class='{class}'>{}</h1><p class='faint'>Workload <b>{}</b>, nemesis <b>{}</b>, seed \
             <b>{}</b>, tier {}: {} cores, {} replicants, {} clients, {} s of load.</p>",
            match decision {
                Decision::Valid => "Valid: no promise was broken",
                Decision::Invalid => "Invalid: a promise was broken",
                Decision::Unknown => "Unknown: this run proves too little",
            },
            Escaped(workload::told(settings)),
            Escaped(&settings.nemesis),
            settings.seed,
            settings.tier.name(),
            settings.cores,
            settings.replicants,
            self.plan.scripts.len(),
            settings.time
        )?;
        write!(
            page,
            "<p class='faint'>Binary: <code>{}</code>, {}.</p>",
            Escaped(self.binary.path.display()),
            Escaped(&self.binary.version)
        )?;
        self.write_reason(page)?;
        self.write_promises(page)?;
        self.write_faults(page)?;
        self.write_service(page)?;
        for (_, picture) in self.pictures.iter().filter(|(name, _)| *name != "timeline") {
            write!(page, "<h2>{}</h2>{}", picture.title(), picture.inline())?;
        }
        self.write_logs(page)?;
        write!(
            page,
            "<p class='faint'>Times are seconds since the run began. The shaded times are the faults \
             above. <code>jepsen repro DIR</code> runs this schedule again.</p></body></html>"
        )
    }

    /// What was wrong first, and all that happened around it.
    fn write_reason(&self, page: &mut String) -> std::fmt::Result {
        let Some(reason) = self.verdict.reasons.first() else {
            return Ok(());
        };
        let class = match self.verdict.decision {
            Decision::Unknown => "reason unknown-reason",
            Decision::Valid | Decision::Invalid => "reason",
        };
        write!(page, "<p class='{class}'>{}</p>", Escaped(reason))?;
        let picture = self.pictures.iter().find(|(name, _)| *name == "timeline");
        let (Some((_, picture)), Some(violation)) = (picture, self.verdict.first()) else {
            return Ok(());
        };
        write!(
            page,
            "<h2>{}</h2><p class='faint'>Green was done, red refused, yellow never answered; a dot \
             is what came by itself, such as a message.</p>{}<details><summary>The same in words</summary><table>",
            picture.title(),
            picture.inline()
        )?;
        for deed in tale::tell(self.entries, self.story, violation) {
            let end = deed.to.map_or_else(|| "never answered".to_owned(), seconds);
            write!(
                page,
                "<tr><td class='number'>{}</td><td class='number'>{end}</td><td>{}</td><td>{}</td></tr>",
                seconds(deed.from),
                Escaped(deed.who),
                Escaped(deed.what)
            )?;
        }
        page.write_str("</table></details>")
    }

    fn write_promises(&self, page: &mut String) -> std::fmt::Result {
        page.write_str(
            "<h2>Promises</h2><table><tr><th>Promise</th><th></th><th class='number'>Checked</th>\
             <th class='number'>Broken</th></tr>",
        )?;
        for kept in &self.verdict.promises {
            let judgement = &kept.judgement;
            let broken = judgement.violations.len();
            let class = match (judgement.checked, broken) {
                (0, 0) => "faint",
                (_, 0) => "valid",
                _ => "invalid",
            };
            write!(
                page,
                "<tr><td class='{class}'><b>{}</b></td><td>{}",
                kept.name,
                Escaped(&kept.text)
            )?;
            if broken > 0 {
                page.write_str("<details><summary>What was seen</summary>")?;
                for violation in judgement.violations.iter().take(MOST_VIOLATIONS) {
                    write!(page, "<p>{}</p>", Escaped(&violation.what))?;
                }
                page.write_str("</details>")?;
            }
            write!(
                page,
                "</td><td class='number'>{}</td><td class='number {class}'>{broken}</td></tr>",
                judgement.checked
            )?;
        }
        page.write_str("</table>")
    }

    fn write_faults(&self, page: &mut String) -> std::fmt::Result {
        if self.story.faults.is_empty() {
            return page.write_str("<h2>Faults</h2><p>None.</p>");
        }
        page.write_str(
            "<h2>Faults</h2><table><tr><th></th><th class='number'>From</th><th class='number'>To\
             </th><th>What</th><th>Seen to have happened</th><th>Strikes</th></tr>",
        )?;
        for (at, fault) in self.story.faults.iter().enumerate() {
            let struck = match fault.harm {
                FaultEffect::None => "nobody".to_owned(),
                _ => fault.nodes.join(", "),
            };
            write!(
                page,
                "<tr><td class='invalid'>{}</td><td class='number'>{}</td><td class='number'>{}</td>\
                 <td>{}</td><td>{}</td><td>{}</td></tr>",
                at + 1,
                seconds(fault.span.start),
                seconds(fault.span.end),
                Escaped(&fault.what),
                Escaped(fault.evidence.as_deref().unwrap_or("nothing")),
                Escaped(struck)
            )?;
        }
        page.write_str("</table>")
    }

    /// How each node has served its clients.
    fn write_service(&self, page: &mut String) -> std::fmt::Result {
        page.write_str(
            "<h2>Service</h2><table><tr><th>Node</th><th>Clients asked it to</th>\
             <th class='number'>Asked</th><th class='number'>Done</th>\
             <th class='number'>Median</th><th class='number'>Longest</th></tr>",
        )?;
        for ((node, sort), service) in &self.figures.service {
            let mut latencies = service.latencies.clone();
            latencies.sort_unstable();
            let told = |percent| percentile(&latencies, percent).map_or_else(String::new, seconds);
            write!(
                page,
                "<tr><td>{}</td><td>{}</td><td class='number'>{}</td><td class='number'>{}</td>\
                 <td class='number'>{}</td><td class='number'>{}</td></tr>",
                Escaped(node),
                sort.name(),
                service.asked,
                latencies.len(),
                told(50),
                told(100)
            )?;
        }
        page.write_str("</table>")
    }

    fn write_logs(&self, page: &mut String) -> std::fmt::Result {
        page.write_str(
            "<h2>What the nodes said</h2><p class='faint'>Times are those of the nodes, whose \
             clocks may have been wrong.</p>",
        )?;
        for log in &self.logs {
            write!(
                page,
                "<details><summary>{}</summary><pre>",
                Escaped(&log.node)
            )?;
            if log.omitted > 0 {
                writeln!(page, "... {} lines before", log.omitted)?;
            }
            for line in &log.lines {
                writeln!(page, "{}", Escaped(line))?;
            }
            page.write_str("</pre></details>")?;
        }
        Ok(())
    }
}
