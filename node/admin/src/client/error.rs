//! Errors of the admin API client, and the error code and hint that the CLI shows for each.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::problem::{Code, Problem};
use crate::socket_path::PathTooLong;

/// A failed admin API request. The client connects through a Unix socket or over TCP. `socket` is
/// the path of the Unix socket; `target` is either that path or the `http://` URL.
#[derive(Debug, Error)]
pub enum ClientError {
    #[error("no node is running at {}", socket.display())]
    NotRunning { socket: PathBuf },
    #[error("connection refused by {target}")]
    ConnectionRefused { target: String },
    #[error("permission denied opening {}", socket.display())]
    PermissionDenied { socket: PathBuf },
    #[error(transparent)]
    PathTooLong(#[from] PathTooLong),
    #[error("cannot reach {target}: {source}")]
    Unreachable { target: String, source: io::Error },
    #[error("{target} did not respond within {after:?}")]
    TimedOut { target: String, after: Duration },
    /// The server's response was not valid HTTP or not the expected JSON.
    #[error("invalid response from {target}: {reason}")]
    InvalidResponse { target: String, reason: String },
    /// An error that already has a message, code and optional hint: an error response from the
    /// server, or a request that the client rejected without sending it.
    #[error(transparent)]
    Problem(Problem),
}

impl ClientError {
    /// The error's category, which determines the CLI's exit code.
    fn code(&self) -> Code {
        match self {
            Self::NotRunning { .. } | Self::ConnectionRefused { .. } | Self::Unreachable { .. } => {
                Code::Unavailable
            }
            Self::PermissionDenied { .. } => Code::NotAllowed,
            Self::PathTooLong(_) => Code::Configuration,
            Self::TimedOut { .. } => Code::TryAgain,
            Self::InvalidResponse { .. } => Code::Internal,
            Self::Problem(problem) => problem.code,
        }
    }

    fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NotRunning { .. } => {
                Some("run `quorate node start`, or pass the node's data directory with --dir PATH")
            }
            Self::ConnectionRefused { .. } => {
                Some("start the node, or check admin.bind in its configuration")
            }
            Self::PermissionDenied { .. } => Some("run this command as the node's user"),
            Self::PathTooLong(_) => Some("use a data directory with a shorter path"),
            Self::TimedOut { .. } => Some("run `quorate cluster status` to check for a quorum"),
            Self::InvalidResponse { .. } => Some("check that this is a node's admin address"),
            Self::Unreachable { .. } | Self::Problem(_) => None,
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let (code, hint, message) = (error.code(), error.hint(), error.to_string());
        match (error, hint) {
            (ClientError::Problem(problem), _) => problem,
            (_, Some(hint)) => Self::new(code, message).with_hint(hint),
            (_, None) => Self::new(code, message),
        }
    }
}
