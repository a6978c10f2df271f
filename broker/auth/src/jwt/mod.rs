//! Verifies JSON Web Tokens (RFC 7519) that are signed in the compact form.

mod claims;
mod key_set;
mod keys;
mod signers;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use claims::{met_demands, principal_name};
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD};
use http::{Request, StatusCode, Uri};
use key_set::{Fingerprint, KeySet, Keys};
pub(crate) use keys::{Key, parse_key_set};
use parking_lot::Mutex;
use quorate_conf::{JwtConfig, TokenField, resolve_secret};
use quorate_model::access::{Grant, Method, Principal, Tenants};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_outbound::TlsOptions;
use serde_json::{Map, Value};
pub(crate) use signers::Signers;

use crate::acl;
use crate::demands::{Demand, Demands, MetDemands, NameRule};
use crate::error::{Refusal, SetupError};
use crate::login::{Login, Voucher, timestamp};
use crate::server::{ConfigKeys, Server};
use crate::template::Template;

/// How far the issuer's clock may be ahead. `exp` gets no leeway.
const LEEWAY_MS: u64 = 10_000;
pub(crate) const WRONG_SIGNATURE_REASON: &str = "wrong signature or algorithm";
const WRONG_SIGNATURE: TokenError = TokenError::Invalid(WRONG_SIGNATURE_REASON);
const NO_USABLE_KEY: &str = "the key set has no signing key of RSA (2048 to 8192 bits), P-256, \
    P-384 or Ed25519, so it admits no client";
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a key must be missing from the key set before its clients are disconnected, unless
/// `auth.jwt.jwks_refresh` is shorter.
const MISSING_KEY_GRACE: Duration = Duration::from_secs(60);
const CONFIG_KEYS: ConfigKeys = ConfigKeys {
    url: "auth.jwt.jwks_url",
    ca: "auth.jwt.ca",
    cert: "auth.jwt.cert",
    key: "auth.jwt.key",
};

pub(crate) type Object = Map<String, Value>;

pub(crate) struct Jwt {
    config: JwtConfig,
    claims: Vec<(String, Template)>,
    demands: Demands,
    configured_keys: Keys,
    /// The last key set that was fetched successfully.
    fetched_keys: Arc<Mutex<Arc<KeySet>>>,
    key_server: Option<(Server, Uri)>,
}

/// A snapshot of the fingerprints of a verifier's keys, and of what it demands of tokens. If two
/// snapshots differ, the verifier must be asked again whether it upholds each login.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JwtKeys {
    configured: Vec<Fingerprint>,
    has_key_server: bool,
    /// `None` until the first fetch.
    fetched: Option<BTreeSet<Fingerprint>>,
    demands: Demands,
    requires_exp: bool,
}

pub(crate) struct Verified {
    pub(crate) principal: Principal,
    pub(crate) voucher: Voucher,
    pub(crate) has_subject: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenError {
    /// A newer key set might verify the token.
    UnknownKey,
    /// The key that the token names has not signed it. The token is forged, or the issuer has
    /// replaced the key and kept its ID.
    KeyMismatch,
    Invalid(&'static str),
}

/// A token of which only the header has been decoded.
pub(crate) struct Token<'a> {
    header: Object,
    signed: &'a str,
    payload: &'a str,
    signature: &'a str,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        Some(Self {
            header: decode_object(header)?,
            signed,
            payload,
            signature,
        })
    }

    /// Returns the claims if one of `keys` has signed them. Keys or key URLs in the token's header
    /// are never used.
    pub(crate) fn verify<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Key>,
    ) -> Result<Object, TokenError> {
        self.find_signer(keys)?;
        self.claims()
    }

    /// They must not be trusted before the signer is known.
    fn claims(&self) -> Result<Object, TokenError> {
        decode_object(self.payload).ok_or(TokenError::Invalid("the payload is not a JSON object"))
    }

    /// The position in `keys` of the one that has signed the token.
    fn find_signer<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Key>,
    ) -> Result<usize, TokenError> {
        if self.header.contains_key("crit") {
            return Err(TokenError::Invalid("critical extensions are not supported"));
        }
        let algorithm = self.header.get("alg").and_then(Value::as_str);
        let algorithm = algorithm.unwrap_or_default();
        let key_id = self.header.get("kid").and_then(Value::as_str);
        let signature = BASE64URL_NOPAD.decode(self.signature.as_bytes());
        let signature = signature.map_err(|_| TokenError::Invalid("malformed signature"))?;
        let mut is_key_known = false;
        for (position, key) in keys.into_iter().enumerate() {
            match key.id.as_deref().zip(key_id) {
                Some((id, wanted)) if id != wanted => continue,
                Some(_) => is_key_known = true,
                None => {}
            }
            if key.verifies(algorithm, self.signed.as_bytes(), &signature) {
                return Ok(position);
            }
        }
        // The names of all public-key algorithms start with one of these letters.
        let needs_public_key = algorithm.starts_with(['R', 'P', 'E']);
        if !needs_public_key {
            Err(WRONG_SIGNATURE)
        } else if is_key_known {
            Err(TokenError::KeyMismatch)
        } else {
            Err(TokenError::UnknownKey)
        }
    }
}

impl Jwt {
    /// Returns `None` if no key is configured.
    pub(crate) fn new(config: &JwtConfig) -> Result<Option<Self>, SetupError> {
        if !config.is_enabled() {
            return Ok(None);
        }
        let mut configured_keys = Vec::new();
        for (name, secret) in config.secrets() {
            let secret = resolve_secret(secret).map_err(|error| SetupError::new(name, error))?;
            let key = secret_key(secret.reveal(), config.secret_base64);
            configured_keys.push(key.map_err(|reason| SetupError::new(name, reason))?);
        }
        for (name, file) in config.public_keys() {
            let invalid = |reason: String| SetupError::new(name, reason);
            configured_keys.extend(keys::read_pem(file).map_err(invalid)?);
        }
        let mut key_server = None;
        if let Some(url) = &config.jwks_url {
            let uri = url.parse::<Uri>();
            let uri = uri.map_err(|error| SetupError::new(CONFIG_KEYS.url, error))?;
            let identity = config.cert.as_deref().zip(config.key.as_deref());
            let tls = TlsOptions::from_files(config.ca.as_deref(), identity);
            key_server = Some((Server::new(&uri, &tls, FETCH_TIMEOUT, &CONFIG_KEYS)?, uri));
        }
        let mut claims = Vec::new();
        for (name, value) in &config.claims {
            claims.push((name.clone(), Template::parse("auth.jwt.claims", value)?));
        }
        Ok(Some(Self {
            config: config.clone(),
            claims,
            demands: Demands::of(config),
            configured_keys: Keys::new(configured_keys),
            fetched_keys: Arc::default(),
            key_server,
        }))
    }

    /// Keeps the key set of the verifier that this one replaces, since its server may be down.
    pub(crate) fn inherit_key_set(&mut self, previous: &Self) {
        if self.config.jwks_url == previous.config.jwks_url {
            self.fetched_keys = Arc::clone(&previous.fetched_keys);
        }
    }

    /// The verifier that would replace this one. `None` if `config` is the same, has no key, or fails
    /// to load. Reads its files.
    pub(crate) fn successor(&self, config: &JwtConfig) -> Option<Self> {
        if *config == self.config {
            return None;
        }
        let mut successor = Self::new(config).ok().flatten()?;
        successor.inherit_key_set(self);
        Some(successor)
    }

    fn has_key(&self, key: Fingerprint) -> bool {
        self.configured_keys.fingerprints.contains(&key) || self.fetched_keys.lock().upholds(key)
    }

    pub(crate) fn keys(&self) -> JwtKeys {
        JwtKeys {
            configured: self.configured_keys.fingerprints.clone(),
            has_key_server: self.key_server.is_some(),
            fetched: self.fetched_keys.lock().upheld(),
            demands: self.demands.clone(),
            requires_exp: self.config.require_exp,
        }
    }

    /// Whether `new` could refuse or rename a client that this verifier admits, by its claims.
    pub(crate) fn demands_less_than(&self, new: &JwtConfig, all_have_subject: bool) -> bool {
        let mut met = MetDemands::new(&self.demands);
        if all_have_subject && self.config.username_claim == "sub" {
            // No client depends on the name that a token without `sub` gets.
            met.add(Demand::Name(NameRule {
                claim: "sub",
                trusts_user_name: false,
            }));
        }
        let has_new_expiry = new.require_exp && !self.config.require_exp;
        has_new_expiry || !met.finish().include(&Demands::of(new))
    }

    /// Whether the key that has admitted a client is still in force, and its token would now be
    /// accepted with the same name and tenant.
    pub(crate) fn upholds(&self, grant: &Grant, voucher: &Voucher) -> bool {
        let (Voucher::Key(key, met) | Voucher::FetchedKey(key, met)) = voucher else {
            return false;
        };
        let lacks_expiry = self.config.require_exp && grant.expires.is_none();
        if lacks_expiry || !met.include(&self.demands) {
            return false;
        }
        let fetched = self.fetched_keys.lock();
        let awaits_key_set = matches!(voucher, Voucher::FetchedKey(..))
            && self.key_server.is_some()
            && !fetched.is_fetched();
        awaits_key_set || self.configured_keys.fingerprints.contains(key) || fetched.upholds(*key)
    }

    /// `None` if there is no key set to fetch.
    pub(crate) fn refresh_interval(&self) -> Option<Duration> {
        let interval = if self.fetched_keys.lock().has_missing_keys() {
            self.grace()
        } else {
            self.config.jwks_refresh.get()
        };
        self.key_server.as_ref().map(|_| interval)
    }

    fn grace(&self) -> Duration {
        self.config.jwks_refresh.get().min(MISSING_KEY_GRACE)
    }

    /// Fetches the key set from `auth.jwt.jwks_url`. If that fails, the previous keys stay in effect.
    /// A set without a usable key replaces them, and is an error too.
    pub(crate) async fn fetch_keys(&self) -> Result<(), String> {
        let Some((server, uri)) = &self.key_server else {
            return Ok(());
        };
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = uri.clone();
        let response = server.send(request).await?;
        // The next fetch is usually minutes away.
        server.client.close_idle();
        if response.status() != StatusCode::OK {
            return Err(format!("unexpected status {}", response.status()));
        }
        self.store_key_set(response.body())
    }

    pub(crate) fn store_key_set(&self, json: &[u8]) -> Result<(), String> {
        let keys = parse_key_set(json).ok_or("the response is not a key set")?;
        let mut fetched = self.fetched_keys.lock();
        *fetched = Arc::new(fetched.followed_by(keys, Instant::now(), self.grace()));
        if fetched.current().keys.is_empty() {
            return Err(NO_USABLE_KEY.to_owned());
        }
        Ok(())
    }

    /// Whether the login carries something in the form of a JWT.
    pub(crate) fn has_token(&self, login: &Login) -> bool {
        self.token(login).is_some()
    }

    /// The tenant that a token names, whether or not the token is valid.
    pub(crate) fn claimed_tenant(
        &self,
        user_name: Option<&str>,
        password: Option<&[u8]>,
        tenants: &Tenants,
    ) -> Option<TenantId> {
        let name = self.config.tenant_claim.as_ref()?;
        let claims = self.token_in(user_name, password)?.claims().ok()?;
        tenants.id_of(claims.get(name)?.as_str()?)
    }

    fn token<'a>(&self, login: &'a Login) -> Option<Token<'a>> {
        self.token_in(login.user_name.as_deref(), login.password.as_deref())
    }

    fn token_in<'a>(
        &self,
        user_name: Option<&'a str>,
        password: Option<&'a [u8]>,
    ) -> Option<Token<'a>> {
        let text = match self.config.from {
            TokenField::Password => str::from_utf8(password?).ok()?,
            TokenField::Username => user_name?,
        };
        Token::parse(text)
    }

    pub(crate) fn verify(&self, login: &Login, now: Timestamp) -> Result<Verified, TokenError> {
        let token = self.token(login).ok_or(TokenError::Invalid("not a JWT"))?;
        let key_set = Arc::clone(&self.fetched_keys.lock());
        let fetched = key_set.current();
        let configured = &self.configured_keys;
        let signer = match token.find_signer(configured.keys.iter().chain(&fetched.keys)) {
            Err(TokenError::UnknownKey) if self.key_server.is_none() => Err(WRONG_SIGNATURE),
            result => result,
        }?;
        let claims = token.claims()?;
        let principal = self.check_claims(&claims, login, now);
        let principal = principal.map_err(TokenError::Invalid)?;
        let met = met_demands(&self.demands, &claims, login, &principal.name);
        let voucher = match signer.checked_sub(configured.keys.len()) {
            None => Voucher::Key(configured.fingerprints[signer], met),
            Some(position) => Voucher::FetchedKey(fetched.fingerprints[position], met),
        };
        Ok(Verified {
            principal,
            voucher,
            has_subject: claims.contains_key("sub"),
        })
    }

    fn check_claims(
        &self,
        claims: &Object,
        login: &Login,
        now: Timestamp,
    ) -> Result<Principal, &'static str> {
        let expires = time_claim(claims, "exp")?;
        if expires.is_none() && self.config.require_exp {
            return Err("no exp claim, which auth.jwt.require_exp demands");
        }
        check_period(claims, now)?;
        if let Some(issuer) = &self.config.issuer
            && claims.get("iss").and_then(Value::as_str) != Some(issuer.as_str())
        {
            return Err("wrong issuer");
        }
        if let Some(audience) = &self.config.audience
            && !has_value(claims.get("aud"), audience.as_bytes())
        {
            return Err("wrong audience");
        }
        for (name, template) in &self.claims {
            // Reject empty placeholder values, or a client could match an empty claim by omitting
            // its user name.
            let non_empty = |value: &[u8]| (!value.is_empty()).then(|| value.to_vec());
            let expected = template.render_with(login, non_empty);
            if !expected.is_some_and(|expected| has_value(claims.get(name), &expected)) {
                return Err("a claim in auth.jwt.claims does not match");
            }
        }
        let name = principal_name(NameRule::of(&self.config), claims, login);
        let name = name.ok_or("the claim in auth.jwt.username_claim holds no valid user name")?;
        let grant = Grant {
            is_superuser: false,
            rules: acl::parse(claims.get("acl"))?,
            expires,
            issued: time_claim(claims, "iat")?,
        };
        Ok(Principal {
            name: name.moved_to(self.tenant(claims, login)?),
            method: Method::Jwt(Box::new(grant)),
        })
    }

    /// The claim is required even on a tenant's listener, or a token without it would be valid on
    /// the listeners of all tenants.
    fn tenant(&self, claims: &Object, login: &Login) -> Result<TenantId, &'static str> {
        let Some(name) = &self.config.tenant_claim else {
            return Ok(login.tenancy.tenant());
        };
        let claim = claims.get(name);
        let claim = claim.ok_or("the claim in auth.jwt.tenant_claim is missing")?;
        let tenant = login.tenancy.resolve(Some(claim));
        tenant.map_err(|refusal| match refusal {
            Refusal::TenantSuspended(_) => "its tenant is suspended",
            Refusal::TenantMismatch => "its tenant is not that of the listener or the certificate",
            _ => "the claim in auth.jwt.tenant_claim names no tenant",
        })
    }
}

fn time_claim(claims: &Object, name: &str) -> Result<Option<Timestamp>, &'static str> {
    match claims.get(name).map(Value::as_f64) {
        Some(None) => Err("exp, nbf or iat is not a number"),
        seconds => Ok(seconds.flatten().map(timestamp)),
    }
}

/// Checks those of `exp`, `nbf` and `iat` that are present.
pub(crate) fn check_period(claims: &Object, now: Timestamp) -> Result<(), &'static str> {
    if time_claim(claims, "exp")?.is_some_and(|expires| expires <= now) {
        return Err("expired");
    }
    let start = time_claim(claims, "nbf")?.max(time_claim(claims, "iat")?);
    if start > Some(now.plus_millis(LEEWAY_MS)) {
        return Err("not valid yet");
    }
    Ok(())
}

/// Accepts both base64 alphabets, with or without padding.
fn secret_key(text: &str, is_base64: bool) -> Result<Key, &'static str> {
    let mut bytes = text.as_bytes().to_vec();
    if is_base64 {
        let unpadded = text.trim_end_matches('=').as_bytes();
        let decoded = BASE64_NOPAD.decode(unpadded);
        let decoded = decoded.or_else(|_| BASE64URL_NOPAD.decode(unpadded));
        bytes = decoded.map_err(|_| "not valid base64, although secret_base64 is true")?;
    }
    let decoded = String::from_utf8_lossy(&bytes);
    let is_public = decoded.contains("PUBLIC KEY-----") || decoded.contains("CERTIFICATE-----");
    if bytes.is_empty() {
        Err("must not be empty")
    } else if is_public {
        Err("anyone could sign tokens with a public key as the secret; use auth.jwt.public_key")
    } else {
        Ok(Key::secret(bytes))
    }
}

fn decode_object(text: &str) -> Option<Object> {
    serde_json::from_slice(&BASE64URL_NOPAD.decode(text.as_bytes()).ok()?).ok()
}

/// Whether the claim is `expected`, or an array that contains it.
pub(crate) fn has_value(claim: Option<&Value>, expected: &[u8]) -> bool {
    match claim {
        Some(Value::String(text)) => text.as_bytes() == expected,
        Some(Value::Array(items)) => items.iter().any(|item| has_value(Some(item), expected)),
        Some(Value::Bool(flag)) => flag.to_string().as_bytes() == expected,
        Some(Value::Number(number)) => number.to_string().as_bytes() == expected,
        Some(Value::Null | Value::Object(_)) | None => false,
    }
}
