//! Validation of `log.level`: a default level and optional per-target levels.

use std::fmt;

use thiserror::Error;

use crate::diagnostics::closest_match;

/// A level such as `info`, or `tracing` directives such as `info,quorate_core=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter(String);

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LogFilterError {
    #[error("unknown level `{0}`")]
    UnknownLevel(String),
    #[error("`{0}` is not a valid directive such as quorate_core=debug")]
    BadDirective(String),
}

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

impl LogFilter {
    /// Validates `text`, requiring every bare word to be a level. `tracing` would treat an unknown
    /// word as a target name, so a typo such as `inof` would silence the log.
    pub fn new(text: &str) -> Result<Self, LogFilterError> {
        let directives: Vec<&str> = text.split(',').map(str::trim).collect();
        for directive in &directives {
            let (target, level) = match directive.split_once('=') {
                Some((target, level)) => (Some(target), level),
                None => (None, *directive),
            };
            if target.is_some_and(|target| !target_is_valid(target)) {
                return Err(LogFilterError::BadDirective((*directive).to_owned()));
            }
            if !LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level)) {
                return Err(LogFilterError::UnknownLevel(level.to_owned()));
            }
        }
        Ok(Self(directives.join(",")))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn target_is_valid(target: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b':');
    !target.is_empty() && target.bytes().all(is_allowed)
}

impl LogFilterError {
    pub(crate) fn hint(&self) -> String {
        match self {
            Self::UnknownLevel(level) => match closest_match(level, LEVELS) {
                Some(suggestion) => format!("did you mean `{suggestion}`?"),
                None => format!("the levels are {}", LEVELS.join(", ")),
            },
            Self::BadDirective(_) => "write LEVEL or TARGET=LEVEL, separated by commas".to_owned(),
        }
    }
}

impl fmt::Display for LogFilter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_levels_and_directives() {
        for text in [
            "info",
            "OFF",
            "info,quorate_core=debug",
            "quorate_core::raft::group=trace",
        ] {
            assert_eq!(LogFilter::new(text).unwrap().as_str(), text);
        }
        let spaced = LogFilter::new("info, quorate_core=debug ").unwrap();
        assert_eq!(spaced.as_str(), "info,quorate_core=debug");
        for text in ["", "inof", "info,", "info,quorate_core", "a=", "a=b"] {
            let error = LogFilter::new(text).unwrap_err();
            assert!(matches!(error, LogFilterError::UnknownLevel(_)), "{text}");
        }
        for text in ["=debug", "a b=debug", "[span]=info"] {
            let error = LogFilter::new(text).unwrap_err();
            assert_eq!(error, LogFilterError::BadDirective(text.to_owned()));
        }
    }
}
