//! A server that authentication depends on: the HTTP backend, the one with the key set, or an
//! OpenID Connect provider.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use quorate_outbound::{HttpClient, HttpError, Proxies, Reach, TlsOptions, TlsPart};

use crate::error::SetupError;

const MAX_RESPONSE_BYTES: usize = 256 * 1024;

pub(crate) struct Server {
    pub(crate) client: HttpClient,
    timeout: Duration,
}

/// The configuration keys that describe a server, for error messages.
pub(crate) struct ConfigKeys {
    pub(crate) url: &'static str,
    pub(crate) ca: &'static str,
    pub(crate) cert: &'static str,
    pub(crate) key: &'static str,
}

impl Server {
    pub(crate) fn new(
        url: &Uri,
        tls: &TlsOptions<'_>,
        timeout: Duration,
        keys: &ConfigKeys,
    ) -> Result<Self, SetupError> {
        let proxies = Proxies::from_env();
        proxies
            .check(url)
            .map_err(|error| SetupError::new(keys.url, error))?;
        let client = HttpClient::new(url, tls, &proxies, Reach::Any);
        let client = client.map_err(|error| SetupError::new(keys.at_fault(&error), error))?;
        if client.is_proxied() {
            tracing::info!(key = keys.url, server = %client, "using a forward proxy");
        }
        Ok(Self { client, timeout })
    }

    /// The error contains no part of the request.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let Self { client, timeout } = self;
        match tokio::time::timeout(*timeout, client.fetch(request, MAX_RESPONSE_BYTES)).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("{client} did not respond within {timeout:?}")),
        }
    }
}

impl ConfigKeys {
    fn at_fault(&self, error: &HttpError) -> &'static str {
        let HttpError::InvalidTls(error) = error else {
            return self.url;
        };
        match error.part {
            TlsPart::Ca => self.ca,
            TlsPart::Cert => self.cert,
            TlsPart::Key => self.key,
        }
    }
}
