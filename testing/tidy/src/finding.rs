//! A violation of a repository style rule: its location, the problem and a suggested fix.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub path: String,
    /// One-based line number, or zero if the finding applies to the whole file.
    pub line: usize,
    pub problem: String,
    pub fix: String,
}

impl Finding {
    pub fn new(
        path: impl Into<String>,
        line: usize,
        problem: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            path: path.into(),
            line,
            problem: problem.into(),
            fix: fix.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line == 0 {
            write!(formatter, "{}: {}", self.path, self.problem)?;
        } else {
            write!(formatter, "{}:{}: {}", self.path, self.line, self.problem)?;
        }
        write!(formatter, "\n    fix: {}", self.fix)
    }
}

/// Panics if there are any findings, listing all of them so that one run shows everything to fix.
pub fn assert_none(rule: &str, mut findings: Vec<Finding>) {
    findings.sort();
    let messages: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(
        messages.is_empty(),
        "{rule}: {} finding(s)\n{}",
        messages.len(),
        messages.join("\n")
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_shows_location_problem_and_fix() {
        let finding = Finding::new("core/src/lib.rs", 7, "a problem", "a suggestion");
        assert_eq!(
            finding.to_string(),
            "core/src/lib.rs:7: a problem\n    fix: a suggestion"
        );
        let whole_file = Finding::new("core/src/lib.rs", 0, "a problem", "a suggestion");
        assert!(
            whole_file
                .to_string()
                .starts_with("core/src/lib.rs: a problem")
        );
    }

    #[test]
    #[should_panic(expected = "some rule: 1 finding(s)")]
    fn assert_none_panics_on_finding() {
        assert_none("some rule", vec![Finding::new("a", 1, "b", "c")]);
    }
}
