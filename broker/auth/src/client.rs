//! An HTTP/1.1 client that keeps its connections alive. It follows no redirects.

use std::error::Error;
use std::iter;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::error::SetupError;

const MAX_RESPONSE_BYTES: usize = 256 * 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct HttpClient {
    pool: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    timeout: Duration,
}

impl HttpClient {
    /// Creates a client for the server of `url`. `ca` is a PEM file that replaces the system's root
    /// certificates, and `ca_key` is its configuration key, for error messages.
    pub(crate) fn new(
        url: &str,
        (ca_key, ca): (&'static str, Option<&Path>),
        timeout: Duration,
        max_idle: usize,
    ) -> Result<Self, SetupError> {
        let roots = if url.starts_with("https:") {
            load_roots(ca).map_err(|reason| SetupError::new(ca_key, reason))?
        } else {
            RootCertStore::empty()
        };
        let provider = quorate_outbound::provider();
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| SetupError::new(ca_key, error))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // The pool may keep connecting in the background after the request has finished, where the
        // timeout in `send` no longer applies.
        tcp.set_connect_timeout(Some(timeout));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(max_idle)
            .build(connector);
        Ok(Self { pool, timeout })
    }

    /// The error contains no part of the request.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let exchange = Box::pin(self.exchange(request.map(Full::new)));
        let result = tokio::time::timeout(self.timeout, exchange).await;
        result.unwrap_or_else(|_| Err(format!("no response within {:?}", self.timeout)))
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
        let mut result = self.pool.request(request.clone()).await;
        // The server may have closed an idle connection just as it was reused.
        if result.as_ref().is_err_and(|error| !error.is_connect()) {
            result = self.pool.request(request).await;
        }
        let (head, body) = result.map_err(|error| describe(&error))?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| format!("cannot read the response: {error}"))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

fn load_roots(ca: Option<&Path>) -> Result<RootCertStore, String> {
    let certificates = match ca {
        Some(file) => CertificateDer::pem_file_iter(file)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(|error| format!("cannot read {}: {error}", file.display()))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    match ca {
        _ if !roots.is_empty() => Ok(roots),
        Some(file) => Err(format!("{} contains no CA certificate", file.display())),
        None => Err("the system has no root certificates; set this key to a PEM file".to_owned()),
    }
}

/// hyper's own message names only the phase that failed, so the causes are appended.
fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
