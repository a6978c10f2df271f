//! Requests to an etcd or Kubernetes API server. Each opens a new connection and rereads the
//! certificates, which may be rotated while the node runs.
//!
//! They never use a proxy. These servers are on the cluster's own network, and a typical `NO_PROXY`
//! does not match `kubernetes.default.svc`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode, Uri};
use quorate_conf::ServerUrl;
use quorate_outbound::{HttpClient, HttpError, Proxies, Reach, TlsOptions};
use tokio::time::timeout;

/// Generous: one page of a listing is about 100 kB.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers the request and the whole response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// An HTTP server, displayed as its URL.
pub(crate) struct Server {
    pub(crate) url: ServerUrl,
    /// PEM file with the only trusted CAs. Without it, the system's root certificates are used.
    pub(crate) ca: Option<PathBuf>,
    /// PEM files with the client's certificate chain and private key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Debug, Clone)]
pub(crate) struct HttpRequest<'a> {
    pub(crate) method: Method,
    pub(crate) path: &'a str,
    /// The complete `Authorization` header value, including the scheme if there is one.
    pub(crate) authorization: Option<String>,
    pub(crate) body: Vec<u8>,
}

#[derive(Debug, Clone)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

/// Why a request produced no usable response, by what the operator should check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{0}")]
    File(String),
    #[error("{0}")]
    Tls(String),
    #[error("{0}")]
    Server(String),
}

impl From<HttpError> for RequestError {
    fn from(error: HttpError) -> Self {
        let message = error.to_string();
        match error {
            HttpError::InvalidTls(_) => Self::File(message),
            HttpError::Handshake { .. } => Self::Tls(message),
            HttpError::InvalidUrl
            | HttpError::Connect { .. }
            | HttpError::Blocked { .. }
            | HttpError::Exchange { .. } => Self::Server(message),
        }
    }
}

impl Server {
    pub(crate) async fn request(
        &self,
        request: HttpRequest<'_>,
    ) -> Result<HttpResponse, RequestError> {
        let request = self.encode(request)?;
        let client = self.client()?;
        let connected = timeout(CONNECT_TIMEOUT, client.connect()).await;
        connected.map_err(|_| self.timed_out("accept a connection", CONNECT_TIMEOUT))??;
        let response = timeout(RESPONSE_TIMEOUT, client.fetch(request, MAX_RESPONSE_BYTES)).await;
        let response = response.map_err(|_| self.timed_out("respond", RESPONSE_TIMEOUT))??;
        Ok(HttpResponse {
            status: response.status(),
            body: response.into_body(),
        })
    }

    fn client(&self) -> Result<HttpClient, HttpError> {
        let url = Uri::try_from(self.url.to_string()).map_err(|_| HttpError::InvalidUrl)?;
        let identity = self.identity.as_ref();
        let identity = identity.map(|(cert, key)| (cert.as_path(), key.as_path()));
        let tls = TlsOptions::from_files(self.ca.as_deref(), identity);
        HttpClient::new(&url, &tls, &Proxies::none(), Reach::Any)
    }

    fn encode(&self, request: HttpRequest<'_>) -> Result<Request<Bytes>, RequestError> {
        let mut builder = Request::builder()
            .method(request.method)
            .uri(request.path)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = request.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        let request = builder.body(Bytes::from(request.body));
        request.map_err(|error| RequestError::Server(format!("invalid request to {self}: {error}")))
    }

    fn timed_out(&self, action: &str, limit: Duration) -> RequestError {
        let seconds = limit.as_secs();
        RequestError::Server(format!("{self} did not {action} within {seconds} s"))
    }

    pub(crate) fn invalid_response(&self, reason: impl fmt::Display) -> RequestError {
        RequestError::Server(format!("invalid response from {self}: {reason}"))
    }
}

pub(crate) fn file_error(file: &Path, reason: impl fmt::Display) -> RequestError {
    RequestError::File(format!("cannot read {}: {reason}", file.display()))
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.url)
    }
}
