//! The HTTP side of [`AdminClient`]. The calls of each resource are in `api`.

mod error;
mod request;
mod url;

use std::path::PathBuf;
use std::time::Duration;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::error::ClientError;
pub use self::url::UrlError;

/// Timeout for requests that only read state.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for changes, which need a Raft commit and possibly an election first.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A client for one node's admin API.
///
/// Calls are infrequent, so each opens its own connection and no state is kept between them.
#[derive(Debug, Clone)]
pub struct AdminClient {
    target: Target,
}

/// Where the admin API listens.
#[derive(Debug, Clone)]
enum Target {
    Unix(PathBuf),
    Tcp { authority: String },
}

impl AdminClient {
    /// Creates a client for the Unix socket of a local node.
    pub fn unix(socket: impl Into<PathBuf>) -> Self {
        Self {
            target: Target::Unix(socket.into()),
        }
    }

    /// Creates a client for `http://HOST[:PORT]`. The port defaults to 18083.
    pub fn http(url: &str) -> Result<Self, UrlError> {
        let authority = url::parse_authority(url)?;
        Ok(Self {
            target: Target::Tcp { authority },
        })
    }

    /// Returns the socket path or URL, for use in messages.
    pub fn address(&self) -> String {
        self.target.to_string()
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::GET, path, Vec::new(), READ_TIMEOUT).await
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        self.call(Method::POST, path, body, WRITE_TIMEOUT).await
    }

    pub(crate) async fn post_empty(&self, path: &str) -> Result<(), ClientError> {
        self.call(Method::POST, path, b"{}".to_vec(), WRITE_TIMEOUT)
            .await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), ClientError> {
        self.call(Method::DELETE, path, Vec::new(), WRITE_TIMEOUT)
            .await
    }

    /// Calls a health probe. Returns whether the status is 2xx, and the body in either case.
    pub(crate) async fn probe(&self, path: &str) -> Result<(bool, String), ClientError> {
        let response = self
            .exchange(Method::GET, path, Vec::new(), READ_TIMEOUT)
            .await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        Ok((response.status.is_success(), text))
    }

    fn invalid_response(&self, reason: impl ToString) -> ClientError {
        ClientError::InvalidResponse {
            target: self.address(),
            reason: reason.to_string(),
        }
    }
}

/// Escapes a client ID, topic or name, which may contain any character, for use in a URL.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
