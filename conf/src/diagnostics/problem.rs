//! Configuration errors and warnings, worded for the operator.

use std::error::Error;
use std::fmt;

use super::origin::{ValueOrigin, ValueOrigins};

/// One error or warning, displayed on one line as `key: message (origin)`. The optional
/// [`Problem::hint`] is not part of that line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    message: String,
    hint: Option<String>,
}

/// Why a configuration was rejected. Holds all problems found, and at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    problems: Vec<Problem>,
}

impl Problem {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: None,
        }
    }

    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Prefixes the message with the key that it concerns.
    pub(crate) fn for_key(mut self, key: &str) -> Self {
        self.message = format!("{key}: {}", self.message);
        self
    }

    /// Appends the source of the offending value to the message.
    pub(crate) fn with_origin(mut self, origin: &ValueOrigin) -> Self {
        self.message = format!("{} ({origin})", self.message);
        self
    }

    /// Names `key` and the origin of its value.
    pub(crate) fn at(self, key: &str, origins: &ValueOrigins) -> Self {
        self.for_key(key).with_origin(origins.get(key))
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// A suggested fix, if one is known.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl ConfigError {
    pub(crate) fn new(problems: Vec<Problem>) -> Self {
        assert!(
            !problems.is_empty(),
            "a ConfigError needs at least one problem"
        );
        Self { problems }
    }

    /// Adds `hint` to the problems that have none.
    pub(crate) fn or_hint(mut self, hint: &str) -> Self {
        for problem in &mut self.problems {
            problem.hint.get_or_insert_with(|| hint.to_owned());
        }
        self
    }

    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl fmt::Display for ConfigError {
    /// Writes one line per problem, each followed by its hint. Use [`ConfigError::problems`] for a
    /// different layout.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                formatter.write_str("\n")?;
            }
            write!(formatter, "{problem}")?;
            if let Some(hint) = problem.hint() {
                write!(formatter, "\nhint: {hint}")?;
            }
        }
        Ok(())
    }
}

impl Error for ConfigError {}

impl From<Problem> for ConfigError {
    fn from(problem: Problem) -> Self {
        Self::new(vec![problem])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_displays_each_problem_and_hint_on_its_own_line() {
        let first = Problem::new("is wrong")
            .for_key("node.name")
            .with_origin(&ValueOrigin::DEFAULT)
            .with_hint("fix it");
        let error = ConfigError::new(vec![first, Problem::new("more")]);
        assert_eq!(
            error.to_string(),
            "node.name: is wrong (default)\n\
             hint: fix it\n\
             more"
        );
    }
}
