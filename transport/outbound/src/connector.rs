//! The route to one server: opens streams to it, and addresses requests for it.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::{HeaderMap, Request, StatusCode, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::error::{HttpError, flatten};
use crate::proxy::{InvalidProxy, Proxies, bare_host};
use crate::reach::Reach;
use crate::socket::Socket;
use crate::tls::{CertificateRequests, TlsOptions, explain_handshake_error};

/// For connecting through a proxy, including TLS. Shorter than a sink's connection test and its
/// default timeout, whose errors would not name the proxy.
const PROXY_TIMEOUT: Duration = Duration::from_secs(9);

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Connector {
    /// Has a scheme and an authority without credentials. Its path is not used.
    url: Uri,
    host: HeaderValue,
    route: Route,
    /// Set if and only if the scheme is `https`.
    tls: Option<Tls>,
}

struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
    certificate_requests: Arc<CertificateRequests>,
}

enum Route {
    Unix(PathBuf),
    Direct(Reach),
    /// For plain HTTP, which the proxy forwards. Most proxies open tunnels only to port 443.
    Forwarded(Box<Intercept>),
    /// A CONNECT tunnel, for TLS.
    Tunnel(Box<Intercept>),
    /// Every connection fails, but whatever does not need this server keeps working.
    Unusable(InvalidProxy),
}

impl Connector {
    pub(crate) fn new(
        url: &Uri,
        tls: &TlsOptions<'_>,
        proxies: &Proxies,
        reach: Reach,
    ) -> Result<Self, HttpError> {
        let authority = url.authority().ok_or(HttpError::InvalidUrl)?.as_str();
        if authority.contains('@') {
            return Err(HttpError::InvalidUrl);
        }
        let tls = match url.scheme_str() {
            Some("http") => None,
            Some("https") => {
                let name = ServerName::try_from(bare_host(url).to_owned());
                let name = name.map_err(|_| HttpError::InvalidUrl)?;
                let mut config = tls.client_config()?;
                let certificate_requests = CertificateRequests::observe(&mut config);
                Some(Tls {
                    connector: TlsConnector::from(Arc::new(config)),
                    name,
                    certificate_requests,
                })
            }
            _ => return Err(HttpError::InvalidUrl),
        };
        let proxy = match reach {
            Reach::Any => proxies.select(url),
            Reach::Only(_) => Ok(None),
        };
        let route = match proxy {
            Ok(None) => Route::Direct(reach),
            Ok(Some(proxy)) if tls.is_none() => Route::Forwarded(Box::new(proxy)),
            Ok(Some(proxy)) => Route::Tunnel(Box::new(proxy)),
            Err(error) => Route::Unusable(error),
        };
        Ok(Self {
            url: url.clone(),
            host: HeaderValue::from_str(authority).map_err(|_| HttpError::InvalidUrl)?,
            route,
            tls,
        })
    }

    pub(crate) fn unix(socket: &Path) -> Self {
        Self {
            url: Uri::from_static("http://localhost"),
            host: HeaderValue::from_static("localhost"),
            route: Route::Unix(socket.to_owned()),
            tls: None,
        }
    }

    pub(crate) fn is_proxied(&self) -> bool {
        matches!(self.route, Route::Forwarded(_) | Route::Tunnel(_))
    }

    pub(crate) const fn is_forwarded(&self) -> bool {
        matches!(self.route, Route::Forwarded(_))
    }

    pub(crate) fn was_asked_for_certificate(&self) -> bool {
        let tls = self.tls.as_ref();
        tls.is_some_and(|tls| tls.certificate_requests.is_seen())
    }

    /// See [`Socket`] for `awaits_response`.
    pub(crate) async fn open(
        &self,
        awaits_response: Arc<AtomicBool>,
    ) -> Result<Box<dyn Stream>, HttpError> {
        if !self.is_proxied() {
            return self.open_stream(awaits_response).await;
        }
        let result = timeout(PROXY_TIMEOUT, self.open_stream(awaits_response)).await;
        result.map_err(|elapsed| HttpError::Connect {
            server: self.to_string(),
            source: elapsed.into(),
        })?
    }

    async fn open_stream(
        &self,
        awaits_response: Arc<AtomicBool>,
    ) -> Result<Box<dyn Stream>, HttpError> {
        let stream =
            self.open_route(awaits_response)
                .await
                .map_err(|source| HttpError::Connect {
                    server: self.to_string(),
                    source,
                })?;
        let Some(tls) = &self.tls else {
            return Ok(stream);
        };
        match tls.connector.connect(tls.name.clone(), stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(HttpError::Handshake {
                server: self.to_string(),
                source: explain_handshake_error(error),
            }),
        }
    }

    async fn open_route(&self, awaits_response: Arc<AtomicBool>) -> io::Result<Box<dyn Stream>> {
        let stream = match &self.route {
            Route::Unix(socket) => return Ok(Box::new(UnixStream::connect(socket).await?)),
            Route::Direct(reach) => open_tcp(&self.url, reach).await?,
            Route::Forwarded(proxy) => open_tcp(proxy.uri(), &Reach::Any).await?,
            Route::Tunnel(proxy) => open_tunnel(proxy, &self.url).await?,
            Route::Unusable(error) => return Err(io::Error::other(*error)),
        };
        Ok(Box::new(Socket {
            stream,
            awaits_response,
        }))
    }

    /// Gives the URI the form that the route needs, and adds a `Host` header unless there is one.
    pub(crate) fn address(&self, request: &mut Request<Bytes>) -> Result<(), HttpError> {
        let path = request.uri().path_and_query();
        let mut target = path.ok_or(HttpError::InvalidUrl)?.to_string();
        let headers = request.headers_mut();
        headers.entry(HOST).or_insert_with(|| self.host.clone());
        if let Route::Forwarded(proxy) = &self.route {
            target.insert_str(0, &origin(&self.url));
            // A cached key set or verdict would outlive its revocation.
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            if let Some(credentials) = proxy.basic_auth() {
                headers.insert(PROXY_AUTHORIZATION, credentials.clone());
            }
        }
        *request.uri_mut() = Uri::try_from(target).map_err(|_| HttpError::InvalidUrl)?;
        Ok(())
    }

    /// Whether a response may be a forwarding proxy's own. It must not pass for the server's verdict
    /// on a message or a login. Proxies explain themselves in HTML, and APIs rarely do.
    pub(crate) fn is_proxy_error(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        if !self.is_forwarded() {
            return false;
        }
        let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_page = content_type.is_some_and(|value| value.starts_with(b"text/html"));
        match status.as_u16() {
            407 => true,
            401 | 403 | 502..=504 => is_page,
            _ => false,
        }
    }
}

impl fmt::Display for Connector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = origin(&self.url);
        match &self.route {
            Route::Unix(socket) => write!(formatter, "{}", socket.display()),
            Route::Direct(_) | Route::Unusable(_) => formatter.write_str(&server),
            Route::Forwarded(proxy) | Route::Tunnel(proxy) => {
                let proxy = origin(proxy.uri());
                write!(formatter, "{server} through the proxy {proxy}")
            }
        }
    }
}

/// `SCHEME://HOST[:PORT]`.
fn origin(url: &Uri) -> String {
    let scheme = url.scheme_str().unwrap_or_default();
    let authority = url.authority().map_or("", |authority| authority.as_str());
    format!("{scheme}://{authority}")
}

/// Has hyper use [`Reach::resolve`].
#[derive(Clone)]
struct ResolverService(Reach);

impl Service<Name> for ResolverService {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, host: Name) -> Self::Future {
        let reach = self.0.clone();
        // hyper replaces the port.
        Box::pin(async move { Ok(reach.resolve(host.as_str(), 0).await?.into_iter()) })
    }
}

fn tcp_connector(reach: Reach) -> HttpConnector<ResolverService> {
    let mut tcp = HttpConnector::new_with_resolver(ResolverService(reach));
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp
}

async fn open_tcp(url: &Uri, reach: &Reach) -> io::Result<TcpStream> {
    // hyper asks its resolver only for a host that is not an address already.
    let host = bare_host(url);
    if host.parse::<IpAddr>().is_ok() {
        reach.resolve(host, 0).await?;
    }
    let mut tcp = tcp_connector(reach.clone());
    let ready = poll_fn(|context| tcp.poll_ready(context)).await;
    ready.map_err(|error| flatten(&error))?;
    let stream = tcp.call(url.clone()).await;
    Ok(stream.map_err(|error| flatten(&error))?.into_inner())
}

async fn open_tunnel(proxy: &Intercept, url: &Uri) -> io::Result<TcpStream> {
    let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp_connector(Reach::Any));
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let ready = poll_fn(|context| tunnel.poll_ready(context)).await;
    ready.map_err(|error| flatten(&error))?;
    let stream = tunnel.call(url.clone()).await;
    Ok(stream.map_err(|error| flatten(&error))?.into_inner())
}
