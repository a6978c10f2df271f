//! A client for the JSON gateway of etcd's v3 API, with authentication and failover between
//! servers. The gateway encodes keys and values in base64, and 64-bit integers as strings.

use bytes::Bytes;
use data_encoding::BASE64;
use http::{Method, StatusCode};
use quorate_conf::{EtcdConfig, Secret};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::server::{HttpRequest, RequestError, Server};

pub(super) struct EtcdClient {
    pub(super) config: EtcdConfig,
    servers: Vec<Server>,
    session: Mutex<Session>,
}

#[derive(Debug, Default)]
struct Session {
    /// Index of the server to try first, normally the last one that responded.
    preferred_server: usize,
    /// Cached authentication token.
    token: Option<String>,
}

/// Why an etcd request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum EtcdError {
    /// No server could handle the request: each was down or had no quorum.
    #[error("no etcd server is available: {0}")]
    Unreachable(String),
    /// Like `Unreachable`, but at least one server failed with a TLS error.
    #[error("{0}")]
    Tls(String),
    /// Authentication or authorisation failed, or a local TLS file could not be loaded.
    #[error("etcd denied access: {0}")]
    Denied(String),
    /// Any other failure, including a response that cannot be parsed.
    #[error("etcd request failed: {0}")]
    Rejected(String),
}

/// The ID of an etcd lease.
pub(super) type LeaseId = String;

#[derive(Deserialize)]
struct EncodedKeyValue {
    #[serde(default)]
    value: String,
}

#[derive(Deserialize)]
struct RangeResponse {
    #[serde(default)]
    kvs: Vec<EncodedKeyValue>,
}

#[derive(Deserialize, Default)]
struct ErrorResponse {
    #[serde(default)]
    message: String,
    #[serde(default)]
    code: u32,
}

// gRPC status codes.
const UNAUTHENTICATED: u32 = 16;
const PERMISSION_DENIED: u32 = 7;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const UNAVAILABLE: u32 = 14;
const DEADLINE_EXCEEDED: u32 = 4;

impl EtcdClient {
    pub(super) fn new(config: EtcdConfig) -> Self {
        let servers = config.servers.iter().map(|url| Server {
            url: url.clone(),
            ca: config.ca.clone(),
            identity: config.cert.clone().zip(config.key.clone()),
        });
        let servers = servers.collect();
        Self {
            config,
            servers,
            session: Mutex::default(),
        }
    }

    /// Returns the values of all keys that start with `prefix`.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<String>, EtcdError> {
        // The range end is exclusive: the prefix with its last byte incremented.
        let mut end = prefix.as_bytes().to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        let request = json!({ "key": encode(prefix), "range_end": BASE64.encode(&end) });
        let range: RangeResponse = self.call("/v3/kv/range", &request).await?;
        Ok(range.into_values().collect())
    }

    /// Creates a lease that expires after `seconds` unless it is renewed.
    pub(super) async fn grant(&self, seconds: u64) -> Result<LeaseId, EtcdError> {
        #[derive(Deserialize)]
        struct GrantResponse {
            #[serde(rename = "ID")]
            id: String,
        }
        let request = json!({ "TTL": seconds.to_string() });
        let response: GrantResponse = self.call("/v3/lease/grant", &request).await?;
        Ok(response.id)
    }

    /// Renews the lease. Returns `false` if it has already expired.
    pub(super) async fn keep_alive(&self, lease: &LeaseId) -> Result<bool, EtcdError> {
        #[derive(Deserialize)]
        struct KeepAliveResponse {
            result: KeepAliveResult,
        }
        #[derive(Deserialize)]
        struct KeepAliveResult {
            #[serde(rename = "TTL", default)]
            ttl: String,
        }
        let request = json!({ "ID": lease });
        let response: KeepAliveResponse = self.call("/v3/lease/keepalive", &request).await?;
        Ok(!matches!(response.result.ttl.as_str(), "" | "0"))
    }

    /// Revokes the lease, which deletes the keys attached to it.
    pub(super) async fn revoke(&self, lease: &LeaseId) -> Result<(), EtcdError> {
        let request = json!({ "ID": lease });
        let _: Value = self.call("/v3/lease/revoke", &request).await?;
        Ok(())
    }

    pub(super) async fn put(
        &self,
        key: &str,
        value: &str,
        lease: &LeaseId,
    ) -> Result<(), EtcdError> {
        let request = json!({ "key": encode(key), "value": encode(value), "lease": lease });
        let _: Value = self.call("/v3/kv/put", &request).await?;
        Ok(())
    }

    /// Writes `value` only if `key` does not exist. Returns the value that the key holds
    /// afterwards.
    pub(super) async fn put_if_absent(&self, key: &str, value: &str) -> Result<String, EtcdError> {
        #[derive(Deserialize)]
        struct TxnResponse {
            #[serde(default)]
            succeeded: bool,
            #[serde(default)]
            responses: Vec<ResponseOp>,
        }
        #[derive(Deserialize)]
        struct ResponseOp {
            response_range: Option<RangeResponse>,
        }
        let request = json!({
            // A creation revision of 0 means that the key does not exist.
            "compare": [{
                "key": encode(key), "target": "CREATE", "result": "EQUAL", "create_revision": "0"
            }],
            "success": [{ "request_put": { "key": encode(key), "value": encode(value) } }],
            "failure": [{ "request_range": { "key": encode(key) } }],
        });
        let txn: TxnResponse = self.call("/v3/kv/txn", &request).await?;
        if txn.succeeded {
            return Ok(value.to_owned());
        }
        let responses = txn.responses.into_iter();
        let ranges = responses.filter_map(|response| response.response_range);
        let existing = ranges.flat_map(RangeResponse::into_values).next();
        let reason = "transaction neither created nor returned the key";
        existing.ok_or_else(|| EtcdError::Rejected(reason.to_owned()))
    }

    /// Sends a request and parses the response. If credentials are configured, authenticates first
    /// when there is no cached token, or retries once with a new token when etcd refuses the cached
    /// one.
    async fn call<T: DeserializeOwned>(&self, path: &str, request: &Value) -> Result<T, EtcdError> {
        let body = request.to_string().into_bytes();
        let mut session = self.session.lock().await;
        if let Some(token) = session.token.clone() {
            match self
                .send_with_failover(&mut session.preferred_server, path, Some(token), &body)
                .await
            {
                // Tokens expire after a few minutes; authenticate again.
                Err(EtcdError::Denied(_)) => session.token = None,
                response => return parse(&response?),
            }
        }
        if self.config.user.is_some() {
            session.token = Some(self.authenticate(&mut session.preferred_server).await?);
        }
        let token = session.token.clone();
        let response = self
            .send_with_failover(&mut session.preferred_server, path, token, &body)
            .await;
        parse(&response?)
    }

    async fn authenticate(&self, preferred_server: &mut usize) -> Result<String, EtcdError> {
        #[derive(Deserialize)]
        struct AuthResponse {
            token: String,
        }
        let name = self.config.user.as_deref();
        let password = self.config.password.as_ref().map(Secret::reveal);
        let request = json!({ "name": name, "password": password }).to_string();
        let response = self.send_with_failover(
            preferred_server,
            "/v3/auth/authenticate",
            None,
            request.as_bytes(),
        );
        let auth: AuthResponse = parse(&response.await?)?;
        Ok(auth.token)
    }

    /// Sends the request to each server in turn, starting at `preferred_server`, until one is
    /// available.
    async fn send_with_failover(
        &self,
        preferred_server: &mut usize,
        path: &str,
        token: Option<String>,
        body: &[u8],
    ) -> Result<Bytes, EtcdError> {
        let servers = &self.servers;
        let mut reasons = Vec::new();
        let mut has_tls_error = false;
        let start = *preferred_server;
        for attempt in 0..servers.len() {
            let index = (start + attempt) % servers.len();
            // Advance before awaiting: if the caller times out and drops this future, the next
            // request starts with another server.
            *preferred_server = index + 1;
            let request = HttpRequest {
                method: Method::POST,
                path,
                authorization: token.clone(),
                body: body.to_vec(),
            };
            let reason = match servers[index].request(request).await {
                Ok(response) if response.status == StatusCode::OK => {
                    *preferred_server = index;
                    return Ok(response.body);
                }
                Ok(response) => match classify_error(response.status, &response.body) {
                    EtcdError::Unreachable(reason) => format!("{}: {reason}", servers[index]),
                    error => return Err(error),
                },
                Err(error @ RequestError::File(_)) => {
                    return Err(EtcdError::Denied(error.to_string()));
                }
                Err(error) => {
                    has_tls_error |= matches!(error, RequestError::Tls(_));
                    error.to_string()
                }
            };
            reasons.push(reason);
        }
        let reasons = reasons.join("; ");
        Err(if has_tls_error {
            EtcdError::Tls(reasons)
        } else {
            EtcdError::Unreachable(reasons)
        })
    }
}

fn classify_error(status: StatusCode, body: &[u8]) -> EtcdError {
    // With authentication enabled, the gateway rejects client certificates that have a Common Name,
    // which etcd would treat as a user name. This error is plain text, not JSON.
    if body.starts_with(b"CommonName of client") {
        let reason =
            "client certificates with a Common Name are rejected when authentication is enabled";
        return EtcdError::Denied(String::from(reason));
    }
    let response: ErrorResponse = serde_json::from_slice(body).unwrap_or_default();
    let message = match response.message.as_str() {
        "" => format!("status {status}"),
        message => message.to_owned(),
    };
    match response.code {
        UNAUTHENTICATED | PERMISSION_DENIED => EtcdError::Denied(message),
        // etcd uses this code for wrong or missing credentials.
        INVALID_ARGUMENT if message.contains("auth") || message.contains("user name") => {
            EtcdError::Denied(message)
        }
        NOT_FOUND => EtcdError::Rejected(message),
        // The server has no quorum or is shutting down.
        UNAVAILABLE | DEADLINE_EXCEEDED => EtcdError::Unreachable(message),
        _ if status.is_server_error() => EtcdError::Unreachable(message),
        _ => EtcdError::Rejected(message),
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, EtcdError> {
    serde_json::from_slice(body)
        .map_err(|error| EtcdError::Rejected(format!("invalid response: {error}")))
}

fn encode(text: &str) -> String {
    BASE64.encode(text.as_bytes())
}

fn decode(text: &str) -> Option<String> {
    String::from_utf8(BASE64.decode(text.as_bytes()).ok()?).ok()
}

impl RangeResponse {
    /// Skips values that are not base64-encoded UTF-8; Quorate writes no such values.
    fn into_values(self) -> impl Iterator<Item = String> {
        self.kvs.into_iter().filter_map(|pair| decode(&pair.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_error_responses() {
        let common_name_error =
            "CommonName of client sending a request against gateway will be ignored";
        let json = |code: u32, message: &str| json!({"code": code, "message": message}).to_string();
        for (status, body, expected) in [
            (400, common_name_error.to_owned(), "Denied"),
            (401, json(16, "invalid auth token"), "Denied"),
            (400, json(3, "authentication failed"), "Denied"),
            (400, json(3, "key is not provided"), "Rejected"),
            (404, "404 page not found".to_owned(), "Rejected"),
            (503, json(14, "no leader"), "Unreachable"),
            (500, String::new(), "Unreachable"),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let error = format!("{:?}", classify_error(status, body.as_bytes()));
            assert!(error.starts_with(expected), "{body}: {error}");
        }
    }
}
