//! Errors of the admin API client, and the error code and hint that the CLI shows for each.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::problem::{Code, Problem};
use crate::socket_path::PathTooLong;

/// A failed admin API request. The client connects through a Unix socket or over TCP. `socket` is
/// the path of the Unix socket; `target` is either that path or the URL.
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
    #[error("TLS handshake with {target} failed: {source}")]
    Handshake { target: String, source: io::Error },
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

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        let problem = |code| Self::new(code, message);
        match error {
            ClientError::NotRunning { .. } => problem(Code::Unavailable).with_hint(
                "run `systemctl start quorate` or, without that service, `quorate node start`; if \
                 the node is running, pass its data directory with --dir PATH (the service's is \
                 /var/lib/quorate/data)",
            ),
            ClientError::ConnectionRefused { .. } => problem(Code::Unavailable)
                .with_hint("start the node, or check admin.bind in its configuration"),
            ClientError::PermissionDenied { .. } => {
                problem(Code::NotAllowed).with_hint("run this command as the node's user")
            }
            ClientError::PathTooLong(_) => {
                problem(Code::Configuration).with_hint("use a data directory with a shorter path")
            }
            ClientError::Unreachable { .. } => problem(Code::Unavailable),
            ClientError::Handshake { .. } => problem(Code::Unavailable).with_hint(
                "check that the node has admin.cert, that the certificate names this host, and \
                 that --admin-ca is its CA",
            ),
            ClientError::TimedOut { .. } => problem(Code::TryAgain)
                .with_hint("run `quorate cluster status` to check for a quorum"),
            ClientError::InvalidResponse { .. } => problem(Code::Internal).with_hint(
                "check that this is a node's admin address, and use https:// if it has admin.cert",
            ),
            ClientError::Problem(problem) => problem,
        }
    }
}
