//! Reads the nodes' JSON logs and formats excerpts of them for the HTML report.

use std::fmt::{self, Display};
use std::fs;
use std::path::Path;

use anyhow::Context;
use quorate_checkers::history::Micros;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const MAX_LINES_PER_NODE: usize = 300;

pub(super) struct LogExcerpt {
    pub(super) node: String,
    pub(super) lines: Vec<String>,
    /// The number of earlier lines left out of the excerpt.
    pub(super) omitted: usize,
}

/// Returns the last lines that each node logged up to `until`, in microseconds since the run
/// started at `start_unix_ms`. Without a start time, the excerpts run to the end of the logs.
pub(super) fn read(
    dir: &Path,
    start_unix_ms: Option<u64>,
    until: Micros,
) -> anyhow::Result<Vec<LogExcerpt>> {
    let mut logs = Vec::new();
    // The logs are optional: a run's recorded operations can be checked without them.
    let Ok(files) = fs::read_dir(dir) else {
        return Ok(logs);
    };
    for file in files {
        let path = file?.path();
        let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<Line> = text
            .lines()
            .filter_map(|raw_line| parse_line(raw_line, start_unix_ms))
            .collect();
        let is_in_range = |line: &Line| line.at.is_none_or(|at| at <= until as i64);
        let last = lines.iter().rposition(is_in_range);
        let end = last.map_or(lines.len(), |last| last + 1);
        let omitted = end.saturating_sub(MAX_LINES_PER_NODE);
        let node = path.file_stem().unwrap_or_default();
        logs.push(LogExcerpt {
            node: node.to_string_lossy().into_owned(),
            lines: lines[omitted..end].iter().map(Line::to_string).collect(),
            omitted,
        });
    }
    logs.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(logs)
}

struct Line {
    /// Microseconds since the start of the run, by the node's clock.
    at: Option<i64>,
    text: String,
}

impl Display for Line {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = self.at {
            write!(formatter, "{:>10.3} s ", at as f64 / 1e6)?;
        }
        formatter.write_str(&self.text)
    }
}

/// Formats a JSON log line; other text is passed through. Returns `None` for TRACE lines, which
/// report every state change.
fn parse_line(raw_line: &str, start_unix_ms: Option<u64>) -> Option<Line> {
    let Ok(Value::Object(fields)) = serde_json::from_str(raw_line) else {
        let text = raw_line.to_owned();
        return Some(Line { at: None, text });
    };
    let field = |name: &str| fields.get(name).and_then(Value::as_str).unwrap_or_default();
    if field("level") == "TRACE" {
        return None;
    }
    let time = OffsetDateTime::parse(field("timestamp"), &Rfc3339).ok();
    let at = start_unix_ms.zip(time).map(|(start_unix_ms, time)| {
        let since_epoch = (time.unix_timestamp_nanos() / 1_000) as i64;
        since_epoch - start_unix_ms as i64 * 1_000
    });
    let mut text = format!("{:<5} {}", field("level"), field("message"));
    for (name, value) in &fields {
        if !["timestamp", "level", "message", "target"].contains(&name.as_str()) {
            text += &match value {
                Value::String(value) => format!("  {name}={value}"),
                other => format!("  {name}={other}"),
            };
        }
    }
    Some(Line { at, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lines_are_formatted_and_trace_lines_skipped() {
        let json = r#"{"timestamp":"1970-01-01T00:00:03Z","level":"WARN","message":"gone","node":7,"target":"x"}"#;
        let formatted = parse_line(json, Some(1_500)).unwrap().to_string();
        assert_eq!(formatted, "     1.500 s WARN  gone  node=7");
        assert!(parse_line(r#"{"level":"TRACE","message":"applied"}"#, None).is_none());
        let non_json = parse_line("error: half", None).unwrap().to_string();
        assert_eq!(non_json, "error: half");
    }
}
