//! The two steps of a login: sending the browser to the provider, and redeeming the code with which
//! it returns.

use bytes::Bytes;
use data_encoding::BASE64;
use form_urlencoded::{Serializer, byte_serialize};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Response, StatusCode};
use quorate_conf::{ClientAuth, OidcConfig, Secret, resolve_secret};
use quorate_model::ids::Timestamp;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::claims::{self, Expected, Verified};
use super::error::{OidcError, excerpt};
use super::metadata::{Metadata, MetadataCache, REQUEST_TIMEOUT};
use super::ticket::Ticket;
use crate::jwt::{Token, TokenError, WRONG_SIGNATURE_REASON};

/// Further exchanges wait for up to `REQUEST_TIMEOUT`.
const MAX_CONCURRENT_EXCHANGES: usize = 8;
/// Entra ID's codes are the longest known, with about 2,000 bytes.
const MAX_CODE_BYTES: usize = 8 * 1024;

/// An OpenID Connect provider. It is contacted only during logins.
pub struct Provider {
    config: OidcConfig,
    issuer: String,
    client_id: String,
    console_url: String,
    metadata: MetadataCache,
    exchanges: Semaphore,
}

impl Provider {
    /// Returns `None` if `config` names no provider.
    pub fn new(config: &OidcConfig) -> Option<Self> {
        let issuer = config.issuer.clone()?;
        Some(Self {
            config: config.clone(),
            client_id: config.client_id.clone()?,
            console_url: config.console_url.clone()?,
            metadata: MetadataCache::new(issuer.clone(), config.ca.clone()),
            issuer,
            exchanges: Semaphore::new(MAX_CONCURRENT_EXCHANGES),
        })
    }

    pub const fn config(&self) -> &OidcConfig {
        &self.config
    }

    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    pub fn console_url(&self) -> &str {
        &self.console_url
    }

    /// The provider's page at which the holder of `ticket` logs in.
    pub async fn authorization_url(&self, ticket: &Ticket) -> Result<String, OidcError> {
        let metadata = self.metadata.get(None).await?;
        let mut scopes = vec!["openid"];
        let configured = self.config.scopes.iter().map(String::as_str);
        scopes.extend(configured.filter(|scope| *scope != "openid"));
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.client_id)
            .append_pair("redirect_uri", &self.console_url)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &ticket.state())
            .append_pair("nonce", &ticket.nonce())
            .append_pair("code_challenge", &ticket.challenge())
            .append_pair("code_challenge_method", "S256")
            .finish();
        let url = &metadata.authorization_url;
        let separator = if url.contains('?') { '&' } else { '?' };
        Ok(format!("{url}{separator}{query}"))
    }

    /// Exchanges `code` for an ID token, and checks it. Each call can make a request to the
    /// provider, so the caller must limit their rate.
    pub async fn redeem(
        &self,
        ticket: &Ticket,
        code: &str,
        now: Timestamp,
    ) -> Result<Verified, OidcError> {
        if code.len() > MAX_CODE_BYTES {
            return Err(OidcError::CodeRefused);
        }
        let metadata = self.metadata.get(None).await?;
        let response = self.exchange(&metadata, ticket, code).await;
        let text = id_token(&response.map_err(OidcError::Unavailable)?)?;
        let token = Token::parse(&text).ok_or(OidcError::InvalidToken("not a signed JWT"))?;
        let mut claims = token.verify(&metadata.keys);
        if matches!(
            claims,
            Err(TokenError::UnknownKey | TokenError::KeyMismatch)
        ) {
            // The token comes from the provider itself, so no stranger can cause this fetch.
            let metadata = self.metadata.get(Some(&metadata)).await?;
            claims = token.verify(&metadata.keys);
        }
        let claims = claims.map_err(|error| match error {
            TokenError::UnknownKey => OidcError::InvalidToken("signed with an unknown key"),
            TokenError::KeyMismatch => OidcError::InvalidToken(WRONG_SIGNATURE_REASON),
            TokenError::Invalid(reason) => OidcError::InvalidToken(reason),
        })?;
        let expected = Expected {
            issuer: &self.issuer,
            client_id: &self.client_id,
            nonce: &ticket.nonce(),
            now,
        };
        claims::check(&claims, &expected).map_err(OidcError::InvalidToken)?;
        claims::authorize(&claims, &self.config)
    }

    async fn exchange(
        &self,
        metadata: &Metadata,
        ticket: &Ticket,
        code: &str,
    ) -> Result<Response<Bytes>, String> {
        let permit = timeout(REQUEST_TIMEOUT, self.exchanges.acquire()).await;
        let _permit = permit.map_err(|_| "too many logins are waiting for the provider")?;
        let secret = self.read_secret().await?;
        let request = self.token_request(metadata, ticket, code, secret.as_ref());
        let request = request.map_err(|error| error.to_string())?;
        metadata.token_endpoint.send(request).await
    }

    async fn read_secret(&self) -> Result<Option<Secret>, String> {
        let Some(secret) = self.config.client_secret.clone() else {
            return Ok(None);
        };
        let result = spawn_blocking(move || resolve_secret(&secret)).await;
        let result = result.map_err(|error| error.to_string())?;
        result
            .map(Some)
            .map_err(|problem| format!("admin.oidc.client_secret: {problem}"))
    }

    fn token_request(
        &self,
        metadata: &Metadata,
        ticket: &Ticket,
        code: &str,
        secret: Option<&Secret>,
    ) -> http::Result<Request<Bytes>> {
        let mut request = Request::post(&metadata.token_endpoint.uri)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json");
        let mut form = Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", &self.console_url)
            .append_pair("code_verifier", &ticket.verifier());
        let is_in_body = match self.config.client_auth {
            ClientAuth::Auto => metadata.needs_secret_in_body,
            ClientAuth::Basic => false,
            ClientAuth::Post => true,
        };
        match secret.map(Secret::reveal) {
            Some(secret) if is_in_body => {
                form.append_pair("client_id", &self.client_id);
                form.append_pair("client_secret", secret);
            }
            Some(secret) => {
                // RFC 6749, section 2.3.1, has both parts form-encoded. Some providers refuse a
                // request that also has the ID in its body.
                let encode = |text: &str| String::from_iter(byte_serialize(text.as_bytes()));
                let pair = format!("{}:{}", encode(&self.client_id), encode(secret));
                let credentials = BASE64.encode(pair.as_bytes());
                request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
            }
            None => {
                form.append_pair("client_id", &self.client_id);
            }
        }
        request.body(Bytes::from(form.finish()))
    }
}

fn id_token(response: &Response<Bytes>) -> Result<String, OidcError> {
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let text = |name: &str| body.get(name).and_then(Value::as_str);
    let status = response.status();
    if status == StatusCode::OK {
        let token = text("id_token").ok_or(OidcError::InvalidToken("the provider sent none"))?;
        return Ok(token.to_owned());
    }
    let error = excerpt(text("error").unwrap_or_default());
    if error == "invalid_grant" {
        return Err(OidcError::CodeRefused);
    }
    let description = excerpt(text("error_description").unwrap_or_default());
    Err(OidcError::Unavailable(format!(
        "the token endpoint responded with {status}: {error:?}, {description:?}"
    )))
}
