//! Collects the results of checks, each with the origin of the key that it concerns.

use std::fs::File;
use std::path::Path;

use crate::diagnostics::{Origins, Problem};

pub(super) struct Findings<'a> {
    pub(super) origins: &'a Origins,
    pub(super) errors: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

impl<'a> Findings<'a> {
    pub(super) fn new(origins: &'a Origins) -> Self {
        Self {
            origins,
            errors: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn reject(&mut self, key: &str, message: &str, hint: &str) {
        let problem = Problem::new(message).with_hint(hint);
        self.errors.push(problem.at(key, self.origins));
    }

    pub(super) fn warn(&mut self, key: &str, message: &str, hint: &str) {
        let problem = Problem::new(message).with_hint(hint);
        self.warnings.push(problem.at(key, self.origins));
    }

    /// Rejects `key` if it is set and `path` is not a readable file.
    pub(super) fn require_readable(&mut self, key: &str, path: &Path) {
        if !self.origins.contains(key) {
            return;
        }
        let message = match File::open(path).and_then(|file| file.metadata()) {
            Ok(metadata) if !metadata.is_dir() => return,
            Ok(_) => format!("{} is a directory, not a file", path.display()),
            Err(error) => format!("cannot read {}: {error}", path.display()),
        };
        self.errors
            .push(Problem::new(message).at(key, self.origins));
    }
}
