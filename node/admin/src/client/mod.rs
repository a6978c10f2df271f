//! The HTTP side of [`AdminClient`]: one HTTP/1.1 request per connection, with limits on time and
//! size. The calls of each resource are in `calls`.

mod calls;
mod error;
mod url;

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_outbound::{Body, HttpClient, HttpError, Proxies, Reach, TlsOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub use self::error::ClientError;
use self::url::AdminUrl;
pub use self::url::UrlError;
use crate::problem::{Code, Problem};
use crate::secret::Secret;
use crate::socket_path;

/// Large enough for any page of messages. Its last one can have 5 MiB, and JSON takes six bytes for
/// a control character.
const MAX_RESPONSE_BYTES: usize = 48 * 1024 * 1024;

/// Timeout for requests that only read state.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for changes, which need a Raft commit and possibly an election first.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for imports, which hash passwords and commit many Raft entries.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for a backup or recovery, which copies all data.
const COPY_TIMEOUT: Duration = Duration::from_hours(12);
/// The longest pause in a download.
const STALL_TIMEOUT: Duration = Duration::from_secs(150);
const JSON: &str = "application/json";
const OTHER_RELEASE_HINT: &str = "the node may run another release than this command, which \
    `quorate cluster upgrade status` shows; restart it if its package was upgraded, or ask an \
    upgraded node";

/// Receives the body of a download, part by part.
pub(crate) type Sink<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), Problem> + Send);

/// A client for one node's admin API.
///
/// Calls are infrequent, so each opens its own connection and no state is kept between them.
#[derive(Debug, Clone)]
pub struct AdminClient {
    target: Target,
    api_key: Option<Secret>,
    ca: Option<PathBuf>,
    is_forced: bool,
    tenant: Option<String>,
}

#[derive(Debug, Clone)]
enum Target {
    Unix(PathBuf),
    Tcp(AdminUrl),
}

struct RawResponse {
    status: StatusCode,
    /// Whether there was a `Retry-After` header, which marks a 503 as retryable.
    has_retry_after: bool,
    body: Bytes,
}

impl AdminClient {
    /// Creates a client for the Unix socket of a local node.
    pub fn unix(socket: impl Into<PathBuf>) -> Self {
        Self::new(Target::Unix(socket.into()))
    }

    /// Creates a client for `http://HOST[:PORT]` or `https://HOST[:PORT]`. The port defaults to
    /// 18083.
    pub fn http(url: &str) -> Result<Self, UrlError> {
        Ok(Self::new(Target::Tcp(url::parse(url)?)))
    }

    fn new(target: Target) -> Self {
        Self {
            target,
            api_key: None,
            ca: None,
            is_forced: false,
            tenant: None,
        }
    }

    /// Sends `key` as a Bearer token with every request.
    #[must_use]
    pub fn with_api_key(mut self, key: Secret) -> Self {
        self.api_key = Some(key);
        self
    }

    /// Verifies an HTTPS server against the certificates in this PEM file instead of the system's.
    #[must_use]
    pub fn with_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca = Some(file.into());
        self
    }

    /// Makes every request act on this tenant. The node refuses those that concern the cluster.
    #[must_use]
    pub fn with_tenant(mut self, tenant: Option<String>) -> Self {
        self.tenant = tenant;
        self
    }

    pub const fn names_tenant(&self) -> bool {
        self.tenant.is_some()
    }

    /// Returns a client whose requests may discard messages. See [`Problem::discards`].
    #[must_use]
    pub fn forced(&self) -> Self {
        Self {
            is_forced: true,
            ..self.clone()
        }
    }

    /// Returns the socket path or URL, for use in messages.
    pub fn address(&self) -> String {
        self.target.to_string()
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::GET, path, Vec::new(), READ_TIMEOUT).await
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        self.call(Method::POST, path, body, WRITE_TIMEOUT).await
    }

    /// Sends a request that copies all data. The body of a successful response goes to `sink`, if
    /// there is one.
    async fn post_long<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
        sink: Option<Sink<'_>>,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        self.decode(
            &self
                .exchange(Method::POST, path, JSON, body, COPY_TIMEOUT, sink)
                .await?,
        )
    }

    /// Sends a file to a path that ends in `/import`.
    async fn post_text<T: DeserializeOwned>(
        &self,
        path: &str,
        body: String,
    ) -> Result<T, ClientError> {
        let body = body.into_bytes();
        let exchange = self.exchange(Method::POST, path, "text/plain", body, IMPORT_TIMEOUT, None);
        self.decode(&exchange.await?)
    }

    async fn post_empty(&self, path: &str) -> Result<(), ClientError> {
        self.call(Method::POST, path, b"{}".to_vec(), WRITE_TIMEOUT)
            .await
    }

    async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::DELETE, path, Vec::new(), WRITE_TIMEOUT)
            .await
    }

    /// Calls a health probe. Returns whether the status is 2xx, and the body in either case.
    async fn probe(&self, path: &str) -> Result<(bool, String), ClientError> {
        let response = self
            .exchange(Method::GET, path, JSON, Vec::new(), READ_TIMEOUT, None)
            .await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        Ok((response.status.is_success(), text))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        time_limit: Duration,
    ) -> Result<T, ClientError> {
        self.decode(
            &self
                .exchange(method, path, JSON, body, time_limit, None)
                .await?,
        )
    }

    /// Decodes a JSON response. A non-2xx status becomes an error.
    fn decode<T: DeserializeOwned>(&self, response: &RawResponse) -> Result<T, ClientError> {
        if !response.status.is_success() {
            return Err(ClientError::Problem(self.parse_problem(response)));
        }
        // Treat the empty body of `204 No Content` as `null`, which deserialises to `()`.
        let json: &[u8] = if response.body.is_empty() {
            b"null"
        } else {
            &response.body
        };
        serde_json::from_slice(json).map_err(|error| self.invalid_response(error))
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
        time_limit: Duration,
        sink: Option<Sink<'_>>,
    ) -> Result<RawResponse, ClientError> {
        let is_probe = !path.starts_with("/api/");
        let parameters = [
            ("force", self.is_forced.then_some("true")),
            ("tenant", self.tenant.as_deref().filter(|_| !is_probe)),
        ];
        let path = with_parameters(path, &parameters);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, content_type)
            .body(Bytes::from(body))
            .map_err(|error| self.invalid_response(error))?;
        if let Some(key) = &self.api_key {
            request.headers_mut().insert(AUTHORIZATION, bearer(key)?);
        }
        // A new client has no idle connection, so it never repeats the request.
        let client = self.http_client()?;
        // Boxed, to keep the future of every call small.
        let response = timeout(time_limit, Box::pin(self.send(&client, request, sink))).await;
        response.map_err(|_| ClientError::TimedOut {
            target: client.to_string(),
            after: time_limit,
        })?
    }

    fn http_client(&self) -> Result<HttpClient, ClientError> {
        match &self.target {
            Target::Unix(path) => {
                socket_path::check_length(path)?;
                Ok(HttpClient::unix(path))
            }
            Target::Tcp(url) => {
                let url = Uri::try_from(url.to_string()).map_err(usage_error)?;
                let tls = TlsOptions::from_files(self.ca.as_deref(), None);
                HttpClient::new(&url, &tls, &Proxies::from_env(), Reach::Any).map_err(usage_error)
            }
        }
    }

    async fn send(
        &self,
        client: &HttpClient,
        request: Request<Bytes>,
        sink: Option<Sink<'_>>,
    ) -> Result<RawResponse, ClientError> {
        let failed = |error: HttpError| self.classify(client, error);
        let (head, body) = client.send(request).await.map_err(failed)?.into_parts();
        let body = match sink {
            Some(sink) if head.status.is_success() => {
                self.download(body, sink).await?;
                Bytes::new()
            }
            _ => body.read_all(MAX_RESPONSE_BYTES).await.map_err(failed)?,
        };
        Ok(RawResponse {
            status: head.status,
            has_retry_after: head.headers.contains_key(RETRY_AFTER),
            body,
        })
    }

    async fn download(&self, mut body: Body, sink: Sink<'_>) -> Result<(), ClientError> {
        loop {
            let chunk = timeout(STALL_TIMEOUT, body.chunk()).await;
            let chunk = chunk.map_err(|_| ClientError::TimedOut {
                target: self.address(),
                after: STALL_TIMEOUT,
            })?;
            let chunk = chunk.map_err(|error| ClientError::Unreachable {
                target: self.address(),
                source: io::Error::other(error),
            })?;
            let Some(chunk) = chunk else {
                return Ok(());
            };
            sink(&chunk).map_err(ClientError::Problem)?;
        }
    }

    fn classify(&self, client: &HttpClient, error: HttpError) -> ClientError {
        let target = client.to_string();
        match error {
            // The failure may be the proxy's, so it does not show that the node is down.
            HttpError::Connect { source, .. } if client.is_proxied() => {
                ClientError::Unreachable { target, source }
            }
            HttpError::Connect { source, .. } => self.target.connect_error(source),
            HttpError::Handshake { source, .. } => ClientError::Handshake { target, source },
            HttpError::Blocked { reason, .. } | HttpError::Exchange { reason, .. } => {
                ClientError::InvalidResponse { target, reason }
            }
            HttpError::InvalidUrl | HttpError::InvalidTls(_) => usage_error(error),
        }
    }

    /// Falls back to the HTTP status if the body is something else, such as a proxy's error page.
    fn parse_problem(&self, response: &RawResponse) -> Problem {
        if let Ok(problem) = serde_json::from_slice::<Problem>(&response.body) {
            // An unknown object has `Code::NotFound`.
            let is_unknown_endpoint = problem.code == Code::Usage
                && matches!(
                    response.status,
                    StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED
                );
            if is_unknown_endpoint {
                return problem.with_hint(OTHER_RELEASE_HINT);
            }
            return problem;
        }
        if response.status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE {
            return Problem::usage("the request's URL is too long")
                .with_hint("select a very long topic with a wildcard filter instead");
        }
        let code = Code::from_status(response.status, response.has_retry_after);
        Problem::new(
            code,
            format!("{} returned {}", self.target, response.status),
        )
        .with_hint("check that this is a node's admin address")
    }

    fn invalid_response(&self, reason: impl ToString) -> ClientError {
        ClientError::InvalidResponse {
            target: self.address(),
            reason: reason.to_string(),
        }
    }
}

impl Target {
    /// Classifies a failure to connect. A socket file that is missing, or that nothing listens on,
    /// means that the node is not running.
    fn connect_error(&self, source: io::Error) -> ClientError {
        match (self, source.kind()) {
            (Self::Unix(path), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                ClientError::NotRunning {
                    socket: path.clone(),
                }
            }
            (Self::Unix(path), ErrorKind::PermissionDenied) => ClientError::PermissionDenied {
                socket: path.clone(),
            },
            (Self::Tcp(_), ErrorKind::ConnectionRefused) => ClientError::ConnectionRefused {
                target: self.to_string(),
            },
            _ => ClientError::Unreachable {
                target: self.to_string(),
                source,
            },
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(formatter),
            Self::Tcp(url) => url.fmt(formatter),
        }
    }
}

fn bearer(key: &Secret) -> Result<HeaderValue, ClientError> {
    let value = HeaderValue::try_from(format!("Bearer {}", key.expose()));
    let mut value = value.map_err(|_| usage_error("the API key contains invalid characters"))?;
    value.set_sensitive(true);
    Ok(value)
}

fn usage_error(error: impl ToString) -> ClientError {
    ClientError::Problem(Problem::usage(error))
}

/// Escapes a client ID, topic or name, which may contain any character, for use in a URL.
fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

type Parameter<'a> = (&'a str, Option<&'a str>);

/// Appends the parameters that have a value to the query of `path`.
fn with_parameters(path: impl Into<String>, parameters: &[Parameter<'_>]) -> String {
    let mut path = path.into();
    for (name, value) in parameters {
        if let Some(value) = value {
            path.push(if path.contains('?') { '&' } else { '?' });
            path.push_str(&format!("{name}={}", escape(value)));
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn response_can_hold_the_largest_message_with_every_byte_escaped() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("admin.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let body = r"\u0000".repeat(5 << 20);
        let length = body.len();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(&mut stream).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(body.as_bytes()).await.unwrap();
        });
        let client = AdminClient::unix(socket);
        let path = "/api/v1/delayed";
        let exchange = client.exchange(Method::GET, path, JSON, Vec::new(), WRITE_TIMEOUT, None);
        assert_eq!(exchange.await.unwrap().body.len(), length);
    }

    fn hint_for(status: StatusCode, code: Code) -> String {
        let problem = Problem::new(code, "refused").with_hint("the node's hint");
        let response = RawResponse {
            status,
            has_retry_after: false,
            body: Bytes::from(serde_json::to_vec(&problem).unwrap()),
        };
        let client = AdminClient::unix("admin.sock");
        client.parse_problem(&response).hint.unwrap()
    }

    #[test]
    fn unknown_endpoint_points_to_the_release_of_the_node() {
        for status in [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED] {
            assert!(hint_for(status, Code::Usage).contains("release"));
        }
        let unknown_object = hint_for(StatusCode::NOT_FOUND, Code::NotFound);
        assert_eq!(unknown_object, "the node's hint");
    }
}
