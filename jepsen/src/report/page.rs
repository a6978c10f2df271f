//! Renders the report: the verdict, first counterexample, checked properties, faults, per-node
//! statistics, charts and node logs.

use std::fmt::Write;

use quorate_checkers::history::{Entry, FaultEffect};
use quorate_checkers::indexed::IndexedHistory;

use super::chart::Chart;
use super::logs::LogExcerpt;
use super::metrics::{Metrics, percentile};
use super::text::{Escaped, format_seconds};
use super::{counterexample, style};
use crate::binary::BinaryInfo;
use crate::plan::{Plan, overrides, workload};
use crate::verdict::{Validity, Verdict};

const MAX_VIOLATIONS_PER_PROPERTY: usize = 20;

pub(super) struct Page<'a> {
    pub(super) binary: BinaryInfo,
    pub(super) plan: &'a Plan,
    pub(super) history: &'a IndexedHistory,
    pub(super) verdict: &'a Verdict,
    pub(super) metrics: &'a Metrics<'a>,
    /// Charts by name. The one named `timeline` shows the first counterexample.
    pub(super) charts: &'a [(&'a str, Chart)],
    pub(super) entries: &'a [Entry],
    pub(super) logs: Vec<LogExcerpt>,
}

impl Page<'_> {
    pub(super) fn render(&self) -> String {
        let mut html = String::new();
        // Writing to a string never fails.
        let _ = self.write(&mut html);
        html
    }

    fn write(&self, html: &mut String) -> std::fmt::Result {
        let validity = self.verdict.validity;
        let (class, headline) = match validity {
            Validity::Valid => ("valid", "Valid: no violations found"),
            Validity::Invalid => ("invalid", "Invalid: a property was violated"),
            Validity::Unknown => ("unknown", "Unknown: the run is inconclusive"),
        };
        let settings = &self.plan.settings;
        write!(
            html,
            "<!doctype html><html lang='en'><head><meta charset='utf-8'>\
             <meta name='viewport' content='width=device-width'><title>{validity}: {} under {}, seed \
             {}</title><style>{}{}{}</style></head><body>",
            Escaped(&settings.workload),
            Escaped(&settings.nemesis),
            settings.seed,
            style::COLOURS,
            style::CHART,
            style::PAGE
        )?;
        write!(
            html,
            "<h1 class='{class}'>{headline}</h1><p class='faint'>Workload <b>{}</b>, nemesis \
             <b>{}</b>, seed <b>{}</b>, tier {}: {} cores, {} replicants, {} clients, {} s of \
             load.</p>",
            Escaped(workload::describe(settings)),
            Escaped(&settings.nemesis),
            settings.seed,
            settings.tier.name(),
            settings.cores,
            settings.replicants,
            self.plan.scripts.len(),
            settings.time
        )?;
        write!(
            html,
            "<p class='faint'>Binary: <code>{}</code>, {}.</p>",
            Escaped(self.binary.path.display()),
            Escaped(&self.binary.version)
        )?;
        let configuration = Escaped(overrides::describe_configuration(settings));
        write!(html, "<p class='faint'>Configuration: {configuration}.</p>")?;
        let starved = self.verdict.totals.starved_percent;
        write!(
            html,
            "<p class='faint'>Noise: the machine was starved for {starved:.0}% of the load.</p>"
        )?;
        self.write_reason(html)?;
        self.write_properties(html)?;
        self.write_faults(html)?;
        self.write_stalls(html)?;
        self.write_node_stats(html)?;
        for (_, chart) in self.charts.iter().filter(|(name, _)| *name != "timeline") {
            write!(html, "<h2>{}</h2>{}", chart.title, chart.to_inline_svg())?;
        }
        self.write_logs(html)?;
        write!(
            html,
            "<p class='faint'>Times are seconds since the start of the run. Shaded areas mark the \
             faults. <code>jepsen repro DIR</code> repeats this plan.</p></body></html>"
        )
    }

    /// Writes the first reason why the run is not valid and, for a violation, the events around it.
    fn write_reason(&self, html: &mut String) -> std::fmt::Result {
        let Some(reason) = self.verdict.reasons.first() else {
            return Ok(());
        };
        let class = match self.verdict.validity {
            Validity::Unknown => "reason unknown-reason",
            Validity::Valid | Validity::Invalid => "reason",
        };
        write!(html, "<p class='{class}'>{}</p>", Escaped(reason))?;
        let chart = self.charts.iter().find(|(name, _)| *name == "timeline");
        let (Some((_, chart)), Some(violation)) = (chart, self.verdict.first_violation()) else {
            return Ok(());
        };
        write!(
            html,
            "<h2>{}</h2><p class='faint'>Green: ok. Red: failed. Yellow: indeterminate. Dots are \
             events, such as a received message.</p>{}\
             <details><summary>Show as a table</summary><table>",
            chart.title,
            chart.to_inline_svg()
        )?;
        for event in counterexample::relevant_events(self.entries, self.history, violation) {
            let end = event
                .end
                .map_or_else(|| "indeterminate".to_owned(), format_seconds);
            write!(
                html,
                "<tr><td class='number'>{}</td><td class='number'>{end}</td><td>{}</td><td>{}</td></tr>",
                format_seconds(event.start),
                Escaped(event.actor),
                Escaped(event.description)
            )?;
        }
        html.write_str("</table></details>")
    }

    fn write_properties(&self, html: &mut String) -> std::fmt::Result {
        html.write_str(
            "<h2>Properties</h2><p class='faint'>A case is excused if a fault would have explained a \
             violation, whether or not one occurred.</p><table><tr><th>Property</th><th></th>\
             <th class='number'>Checked</th><th class='number'>Excused</th>\
             <th class='number'>Violations</th></tr>",
        )?;
        for property in &self.verdict.properties {
            let result = &property.result;
            let violation_count = result.violations.len();
            let (class, checked) = match (result.is_untested(), violation_count) {
                (true, _) => ("unknown", "untested".to_owned()),
                (false, 0) => ("valid", result.checked.to_string()),
                (false, _) => ("invalid", result.checked.to_string()),
            };
            write!(
                html,
                "<tr><td class='{class}'><b>{}</b></td><td>{}",
                property.name,
                Escaped(&property.description)
            )?;
            if violation_count > 0 {
                html.write_str("<details><summary>Violations</summary>")?;
                for violation in result.violations.iter().take(MAX_VIOLATIONS_PER_PROPERTY) {
                    write!(html, "<p>{}</p>", Escaped(&violation.description))?;
                }
                html.write_str("</details>")?;
            }
            write!(
                html,
                "</td><td class='number'>{checked}</td><td class='number'>{}&nbsp;({:.0}%)</td>\
                 <td class='number {class}'>{violation_count}</td></tr>",
                result.excused,
                result.excused_percent()
            )?;
        }
        html.write_str("</table>")
    }

    fn write_faults(&self, html: &mut String) -> std::fmt::Result {
        if self.history.faults.is_empty() {
            return html.write_str("<h2>Faults</h2><p>None.</p>");
        }
        html.write_str(
            "<h2>Faults</h2><table><tr><th></th><th class='number'>Start</th><th class='number'>End\
             </th><th>Fault</th><th>Observed effect</th><th>Affected nodes</th></tr>",
        )?;
        for (index, fault) in self.history.faults.iter().enumerate() {
            let affected = match fault.effect {
                FaultEffect::None => "none".to_owned(),
                FaultEffect::Delay if fault.nodes.is_empty() => "all".to_owned(),
                _ => fault.nodes.join(", "),
            };
            write!(
                html,
                "<tr><td class='invalid'>{}</td><td class='number'>{}</td><td class='number'>{}</td>\
                 <td>{}</td><td>{}</td><td>{}</td></tr>",
                index + 1,
                format_seconds(fault.span.start),
                format_seconds(fault.span.end),
                Escaped(&fault.description),
                Escaped(fault.evidence.as_deref().unwrap_or("none")),
                Escaped(affected)
            )?;
        }
        html.write_str("</table>")
    }

    fn write_stalls(&self, html: &mut String) -> std::fmt::Result {
        html.write_str(
            "<h2>Availability</h2><p class='faint'>Delays for clients of healthy nodes, against \
             the availability table. Time in which the machine was starved does not count towards \
             a violation.</p><table><tr><th>Faults</th><th>Operation</th><th class='number'>Limit</th>\
             <th class='number'>Longest delay</th><th class='number'>Operations</th>\
             <th class='number'>Over the limit</th></tr>",
        )?;
        for stall in &self.verdict.stalls {
            let class = match stall.over_limit {
                0 => "valid",
                _ => "unknown",
            };
            write!(
                html,
                "<tr><td>{}</td><td>{}</td><td class='number'>{}</td><td class='number'>{}</td>\
                 <td class='number'>{}</td><td class='number {class}'>{}</td></tr>",
                Escaped(&stall.faults),
                stall.operation,
                stall.describe_limit(),
                format_seconds(stall.longest),
                stall.count,
                stall.over_limit
            )?;
        }
        html.write_str("</table>")
    }

    fn write_node_stats(&self, html: &mut String) -> std::fmt::Result {
        html.write_str(
            "<h2>Operations by node</h2><table><tr><th>Node</th><th>Operation</th>\
             <th class='number'>Invoked</th><th class='number'>OK</th>\
             <th class='number'>Median latency</th><th class='number'>Max latency</th></tr>",
        )?;
        for ((node, kind), stats) in &self.metrics.node_stats {
            let mut latencies = stats.latencies.clone();
            latencies.sort_unstable();
            let latency_at =
                |percent| percentile(&latencies, percent).map_or_else(String::new, format_seconds);
            write!(
                html,
                "<tr><td>{}</td><td>{}</td><td class='number'>{}</td><td class='number'>{}</td>\
                 <td class='number'>{}</td><td class='number'>{}</td></tr>",
                Escaped(node),
                kind.name(),
                stats.invoked,
                latencies.len(),
                latency_at(50),
                latency_at(100)
            )?;
        }
        html.write_str("</table>")
    }

    fn write_logs(&self, html: &mut String) -> std::fmt::Result {
        html.write_str(
            "<h2>Node logs</h2><p class='faint'>Times come from each node's own clock, which a \
             fault may have skewed.</p>",
        )?;
        for log in &self.logs {
            let node = Escaped(&log.node);
            write!(html, "<details><summary>{node}</summary><pre>")?;
            if log.omitted > 0 {
                writeln!(html, "... {} earlier lines omitted", log.omitted)?;
            }
            for line in &log.lines {
                writeln!(html, "{}", Escaped(line))?;
            }
            html.write_str("</pre></details>")?;
        }
        Ok(())
    }
}
