//! A minimal HTTP/1.1 client for the etcd and Kubernetes APIs. Each request opens a new connection
//! and rereads the certificates, which may be rotated while the node runs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_conf::ServerUrl;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Generous: one page of a listing is about 100 kB.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers the TLS handshake, the request and the whole response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// An HTTP server, displayed as its URL.
pub(crate) struct Server {
    pub(crate) url: ServerUrl,
    /// PEM file with the only trusted CAs; the system's root certificates are not used.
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

/// Why a request produced no usable response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("cannot connect to {server}: {reason}")]
    Unreachable { server: String, reason: String },
    #[error("TLS handshake with {server} failed: {reason}")]
    Tls { server: String, reason: String },
    #[error("cannot read {}: {reason}", file.display())]
    File { file: PathBuf, reason: String },
    #[error("{server} did not respond within {} s", RESPONSE_TIMEOUT.as_secs())]
    Timeout { server: String },
    #[error("invalid response from {server}: {reason}")]
    InvalidResponse { server: String, reason: String },
}

impl Server {
    pub(crate) async fn request(
        &self,
        request: HttpRequest<'_>,
    ) -> Result<HttpResponse, HttpError> {
        let tls = self.url.is_tls.then(|| self.tls_config()).transpose()?;
        let address = (self.url.address.host(), self.url.address.port());
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let stream = stream
            .map_err(|_| String::from("timed out"))
            .and_then(|stream| stream.map_err(|error| error.to_string()))
            .map_err(|reason| self.connect_error(reason))?;
        let response = async {
            match tls {
                None => self.exchange(stream, request).await,
                Some(config) => {
                    let name = ServerName::try_from(self.url.address.host().to_owned());
                    let name = name.map_err(|error| self.tls_error(error))?;
                    let connector = TlsConnector::from(Arc::new(config));
                    let stream = connector.connect(name, stream).await;
                    let stream = stream.map_err(|error| self.tls_error(error))?;
                    self.exchange(stream, request).await
                }
            }
        };
        let timed_out = |_| HttpError::Timeout {
            server: self.to_string(),
        };
        timeout(RESPONSE_TIMEOUT, response)
            .await
            .map_err(timed_out)?
    }

    async fn exchange<S>(
        &self,
        stream: S,
        request: HttpRequest<'_>,
    ) -> Result<HttpResponse, HttpError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let mut builder = Request::builder()
            .method(request.method)
            .uri(request.path)
            .header(HOST, self.url.address.to_string())
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = request.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        let message = builder.body(Full::<Bytes>::from(request.body));
        let message = message.map_err(|error| self.invalid_response(error))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|error| self.invalid_response(error))?;
        let read_response = async {
            let response = sender.send_request(message).await;
            let (head, body) = response
                .map_err(|error| self.invalid_response(error))?
                .into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
            Ok(HttpResponse {
                status: head.status,
                body: body
                    .map_err(|error| self.invalid_response(error))?
                    .to_bytes(),
            })
        };
        // The connection future performs the I/O. Its result is ignored because the response future
        // reports failures more precisely.
        let drive_connection = async {
            let _ = connection.await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            response = read_response => response,
            () = drive_connection => Err(self.invalid_response("connection closed")),
        }
    }

    fn tls_config(&self) -> Result<ClientConfig, HttpError> {
        let mut roots = RootCertStore::empty();
        if let Some(ca) = &self.ca {
            for certificate in read_certificates(ca)? {
                roots
                    .add(certificate)
                    .map_err(|error| file_error(ca, error))?;
            }
        }
        let provider = quorate_outbound::provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| self.tls_error(error))?
            .with_root_certificates(roots);
        let Some((chain, key)) = &self.identity else {
            return Ok(config.with_no_client_auth());
        };
        let private_key =
            PrivateKeyDer::from_pem_file(key).map_err(|error| file_error(key, error))?;
        let config = config.with_client_auth_cert(read_certificates(chain)?, private_key);
        config.map_err(|error| file_error(chain, error))
    }

    fn connect_error(&self, reason: String) -> HttpError {
        let server = self.to_string();
        HttpError::Unreachable { server, reason }
    }

    fn tls_error(&self, reason: impl fmt::Display) -> HttpError {
        HttpError::Tls {
            server: self.to_string(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn invalid_response(&self, reason: impl fmt::Display) -> HttpError {
        HttpError::InvalidResponse {
            server: self.to_string(),
            reason: reason.to_string(),
        }
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, HttpError> {
    let certificates =
        CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match certificates {
        Ok(certificates) if certificates.is_empty() => {
            Err(file_error(file, "no certificate found"))
        }
        certificates => certificates.map_err(|error| file_error(file, error)),
    }
}

pub(crate) fn file_error(file: &Path, reason: impl fmt::Display) -> HttpError {
    HttpError::File {
        file: file.to_owned(),
        reason: reason.to_string(),
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.url)
    }
}
