//! Fetches access tokens with the client credentials grant (RFC 6749, section 4.4).

use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_outbound::{HttpClient, HttpError, Pem, Proxies, TlsOptions, Trust};
use serde_json::Value;
use tokio::time::timeout;

use crate::contract::Unavailable;
use crate::settings::{Input, InvalidSetting, OptionSpec, PASSWORD, Settings, USERNAME};

pub(super) const URL: OptionSpec = OptionSpec::new(
    "oauth_url",
    "Token endpoint for oauthbearer; the user name and password are the client ID and secret",
)
.secret_query();
pub(super) const SCOPE: OptionSpec =
    OptionSpec::new("oauth_scope", "Scope to request from the token endpoint");
pub(super) const CA: OptionSpec = OptionSpec::new(
    "oauth_ca",
    "CA certificates that verify the token endpoint, in PEM format, instead of the system's",
)
.input(Input::File);

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// For a response without `expires_in`.
const DEFAULT_LIFETIME_S: u64 = 60;
const MAX_LIFETIME_S: u64 = 24 * 3_600;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(super) struct TokenEndpoint {
    client: HttpClient,
    request: Request<Bytes>,
}

pub(super) struct Token {
    pub(super) value: String,
    pub(super) lifetime: Duration,
}

impl TokenEndpoint {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let required = [URL, USERNAME, PASSWORD].map(|option| settings.get(option));
        let [Some(url), Some(id), Some(secret)] = required else {
            return Err(InvalidSetting::new(
                "oauthbearer needs `oauth_url`, `username` and `password`",
            ));
        };
        let url: Uri = url.parse().map_err(|error| URL.invalid(error))?;
        if url
            .authority()
            .is_some_and(|host| host.as_str().contains('@'))
        {
            return Err(URL.invalid("give the credentials as `username` and `password`"));
        }
        let ca = settings.get(CA).map(Pem::Text);
        let is_unused = ca.is_some() && url.scheme_str() == Some("http");
        // Only validation refuses this, so that a stored connector keeps running.
        if is_unused && settings.context.is_connection_test {
            return Err(CA.invalid("it needs an `oauth_url` that starts with https://"));
        }
        let tls = TlsOptions {
            trust: ca.map_or(Trust::SystemRoots, Trust::Ca),
            identity: None,
        };
        let reach = settings.context.tenancy.reach();
        let client = match HttpClient::new(&url, &tls, &Proxies::from_env(), reach) {
            Ok(client) => client,
            Err(HttpError::InvalidTls(error)) => return Err(CA.invalid(error)),
            Err(error) => return Err(URL.invalid(error)),
        };
        let encode = |text| utf8_percent_encode(text, RESERVED);
        let credentials = format!("{}:{}", encode(id), encode(secret));
        let credentials = BASE64.encode(credentials.as_bytes());
        let mut form = String::from("grant_type=client_credentials");
        if let Some(scope) = settings.get(SCOPE) {
            form = format!("{form}&scope={}", encode(scope));
        }
        let request = Request::post(url)
            .header(AUTHORIZATION, format!("Basic {credentials}"))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json")
            .body(Bytes::from(form))
            .map_err(|error| URL.invalid(error))?;
        Ok(Self { client, request })
    }

    /// No error quotes the response, which may contain a token.
    pub(super) async fn fetch(&self) -> Result<Token, Unavailable> {
        let fetching = self.client.fetch(self.request.clone(), MAX_RESPONSE_BYTES);
        let response = timeout(TIMEOUT, fetching).await??;
        self.client.close_idle();
        let status = response.status();
        if !status.is_success() {
            return Err(Unavailable::new(format!(
                "the token endpoint answered {status}"
            )));
        }
        let token = Token::parse(response.body());
        token.ok_or_else(|| Unavailable::new("the token endpoint sent no `access_token`"))
    }
}

impl Token {
    fn parse(response: &[u8]) -> Option<Self> {
        let response: Value = serde_json::from_slice(response).ok()?;
        let seconds = match &response["expires_in"] {
            // Microsoft Entra's first API sends a string.
            Value::String(text) => text.parse().ok(),
            other => other.as_u64(),
        };
        let seconds = seconds.unwrap_or(DEFAULT_LIFETIME_S);
        Some(Self {
            value: response["access_token"].as_str()?.to_owned(),
            lifetime: Duration::from_secs(seconds.clamp(1, MAX_LIFETIME_S)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_lifetime_is_bounded_and_has_a_default() {
        for (expires_in, seconds) in [
            ("300", 300),
            ("\"300\"", 300),
            ("0", 1),
            ("null", DEFAULT_LIFETIME_S),
            ("18446744073709551615", MAX_LIFETIME_S),
        ] {
            let response = format!(r#"{{"access_token":"t","expires_in":{expires_in}}}"#);
            let token = Token::parse(response.as_bytes()).unwrap();
            assert_eq!(token.lifetime.as_secs(), seconds);
        }
        assert!(Token::parse(b"[]").is_none());
    }
}
