//! The lines of a `mosquitto.conf`, their values, and the warnings about them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use quorate_admin::api::{Code, Problem};

use super::Host;
use super::options::{OptionGroup, is_neutral};

/// One option and its value.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) file: PathBuf,
    pub(super) number: usize,
    pub(super) name: String,
    /// The rest of the line, trimmed. Never empty.
    pub(super) value: String,
    pub(super) group: OptionGroup,
}

/// The lines of a listener, a bridge or the whole broker that have not been converted yet.
#[derive(Clone, Default)]
pub(super) struct Section {
    pub(super) lines: Vec<Line>,
}

/// Ordered by file and line. A line that applies to several listeners is reported once.
#[derive(Default)]
pub(super) struct Warnings(BTreeSet<(PathBuf, usize, String)>);

/// Why a listener or bridge was not converted.
pub(super) enum Rejection {
    /// Fails the whole import.
    Invalid(Problem),
    /// The line has no safe equivalent, for this reason.
    Unsupported(Box<Line>, String),
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        Self::Invalid(problem)
    }
}

pub(super) fn error_at(file: &Path, number: usize, message: impl Display) -> Problem {
    let error = format!("{}:{number}: {message}", file.display());
    Problem::new(Code::Configuration, error)
}

impl Line {
    pub(super) fn error(&self, message: impl Display) -> Problem {
        error_at(&self.file, self.number, format!("{}: {message}", self.name))
    }

    pub(super) fn unsupported(&self, reason: &str) -> Rejection {
        Rejection::Unsupported(Box::new(self.clone()), reason.to_owned())
    }

    pub(super) fn first_word(&self) -> &str {
        let mut words = self.value.split_ascii_whitespace();
        words.next().unwrap_or_default()
    }

    /// The words after the first, up to a comment. The first can be the topic filter `#`.
    pub(super) fn further_words(&self) -> impl Iterator<Item = &str> {
        let words = self.value.split_ascii_whitespace().skip(1);
        words.take_while(|word| !word.starts_with('#'))
    }

    pub(super) fn boolean(&self) -> Result<bool, Problem> {
        match self.first_word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.error("expected `true` or `false`")),
        }
    }

    pub(super) fn integer(&self, max: u32) -> Result<u32, Problem> {
        match self.first_word().parse::<u32>() {
            Ok(number) if number <= max => Ok(number),
            _ => Err(self.error(format!("expected a number from 0 to {max}"))),
        }
    }

    /// Returns `None` for "no limit".
    pub(super) fn limit(&self) -> Result<Option<u32>, Problem> {
        if self.first_word() == "-1" {
            return Ok(None);
        }
        let limit = self.integer(u32::MAX)?;
        Ok((limit > 0).then_some(limit))
    }

    pub(super) fn path(&self, host: &dyn Host) -> PathBuf {
        host.absolute(Path::new(&self.value))
    }

    /// Reads the file that the line names.
    pub(super) fn read(&self, host: &dyn Host) -> Result<String, Problem> {
        let path = self.path(host);
        let bytes = host.read(&path);
        let bytes = bytes.map_err(|error| self.unreadable(&path, error))?;
        String::from_utf8(bytes).map_err(|_| self.error("the file is not UTF-8 text"))
    }

    pub(super) fn unreadable(&self, path: &Path, error: impl Display) -> Problem {
        let hint = "run the import in mosquitto's working directory, with access to its files";
        let problem = self.error(format!("cannot read {}: {error}", path.display()));
        problem.with_hint(hint)
    }
}

impl Section {
    pub(super) fn has(&self, name: &str) -> bool {
        self.lines.iter().any(|line| line.name == name)
    }

    pub(super) fn take_all(&mut self, name: &str) -> Vec<Line> {
        let taken = self.lines.extract_if(.., |line| line.name == name);
        taken.collect()
    }

    /// A later line overrides an earlier one.
    pub(super) fn take(&mut self, name: &str) -> Option<Line> {
        self.take_all(name).pop()
    }

    pub(super) fn take_boolean(&mut self, name: &str) -> Result<Option<bool>, Problem> {
        self.take(name).map(|line| line.boolean()).transpose()
    }

    /// Takes a boolean option, and returns its line if it is `true`.
    pub(super) fn take_enabled(&mut self, name: &str) -> Result<Option<Line>, Problem> {
        match self.take(name) {
            Some(line) if line.boolean()? => Ok(Some(line)),
            _ => Ok(None),
        }
    }

    /// Fails if an option remains that a listener or bridge must not run without.
    pub(super) fn check_rest(&self) -> Result<(), Rejection> {
        match self.rest().find(|line| line.group.is_essential) {
            Some(line) => Err(line.unsupported(line.group.reason)),
            None => Ok(()),
        }
    }

    pub(super) fn report_rest(&self, warnings: &mut Warnings) {
        for line in self.rest() {
            warnings.not_converted(line, line.group.reason);
        }
    }

    fn rest(&self) -> impl Iterator<Item = &Line> {
        let lines = self.lines.iter();
        lines.filter(|line| !is_neutral(&line.name, line.first_word()))
    }
}

impl Warnings {
    pub(super) fn add(&mut self, line: &Line, message: &str) {
        let message = format!("{}: {message}", line.name);
        self.0.insert((line.file.clone(), line.number, message));
    }

    pub(super) fn not_converted(&mut self, line: &Line, reason: &str) {
        self.add(line, &format!("not converted: {reason}"));
    }

    /// Reports that `subject` is left out with all of its options. Fails if it is invalid.
    pub(super) fn reject(&mut self, subject: &str, rejection: Rejection) -> Result<(), Problem> {
        match rejection {
            Rejection::Invalid(problem) => Err(problem),
            Rejection::Unsupported(line, reason) => {
                self.add(&line, &format!("{subject} is left out: {reason}"));
                Ok(())
            }
        }
    }

    pub(super) fn into_lines(self) -> Vec<String> {
        let warnings = self.0.into_iter();
        warnings
            .map(|(file, number, message)| format!("{}:{number}: {message}", file.display()))
            .collect()
    }
}
