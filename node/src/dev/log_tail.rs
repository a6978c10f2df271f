//! Follows a node's log file, like `tail -f`, for `quorate dev`.
//!
//! Nodes write to a file rather than a pipe, so that a stalled terminal cannot block them.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// Limit per call to `read`; the rest is left for the next call.
const MAX_READ_BYTES: u64 = 256 * 1024;

#[derive(Debug)]
pub(super) struct LogTail {
    path: PathBuf,
    file: File,
    /// Bytes read after the last newline.
    partial_line: Vec<u8>,
    /// The most recent lines, oldest first.
    last_lines: Vec<String>,
}

/// Number of recent lines kept, to be shown if the node dies.
const MAX_LAST_LINES: usize = 12;

impl LogTail {
    /// Starts at the end of the file, skipping the output of earlier runs.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            partial_line: Vec::new(),
            last_lines: Vec::new(),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the complete lines written since the last call, and adds them to `last_lines`.
    pub(super) fn read(&mut self) -> io::Result<Vec<String>> {
        (&self.file)
            .take(MAX_READ_BYTES)
            .read_to_end(&mut self.partial_line)?;
        let Some(last_newline) = self.partial_line.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(Vec::new());
        };
        let rest = self.partial_line.split_off(last_newline + 1);
        let complete_lines = std::mem::replace(&mut self.partial_line, rest);
        let text = String::from_utf8_lossy(&complete_lines);
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        self.last_lines.extend(lines.iter().cloned());
        let excess = self.last_lines.len().saturating_sub(MAX_LAST_LINES);
        self.last_lines.drain(..excess);
        Ok(lines)
    }

    pub(super) fn last_lines(&self) -> &[String] {
        &self.last_lines
    }
}

/// Returns whether `line` is a warning, error or panic. Log lines look like
/// `2030-01-01T00:00:00Z WARN target: message`.
pub(super) fn is_warning_or_error(line: &str) -> bool {
    let level = line.split_whitespace().nth(1);
    matches!(level, Some("WARN" | "ERROR")) || line.contains("panicked at")
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn returns_each_complete_line_once() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "from an earlier run").unwrap();
        let mut tail = LogTail::new(file.path()).unwrap();
        assert_eq!(tail.read().unwrap(), Vec::<String>::new());
        write!(file, "one\ntw").unwrap();
        assert_eq!(tail.read().unwrap(), ["one"]);
        assert_eq!(tail.read().unwrap(), Vec::<String>::new());
        write!(file, "o\nthree\n").unwrap();
        assert_eq!(tail.read().unwrap(), ["two", "three"]);
        assert_eq!(tail.last_lines(), ["one", "two", "three"]);
        for number in 0..MAX_LAST_LINES {
            writeln!(file, "{number}").unwrap();
        }
        tail.read().unwrap();
        assert_eq!(tail.last_lines().len(), MAX_LAST_LINES);
        assert_eq!(tail.last_lines()[0], "0");
    }

    #[test]
    fn detects_warnings_errors_and_panics() {
        for (line, expected) in [
            ("2030-01-01T00:00:00.000000Z  WARN quorate_core: x", true),
            ("2030-01-01T00:00:00.000000Z ERROR quorate_core: x", true),
            ("2030-01-01T00:00:00.000000Z  INFO quorate: WARN", false),
            ("thread 'main' panicked at core.rs:1:1:", true),
            ("", false),
        ] {
            assert_eq!(is_warning_or_error(line), expected, "{line}");
        }
    }
}
