//! The error type of CLI commands, which determines what is printed on stderr and the exit code.

use std::io;

use quorate_admin::ClientError;
use quorate_admin::api::{Code, Problem};
use quorate_conf::ConfigError;

#[derive(Debug)]
pub(crate) enum Failure {
    /// An error, with an optional hint, to print on stderr.
    Problem(Problem),
    /// All errors found in the configuration, printed together.
    Configuration(ConfigError),
    /// The explanation is already on stderr; only the exit code remains to be set.
    AlreadyReported(Code),
    /// The reader closed stdout, as `head` does. This counts as success.
    OutputClosed,
}

impl Failure {
    pub(crate) fn internal(error: impl Into<String>) -> Self {
        Self::Problem(Problem::new(Code::Internal, error))
    }

    pub(crate) fn usage(error: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Problem(Problem::new(Code::Usage, error).with_hint(hint))
    }
}

/// For output that precedes a verdict or further work. `OutputClosed` would end the command there,
/// and with success.
pub(crate) fn ignore_closed(printed: Result<(), Failure>) -> Result<(), Failure> {
    match printed {
        Err(Failure::OutputClosed) => Ok(()),
        other => other,
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::Configuration(error)
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Problem(error.into())
    }
}

/// Assumes that the error came from writing to stdout. Callers must convert other I/O errors
/// themselves, with a message that says what failed.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::internal(format!("cannot write output: {error}")),
        }
    }
}
