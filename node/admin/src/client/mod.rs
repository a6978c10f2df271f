//! HTTP client for the admin API, used by the CLI and by tests.
//!
//! This file has the cluster, node and token calls, and `clients` has those about MQTT clients.
//! `request` performs the HTTP exchange, `url` parses addresses and `error` defines the errors.

mod clients;
mod error;
mod request;
mod url;

use std::path::PathBuf;
use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::error::ClientError;
pub use self::url::UrlError;
use crate::api::{
    ClusterStatus, Code, CreateTokenRequest, DiscoveryRequest, DiscoveryStatus, ForceLeaveRequest,
    HistoryEvent, JoinRequest, NewToken, Operation, Problem, TokenInfo,
};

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

    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.get("/api/v1/cluster/status").await
    }

    /// Returns the last `limit` membership events, oldest first.
    pub async fn history(&self, limit: u32) -> Result<Vec<HistoryEvent>, ClientError> {
        self.get(&format!("/api/v1/cluster/history?limit={limit}"))
            .await
    }

    /// Removes a node that is down from the cluster.
    pub async fn force_leave(&self, name: &str) -> Result<(), ClientError> {
        let request = ForceLeaveRequest {
            name: name.to_owned(),
        };
        self.post("/api/v1/cluster/force-leave", &request).await
    }

    /// Creates a new cluster with the node as its only member.
    pub async fn init(&self) -> Result<(), ClientError> {
        self.post("/api/v1/node/init", &EmptyBody {}).await
    }

    /// Returns whether the liveness probe succeeds.
    pub async fn is_alive(&self) -> Result<bool, ClientError> {
        let (is_alive, _) = self.probe("/livez", READ_TIMEOUT).await?;
        Ok(is_alive)
    }

    /// Returns whether the node is ready, and a report with one line per health check.
    pub async fn readiness(&self) -> Result<(bool, String), ClientError> {
        self.probe("/readyz?verbose", READ_TIMEOUT).await
    }

    /// Starts joining a cluster. Poll [`AdminClient::operation`] for progress.
    pub async fn join(&self, request: &JoinRequest) -> Result<(), ClientError> {
        self.post("/api/v1/node/join", request).await
    }

    /// Starts leaving the cluster. Poll [`AdminClient::operation`] for progress.
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.post("/api/v1/node/leave", &EmptyBody {}).await
    }

    /// Returns the running or most recent `join` or `leave`, if any.
    pub async fn operation(&self) -> Result<Option<Operation>, ClientError> {
        self.get("/api/v1/node/operation").await
    }

    /// Returns the status of the node's automatic search for a cluster, or `None` if it is
    /// configured to join manually.
    pub async fn discovery(&self) -> Result<Option<DiscoveryStatus>, ClientError> {
        self.get("/api/v1/node/discovery").await
    }

    pub async fn set_discovery(&self, enabled: bool) -> Result<(), ClientError> {
        self.post("/api/v1/node/discovery", &DiscoveryRequest { enabled })
            .await
    }

    /// Creates a join token, with which a new node can enter the cluster.
    pub async fn create_token(&self, request: CreateTokenRequest) -> Result<NewToken, ClientError> {
        self.post("/api/v1/tokens", &request).await
    }

    pub async fn list_tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        self.get("/api/v1/tokens").await
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        // The ID goes into the URL path, so it must not contain separators.
        let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if id.is_empty() || !id.bytes().all(is_id_byte) {
            let problem = Problem::new(Code::Usage, "invalid token ID")
                .with_hint("run `quorate token list` to see the IDs");
            return Err(ClientError::Problem(problem));
        }
        let path = format!("/api/v1/tokens/{id}");
        let response = self
            .call(Method::DELETE, &path, None, WRITE_TIMEOUT)
            .await?;
        self.decode(&response)
    }

    /// Starts replacing the certificate authority (CA) that signs node certificates.
    pub async fn rotate_ca(&self) -> Result<(), ClientError> {
        self.post("/api/v1/cluster/ca/rotate", &EmptyBody {}).await
    }

    /// Completes the replacement that `rotate_ca` started: the cluster stops trusting the old CA.
    pub async fn finish_ca_rotation(&self) -> Result<(), ClientError> {
        self.post("/api/v1/cluster/ca/finish", &EmptyBody {}).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let response = self.call(Method::GET, path, None, READ_TIMEOUT).await?;
        self.decode(&response)
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        let response = self
            .call(Method::POST, path, Some(body), WRITE_TIMEOUT)
            .await?;
        self.decode(&response)
    }

    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ClientError> {
        // Treat the empty body of `204 No Content` as `null`, which deserialises to `()`.
        let body = if body.is_empty() { b"null" } else { body };
        serde_json::from_slice(body).map_err(|error| self.invalid_response(error))
    }

    fn invalid_response(&self, reason: impl ToString) -> ClientError {
        ClientError::InvalidResponse {
            target: self.address(),
            reason: reason.to_string(),
        }
    }
}

/// The JSON body `{}`, for a POST without parameters.
#[derive(Serialize)]
struct EmptyBody {}
