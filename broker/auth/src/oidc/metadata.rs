//! The provider's endpoints and keys, from its discovery document (OpenID Connect Discovery 1.0).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{Request, Response, StatusCode, Uri};
use quorate_outbound::TlsOptions;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::error::{OidcError, excerpt};
use crate::jwt::{Key, parse_key_set};
use crate::server::{ConfigKeys, Server};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The provider's `Cache-Control` is ignored: with `max-age=0`, anyone could cause any number of
/// requests.
const LIFETIME: Duration = Duration::from_mins(5);
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);

const CONFIG_KEYS: ConfigKeys = ConfigKeys {
    url: "admin.oidc.issuer",
    ca: "admin.oidc.ca",
    // There is no client certificate.
    cert: "admin.oidc",
    key: "admin.oidc",
};

pub(super) struct Metadata {
    pub(super) authorization_url: String,
    pub(super) token_endpoint: Endpoint,
    /// Whether the token endpoint takes the client's secret in the body, but not in a header.
    pub(super) needs_secret_in_body: bool,
    pub(super) keys: Vec<Key>,
}

#[derive(Deserialize)]
struct Document {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// Fetches the metadata on demand, once for all concurrent logins.
pub(super) struct MetadataCache {
    issuer: String,
    ca: Option<PathBuf>,
    /// Locked during a fetch.
    entry: Arc<Mutex<Option<Entry>>>,
}

struct Entry {
    result: Result<Arc<Metadata>, OidcError>,
    expires: Instant,
}

impl MetadataCache {
    pub(super) fn new(issuer: String, ca: Option<PathBuf>) -> Self {
        let entry = Arc::default();
        Self { issuer, ca, entry }
    }

    /// Never returns `outdated`, even if it has not expired.
    pub(super) async fn get(
        &self,
        outdated: Option<&Arc<Metadata>>,
    ) -> Result<Arc<Metadata>, OidcError> {
        let mut entry = Arc::clone(&self.entry).lock_owned().await;
        if let Some(Entry { result, expires }) = &*entry {
            let pair = result.as_ref().ok().zip(outdated);
            let is_outdated = pair.is_some_and(|(cached, outdated)| Arc::ptr_eq(cached, outdated));
            if !is_outdated && Instant::now() < *expires {
                return result.clone();
            }
        }
        let issuer = self.issuer.clone();
        let ca = self.ca.clone();
        // Detached, so that callers cannot restart the fetch by disconnecting. The timeouts of its
        // requests end the task.
        let task = tokio::spawn(async move {
            let result = fetch(&issuer, ca.as_deref()).await;
            let mut lifetime = LIFETIME;
            if let Err(error) = &result {
                tracing::warn!(%issuer, %error, "cannot use the OpenID Connect provider");
                lifetime = FAILURE_LIFETIME;
            }
            let result = result.map(Arc::new).map_err(OidcError::Unavailable);
            *entry = Some(Entry {
                result: result.clone(),
                expires: Instant::now() + lifetime,
            });
            result
        });
        task.await
            .map_err(|error| OidcError::Unavailable(error.to_string()))?
    }
}

async fn fetch(issuer: &str, ca: Option<&Path>) -> Result<Metadata, String> {
    let url = format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    );
    let json = Endpoint::new(&url, ca).await?.get().await?;
    let document = parse_document(&json, issuer)?;
    let key_set = Endpoint::new(&document.jwks_uri, ca).await?.get().await?;
    let keys = parse_key_set(&key_set).ok_or("jwks_uri does not return a key set")?;
    let methods = document
        .token_endpoint_auth_methods_supported
        .unwrap_or_default();
    let offers = |wanted: &str| methods.iter().any(|method| method == wanted);
    Ok(Metadata {
        token_endpoint: Endpoint::new(&document.token_endpoint, ca).await?,
        authorization_url: document.authorization_endpoint,
        needs_secret_in_body: offers("client_secret_post") && !offers("client_secret_basic"),
        keys,
    })
}

fn parse_document(json: &[u8], issuer: &str) -> Result<Document, String> {
    let document: Document = serde_json::from_slice(json).map_err(|error| {
        format!(
            "invalid discovery document: {}",
            excerpt(&error.to_string())
        )
    })?;
    if document.issuer != issuer {
        let found = excerpt(&document.issuer);
        return Err(format!(
            "the provider's issuer is {found:?}; admin.oidc.issuer must equal it"
        ));
    }
    let allows_http = issuer.starts_with("http://");
    for url in [
        &document.authorization_endpoint,
        &document.token_endpoint,
        &document.jwks_uri,
    ] {
        let is_allowed = url.starts_with("https://") || (allows_http && url.starts_with("http://"));
        if !is_allowed {
            return Err(format!(
                "the provider's endpoint {:?} is not an https URL",
                excerpt(url)
            ));
        }
    }
    Ok(document)
}

/// One URL of the provider. Each can be on another host.
pub(super) struct Endpoint {
    pub(super) uri: Uri,
    server: Server,
}

impl Endpoint {
    async fn new(url: &str, ca: Option<&Path>) -> Result<Self, String> {
        let uri = url.parse::<Uri>();
        let uri = uri.map_err(|error| format!("invalid URL {:?}: {error}", excerpt(url)))?;
        let ca = ca.map(Path::to_owned);
        // Reads the CA certificates.
        let task = spawn_blocking(move || {
            let tls = TlsOptions::from_files(ca.as_deref(), None);
            let server = Server::new(&uri, &tls, REQUEST_TIMEOUT, &CONFIG_KEYS);
            let server = server.map_err(|error| error.to_string())?;
            Ok(Self { uri, server })
        });
        task.await.map_err(|error| error.to_string())?
    }

    /// Accepts a response of any content type, because providers label key sets differently.
    async fn get(&self) -> Result<Bytes, String> {
        let request = Request::get(&self.uri).header(ACCEPT, "application/json, */*");
        let request = request
            .body(Bytes::new())
            .map_err(|error| error.to_string())?;
        let response = self.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("{} responded with {}", self.uri, response.status()));
        }
        Ok(response.into_body())
    }

    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let response = self.server.send(request).await;
        // The next login may be hours away.
        self.server.client.close_idle();
        response
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn document_must_name_the_issuer_and_keep_to_https() {
        let issuer = "https://id.example.com:8443/";
        let valid = json!({
            "issuer": issuer,
            "authorization_endpoint": "https://id.example.com/auth",
            "token_endpoint": "https://tokens.example.com/",
            "jwks_uri": "https://keys.example.com/",
        });
        assert!(parse_document(valid.to_string().as_bytes(), issuer).is_ok());
        for (field, value) in [
            ("issuer", "https://id.example.com/"),
            ("authorization_endpoint", "javascript:alert(1)"),
            ("token_endpoint", "http://tokens.example.com/"),
            ("jwks_uri", "http://keys.example.com/"),
        ] {
            let mut document = valid.clone();
            document[field] = json!(value);
            let result = parse_document(document.to_string().as_bytes(), issuer);
            assert!(result.is_err(), "{field}");
        }
    }
}
