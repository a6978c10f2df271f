//! An HTTP/1.1 client for one server, which keeps its connections alive.

use std::fmt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::connector::Connector;
use crate::error::{HttpError, flatten, is_tls_alert};
use crate::proxy::Proxies;
use crate::reach::Reach;
use crate::tls::TlsOptions;

/// A connection that was idle for longer is not reused, because a firewall may have forgotten it.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// A server that has not refused the client's certificate by then is taken to accept it.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ERROR_PAGE_BYTES: usize = 4_096;
const NGINX_CERTIFICATE_ERRORS: [&str; 2] = [
    "400 No required SSL certificate was sent",
    "400 The SSL certificate error",
];

pub type HttpFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, HttpError>> + Send + 'a>>;

/// A client for one server, displayed as that server and its proxy. It follows no redirects, and
/// leaves timeouts to its caller: dropping a request's future or its [`Body`] closes the
/// connection.
///
/// A request opens a connection only if none is idle, or to replace one. So a caller that makes at
/// most N requests at a time holds at most N connections. hyper-util's pool has no such bound: it
/// keeps connecting in the background.
pub struct HttpClient {
    pool: Arc<Pool>,
    connect_timeout: Option<Duration>,
}

struct Pool {
    connector: Connector,
    /// Each with the time at which it became idle, the latest last.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Shared with the socket, which the driver owns.
    awaits_response: Arc<AtomicBool>,
    driver: AbortOnDropHandle<hyper::Result<()>>,
}

/// The body of a response. Reading it to the end frees its connection for another request.
pub struct Body {
    incoming: Incoming,
    /// `None` after the end, or if the connection is not to be reused.
    connection: Option<Connection>,
    pool: Arc<Pool>,
}

impl HttpClient {
    /// Uses only the scheme, host and port of `url`, and reads `tls` only for `https`.
    pub fn new(
        url: &Uri,
        tls: &TlsOptions<'_>,
        proxies: &Proxies,
        reach: Reach,
    ) -> Result<Self, HttpError> {
        Connector::new(url, tls, proxies, reach).map(Self::with_connector)
    }

    pub fn unix(socket: &Path) -> Self {
        Self::with_connector(Connector::unix(socket))
    }

    fn with_connector(connector: Connector) -> Self {
        let idle = Mutex::default();
        let pool = Arc::new(Pool { connector, idle });
        Self {
            pool,
            connect_timeout: None,
        }
    }

    /// Tells a server that cannot be reached from one that does not respond to a request.
    #[must_use]
    pub const fn with_connect_timeout(mut self, limit: Duration) -> Self {
        self.connect_timeout = Some(limit);
        self
    }

    pub fn is_proxied(&self) -> bool {
        self.pool.connector.is_proxied()
    }

    /// Makes sure that a connection is open for the next request.
    pub fn connect(&self) -> HttpFuture<'_, ()> {
        Box::pin(async move {
            let connection = match self.pool.reuse().await {
                Some(connection) => connection,
                None => self.open().await?,
            };
            self.pool.release(connection);
            Ok(())
        })
    }

    /// Opens a connection. A forwarding proxy must also reach the server, and a server that asks for
    /// a client certificate must accept it. Only a request shows either, so these get `OPTIONS /`.
    pub fn test_route(&self) -> HttpFuture<'_, ()> {
        Box::pin(async move {
            let connector = &self.pool.connector;
            let mut request = Request::new(Bytes::new());
            *request.method_mut() = Method::OPTIONS;
            connector.address(&mut request)?;
            let mut connection = self.open().await?;
            if connector.was_asked_for_certificate() {
                let refusal = self.certificate_refusal(connection, request);
                return match timeout(CERTIFICATE_TIMEOUT, refusal).await {
                    Ok(Some(error)) => Err(error),
                    Ok(None) | Err(_) => Ok(()),
                };
            }
            if !connector.is_forwarded() {
                return Ok(());
            }
            let response = connection.sender.send_request(request.map(Full::new)).await;
            let response = response.map_err(|error| self.pool.exchange_error(&error))?;
            let status = response.status();
            // The server itself may refuse this request, which has no credentials, with such a page.
            let is_refusal = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
            if !is_refusal && connector.is_proxy_error(status, response.headers()) {
                return Err(self.proxy_error(status));
            }
            Ok(())
        })
    }

    /// Whether `response` looks like the refusal of a certificate that the server has asked for.
    pub fn may_have_refused_certificate(&self, response: &Response<impl AsRef<[u8]>>) -> bool {
        self.pool.connector.was_asked_for_certificate()
            && certificate_error(response.status(), response.body().as_ref()).is_some()
    }

    /// Ignores other failures, because the server need not support `request`.
    async fn certificate_refusal(
        &self,
        mut connection: Connection,
        request: Request<Bytes>,
    ) -> Option<HttpError> {
        let result = connection.sender.send_request(request.map(Full::new)).await;
        let response = match result {
            Ok(response) => response,
            Err(error) if is_tls_alert(&error) => return Some(self.pool.exchange_error(&error)),
            Err(_) => {
                // An alert that precedes the request is reported only to the driver.
                let error = connection.driver.await.ok()?.err()?;
                return is_tls_alert(&error).then(|| self.pool.exchange_error(&error));
            }
        };
        let status = response.status();
        let body = Body {
            incoming: response.into_body(),
            connection: None,
            pool: Arc::clone(&self.pool),
        };
        let page = body.read_all(MAX_ERROR_PAGE_BYTES).await.ok()?;
        let title = certificate_error(status, &page)?;
        Some(HttpError::Blocked {
            server: self.to_string(),
            reason: format!("the client certificate is missing or refused: HTTP {title}"),
        })
    }

    fn proxy_error(&self, status: StatusCode) -> HttpError {
        HttpError::Blocked {
            server: self.to_string(),
            reason: format!("the proxy responded with {status}"),
        }
    }

    pub fn close_idle(&self) {
        self.pool.idle.lock().clear();
    }

    /// Closes the idle connections that are too old to reuse, and the oldest beyond `max_count`.
    /// Returns how many remain.
    pub fn trim_idle(&self, max_count: usize) -> usize {
        self.pool.trim_idle(max_count)
    }

    /// Uses only the path and query of the request's URI.
    ///
    /// A server may close an idle connection just as it is reused, so a request that fails on one
    /// is repeated once on a new connection. Use a new client for a request that must not be.
    pub fn send(&self, mut request: Request<Bytes>) -> HttpFuture<'_, Response<Body>> {
        Box::pin(async move {
            self.pool.connector.address(&mut request)?;
            if let Some(connection) = self.pool.reuse().await
                && let Ok(response) = self.exchange(connection, request.clone()).await
            {
                return Ok(response);
            }
            let connection = self.open().await?;
            self.exchange(connection, request).await
        })
    }

    /// Like [`Self::send`], but also reads a body of at most `max_bytes`.
    pub fn fetch(
        &self,
        request: Request<Bytes>,
        max_bytes: usize,
    ) -> HttpFuture<'_, Response<Bytes>> {
        Box::pin(async move {
            let (head, body) = self.send(request).await?.into_parts();
            let body = body.read_all(max_bytes).await?;
            Ok(Response::from_parts(head, body))
        })
    }

    async fn open(&self) -> Result<Connection, HttpError> {
        let Some(limit) = self.connect_timeout else {
            return self.pool.open().await;
        };
        let result = timeout(limit, self.pool.open()).await;
        result.map_err(|elapsed| HttpError::Connect {
            server: self.to_string(),
            source: elapsed.into(),
        })?
    }

    async fn exchange(
        &self,
        mut connection: Connection,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, HttpError> {
        connection.awaits_response.store(true, Ordering::Relaxed);
        let response = connection.sender.send_request(request.map(Full::new)).await;
        let response = response.map_err(|error| self.pool.exchange_error(&error))?;
        connection.awaits_response.store(false, Ordering::Relaxed);
        let connector = &self.pool.connector;
        if connector.is_proxy_error(response.status(), response.headers()) {
            return Err(self.proxy_error(response.status()));
        }
        Ok(response.map(|incoming| Body {
            incoming,
            connection: Some(connection),
            pool: Arc::clone(&self.pool),
        }))
    }
}

/// The title of the page with which nginx refuses a client's certificate, instead of a TLS alert.
fn certificate_error(status: StatusCode, body: &[u8]) -> Option<&'static str> {
    if status != StatusCode::BAD_REQUEST {
        return None;
    }
    let page = str::from_utf8(body).ok()?;
    let mut titles = NGINX_CERTIFICATE_ERRORS.into_iter();
    titles.find(|title| page.contains(*title))
}

impl fmt::Display for HttpClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.pool.connector)
    }
}

impl Pool {
    async fn open(&self) -> Result<Connection, HttpError> {
        let awaits_response = Arc::new(AtomicBool::new(false));
        let stream = self.connector.open(Arc::clone(&awaits_response)).await?;
        let parts = handshake(TokioIo::new(stream)).await;
        let (sender, driver) = parts.map_err(|error| self.exchange_error(&error))?;
        Ok(Connection {
            sender,
            awaits_response,
            driver: AbortOnDropHandle::new(tokio::spawn(driver)),
        })
    }

    /// Closes the idle connections that it finds unusable.
    async fn reuse(&self) -> Option<Connection> {
        loop {
            let mut connection = self.pop_idle()?;
            if connection.sender.ready().await.is_ok() {
                return Some(connection);
            }
        }
    }

    fn pop_idle(&self) -> Option<Connection> {
        self.trim_idle(usize::MAX);
        self.idle.lock().pop().map(|(connection, _)| connection)
    }

    fn trim_idle(&self, max_count: usize) -> usize {
        let mut idle = self.idle.lock();
        let expired = idle.partition_point(|(_, since)| since.elapsed() > MAX_IDLE);
        let excess = idle.len().saturating_sub(max_count);
        idle.drain(..expired.max(excess));
        idle.len()
    }

    fn release(&self, connection: Connection) {
        self.idle.lock().push((connection, Instant::now()));
    }

    fn exchange_error(&self, error: &hyper::Error) -> HttpError {
        let server = self.connector.to_string();
        let mut reason = flatten(error).to_string();
        if error.is_parse() {
            reason.push_str("; the server must respond in HTTP/1.1, as HTTP/2 is not supported");
        }
        if is_tls_alert(error) {
            return HttpError::Blocked { server, reason };
        }
        HttpError::Exchange { server, reason }
    }
}

impl Body {
    /// The next part of the body, or `None` at its end.
    pub fn chunk(&mut self) -> HttpFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            while let Some(frame) = self.incoming.frame().await {
                let frame = frame.map_err(|error| self.pool.exchange_error(&error))?;
                if let Ok(data) = frame.into_data() {
                    return Ok(Some(data));
                }
            }
            if let Some(connection) = self.connection.take() {
                self.pool.release(connection);
            }
            Ok(None)
        })
    }

    /// Fails if the rest of the body is longer than `max_bytes`.
    pub fn read_all(mut self, max_bytes: usize) -> HttpFuture<'static, Bytes> {
        Box::pin(async move {
            let mut bytes: Vec<u8> = Vec::new();
            while let Some(chunk) = self.chunk().await? {
                if bytes.len() + chunk.len() > max_bytes {
                    return Err(HttpError::Exchange {
                        server: self.pool.connector.to_string(),
                        reason: format!("the response is longer than {max_bytes} bytes"),
                    });
                }
                bytes.extend_from_slice(&chunk);
            }
            Ok(Bytes::from(bytes))
        })
    }
}
