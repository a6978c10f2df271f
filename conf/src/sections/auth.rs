//! The `[auth]`, `[auth.jwt]`, `[auth.http]` and `[auth.postgres]` sections.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_model::access::ClientIdPattern;
use toml::{Table, Value};

use super::declare::section;
use crate::diagnostics::{ConfigError, Problem};
use crate::value::host_port::HostPort;
use crate::value::human_duration::HumanDuration;
use crate::value::secret::{REDACTED, Secret};
use crate::value::server_url::ServerUrl;
use crate::value::syntax::{
    Syntax, ValueType, boolean, boolean_or_auto, duration, integer, items_of, keywords, list,
    one_of, parsed, path, secret, string, text_of, to_problem,
};

section! {
    /// Authentication and authorisation of MQTT clients. Users and ACL rules are stored in the
    /// cluster; manage them with `quorate user` and `quorate acl`.
    #[derive(PartialEq, Eq)]
    pub struct AuthConfig {
        /// Whether clients may connect without credentials: true, false or "auto". With "auto",
        /// they may until the cluster's first user is added, and not at all if auth.file, auth.jwt,
        /// auth.http or auth.postgres is configured, or on a listener that verifies client
        /// certificates or names its authenticators. A tenant's listener follows that tenant's
        /// users, and takes true as "auto".
        #[key(boolean_or_auto(), default = "auto", live = true)]
        pub allow_anonymous: Option<bool>,

        /// TOML file that declares users and ACL rules. The node opens its listeners only once the
        /// cluster has applied such a file. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/access.toml")]
        pub file: Option<PathBuf>,

        /// Time allowed from CONNECT to CONNACK for a client whose credentials must be checked,
        /// including its wait behind other logins.
        #[key(duration(), default = "60s", live = true)]
        pub timeout: HumanDuration,

        /// What happens to a client whose PUBLISH is not authorised. With "ignore", the message is
        /// dropped and the client stays connected; an MQTT 5 client gets the reason code 0x87 at
        /// QoS 1 and 2, whereas MQTT 3 cannot report the error. With "disconnect", the client is
        /// disconnected without an acknowledgement.
        #[key(one_of(DenyAction::ALL, DenyAction::as_str), default = "ignore", live = true)]
        pub deny_action: DenyAction,

        /// Binds client IDs to names, so that no client can occupy another's ID, or "off". The
        /// pattern has one placeholder, `${username}` or `${cert_common_name}`, and at most one
        /// `*`. That matches any text without its separator, which is `:` in `${username}:*`. A
        /// client with another ID is refused, unless it is a superuser or the server assigned it.
        #[key(
            parsed::<ClientIdPattern>().or_off(),
            default = "off",
            example = "${username}:*",
            live = true
        )]
        pub client_id_pattern: Option<ClientIdPattern>,
    }
}

section! {
    /// Authentication by JSON Web Token (JWT). Setting secret, public_key or jwks_url enables it.
    /// A client is disconnected when its token expires.
    #[derive(PartialEq, Eq)]
    pub struct JwtConfig {
        /// Shared secret that verifies HS256, HS384 and HS512 tokens, or file:///path to read it
        /// from a file. Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/jwt.secret", sealed = true)]
        pub secret: Option<Secret>,

        /// Further secrets that verify tokens, such as the previous one during a rotation. Each may
        /// be file:///path. A string is one secret, even if it has commas. Empty by default.
        #[key(
            Syntax::new(ValueType::StringList, secret_list),
            example = ["file:///etc/quorate/jwt-old.secret"],
            sealed = true
        )]
        pub extra_secrets: Vec<Secret>,

        /// Whether the secrets are written in base64.
        #[key(boolean(), default = false)]
        pub secret_base64: bool,

        /// PEM file with the public keys or certificates that verify tokens: RSA, P-256, P-384 or
        /// Ed25519. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/jwt.pem")]
        pub public_key: Option<PathBuf>,

        /// Further files like public_key, such as the previous one during a rotation. Empty by
        /// default.
        #[key(list("file", path()), example = ["/etc/quorate/jwt-old.pem"])]
        pub extra_public_keys: Vec<PathBuf>,

        /// URL of a JSON Web Key Set (JWKS) with the keys that verify tokens. Unset by default.
        #[key(url().optional(), example = "https://id.example.com/jwks", sealed = true)]
        pub jwks_url: Option<String>,

        /// Interval at which the key set is fetched. A token with an unknown key ID also causes a
        /// fetch.
        #[key(duration(), default = "5m")]
        pub jwks_refresh: HumanDuration,

        /// PEM file with the CA certificates that verify the server of jwks_url. By default, the
        /// system's root certificates are used.
        #[key(path().optional(), example = "/etc/quorate/id-ca.pem")]
        pub ca: Option<PathBuf>,

        /// PEM file with the client certificate to present to the server of jwks_url. Requires
        /// auth.jwt.key. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/id-client.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of auth.jwt.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/id-client.key")]
        pub key: Option<PathBuf>,

        /// Required value of the iss claim. By default, it is not checked.
        #[key(string(non_empty).optional(), example = "https://id.example.com")]
        pub issuer: Option<String>,

        /// Value that the aud claim must be or contain. By default, it is not checked.
        #[key(string(non_empty).optional(), example = "quorate")]
        pub audience: Option<String>,

        /// Whether tokens must have an exp claim. If false, a token without one is valid for as
        /// long as its key is.
        #[key(boolean(), default = true)]
        pub require_exp: bool,

        /// The claim that holds the client's user name, which ACL rules match. A token without it
        /// is refused, unless the claim is "sub". The name is then the client's user name if a
        /// value in claims is `${username}`, and otherwise `clientid:` followed by the client ID.
        #[key(string(non_empty), default = "sub")]
        pub username_claim: String,

        /// The claim that holds the name of the client's tenant, or "default". A token without it,
        /// or with an unknown tenant, is refused. If this is unset, every valid token is accepted
        /// in the tenant of the listener or of the client's certificate, or else in the default one.
        #[key(string(non_empty).optional(), example = "tenant")]
        pub tenant_claim: Option<String>,

        /// The field of the CONNECT packet that carries the token: "password" or "username".
        #[key(one_of(TokenField::ALL, TokenField::as_str), default = "password")]
        pub from: TokenField,

        /// Further claims and the values that they must be or contain. A value may use the
        /// placeholders `${clientid}`, `${username}` and `${tenant}`. Empty by default.
        #[key(Syntax::new(ValueType::Table, strings), example = { "device" = "${clientid}" })]
        pub claims: BTreeMap<String, String>,
    }
}

section! {
    /// Authentication by an HTTP backend, compatible with EMQX. Setting url enables it. The URL,
    /// headers and body may use the placeholders `${username}`, `${password}`, `${clientid}`,
    /// `${peerhost}`, `${peerport}`, `${peername}`, `${cert_common_name}`, `${cert_subject}` and
    /// `${tenant}`. The last is the tenant of the listener or of the client's certificate, or else
    /// "default". An allowed client enters that tenant, unless the response has a field tenant.
    #[derive(PartialEq, Eq)]
    pub struct HttpAuthConfig {
        /// URL that is requested for each login. Fixed values in its query are treated as secrets.
        /// Unset by default.
        #[key(url().optional(), example = "https://auth.example.com/mqtt", sealed = true)]
        pub url: Option<String>,

        /// "post" sends the body as JSON, or as a form if the content-type header says so. "get"
        /// appends it to the query.
        #[key(one_of(HttpMethod::ALL, HttpMethod::as_str), default = "post")]
        pub method: HttpMethod,

        /// Additional request headers. Their values are treated as secrets. Empty by default.
        #[key(
            Syntax::new(ValueType::Table, secrets),
            example = { "x-api-key" = "KEY" },
            sealed = true
        )]
        pub headers: BTreeMap<String, Secret>,

        /// Fields of the request. Fixed values are treated as secrets. By default, the fields are
        /// username, password and clientid.
        #[key(
            Syntax::new(ValueType::Table, templates),
            example = { "user" = "${username}", "pass" = "${password}" },
            sealed = true
        )]
        pub body: BTreeMap<String, String>,

        /// Time allowed for one request, including connecting. After it, the client is refused.
        #[key(duration(), default = "5s")]
        pub timeout: HumanDuration,

        /// Maximum number of concurrent requests from this node. Further logins wait.
        #[key(integer(1..=4096), default = 128)]
        pub max_requests: u16,

        /// PEM file with the CA certificates that verify the backend. By default, the system's
        /// root certificates are used.
        #[key(path().optional(), example = "/etc/quorate/backend-ca.pem")]
        pub ca: Option<PathBuf>,

        /// PEM file with the client certificate to present to the backend. Requires
        /// auth.http.key. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/backend-client.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of auth.http.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/backend-client.key")]
        pub key: Option<PathBuf>,
    }
}

section! {
    /// Users and ACL rules in PostgreSQL, compatible with EMQX's tables. Setting servers enables
    /// it. The queries run at each login and again while the client is connected. They may use the
    /// placeholders of auth.http, which are sent as bound parameters.
    #[derive(PartialEq, Eq)]
    pub struct PostgresAuthConfig {
        /// Addresses of the database, as HOST:PORT, which are tried in order. A standby or a
        /// pooler in transaction mode will do. Empty by default.
        #[key(list("server", parsed::<HostPort>()), example = ["db.example.com:5432"])]
        pub servers: Vec<HostPort>,

        /// Name of the database. By default, it is the user name.
        #[key(string(non_empty).optional(), example = "mqtt")]
        pub database: Option<String>,

        /// The role with which the node logs in to the database.
        #[key(string(non_empty), default = "quorate")]
        pub username: String,

        /// Password of that role, or file:///path to read it from a file. Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/db.password", sealed = true)]
        pub password: Option<Secret>,

        /// Query for a client's password_hash, and optionally its salt, is_superuser and tenant.
        /// Only the first row counts. Without a row, the next authenticator decides. Without a
        /// column tenant, the client enters `${tenant}`.
        #[key(
            string(non_empty).optional(),
            example = "SELECT password_hash, salt FROM mqtt_user WHERE username = ${username}"
        )]
        pub user_query: Option<String>,

        /// Query for a client's rules, as rows of permission, action and topic, and optionally qos
        /// and retain. They come before the cluster's rules, and what neither allows is denied. By
        /// default, only the cluster's rules apply.
        #[key(
            string(non_empty).optional(),
            example = "SELECT * FROM mqtt_acl WHERE username = ${username} ORDER BY id"
        )]
        pub acl_query: Option<String>,

        /// How password_hash was computed: "plain", "md5", "sha", "sha256", "sha512", "pbkdf2" or
        /// "bcrypt". Required.
        #[key(one_of(HashAlgorithm::ALL, HashAlgorithm::as_str).optional(), example = "sha256")]
        pub algorithm: Option<HashAlgorithm>,

        /// Whether the salt is a "prefix" or a "suffix" of the password, or "disable". Required
        /// unless the algorithm is "pbkdf2" or "bcrypt".
        #[key(one_of(SaltPosition::ALL, SaltPosition::as_str).optional(), example = "suffix")]
        pub salt_position: Option<SaltPosition>,

        /// The hash function of "pbkdf2", which requires it: "md5", "sha", "sha224", "sha256",
        /// "sha384" or "sha512".
        #[key(one_of(Pbkdf2Mac::ALL, Pbkdf2Mac::as_str).optional(), example = "sha256")]
        pub mac: Option<Pbkdf2Mac>,

        /// The iteration count of "pbkdf2", which requires it.
        #[key(integer(1..=2_000_000).optional(), example = 4096)]
        pub iterations: Option<u32>,

        /// Time allowed for both queries, including connecting. After it, the client is refused.
        #[key(duration(), default = "5s")]
        pub timeout: HumanDuration,

        /// Maximum number of connections from this node. Each serves one login per round trip, and
        /// further logins wait.
        #[key(integer(1..=1024), default = 24)]
        pub pool_size: u16,

        /// How often the queries run again for each connected client, if
        /// auth.postgres.recheck_rate allows. The client is disconnected if their result has
        /// changed, but not if they fail.
        #[key(duration(), default = "1m")]
        pub recheck_interval: HumanDuration,

        /// Maximum number of connected clients that this node looks up again per second, one at a
        /// time. With 0, the queries run only at login.
        #[key(integer(0..=1000), default = 100)]
        pub recheck_rate: u16,

        /// Whether to use TLS: "disable", "prefer", "require" or "verify-full". Only the last
        /// verifies the server. Setting ca implies it.
        #[key(one_of(SslMode::ALL, SslMode::as_str), default = "prefer")]
        pub sslmode: SslMode,

        /// PEM file with the CA certificates that verify the database. By default, "verify-full"
        /// uses the system's root certificates.
        #[key(path().optional(), example = "/etc/quorate/db-ca.pem")]
        pub ca: Option<PathBuf>,

        /// PEM file with the client certificate to present to the database. Requires
        /// auth.postgres.key. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/db-client.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of auth.postgres.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/db-client.key")]
        pub key: Option<PathBuf>,
    }
}

keywords! {
    pub enum DenyAction {
        Ignore = "ignore",
        Disconnect = "disconnect",
    }
}

keywords! {
    /// One step of a listener's authentication chain.
    pub enum AuthMethod {
        Certificate = "certificate",
        Password = "password",
        Jwt = "jwt",
        Http = "http",
        Postgres = "postgres",
    }
}

keywords! {
    pub enum TokenField {
        Password = "password",
        Username = "username",
    }
}

keywords! {
    pub enum HttpMethod {
        Get = "get",
        Post = "post",
    }
}

keywords! {
    /// The `name` in EMQX's `password_hash_algorithm`.
    pub enum HashAlgorithm {
        Plain = "plain",
        Md5 = "md5",
        Sha1 = "sha",
        Sha256 = "sha256",
        Sha512 = "sha512",
        Pbkdf2 = "pbkdf2",
        Bcrypt = "bcrypt",
    }
}

keywords! {
    pub enum SaltPosition {
        Prefix = "prefix",
        Suffix = "suffix",
        Disable = "disable",
    }
}

keywords! {
    pub enum Pbkdf2Mac {
        Md5 = "md5",
        Sha1 = "sha",
        Sha224 = "sha224",
        Sha256 = "sha256",
        Sha384 = "sha384",
        Sha512 = "sha512",
    }
}

keywords! {
    pub enum SslMode {
        Disable = "disable",
        Prefer = "prefer",
        Require = "require",
        VerifyFull = "verify-full",
    }
}

impl PostgresAuthConfig {
    pub const fn is_enabled(&self) -> bool {
        !self.servers.is_empty()
    }
}

impl JwtConfig {
    pub const fn is_enabled(&self) -> bool {
        let has_secret = self.secret.is_some() || !self.extra_secrets.is_empty();
        let has_public_key = self.public_key.is_some() || !self.extra_public_keys.is_empty();
        has_secret || has_public_key || self.jwks_url.is_some()
    }

    /// Each secret, with the key that sets it. It may still refer to a file.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &Secret)> {
        let first = self.secret.iter().map(|secret| ("auth.jwt.secret", secret));
        let extra = self.extra_secrets.iter();
        first.chain(extra.map(|secret| ("auth.jwt.extra_secrets", secret)))
    }

    /// Each file of public keys, with the key that names it.
    pub fn public_keys(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let first = self.public_key.iter();
        let first = first.map(|file| ("auth.jwt.public_key", file.as_path()));
        let extra = self.extra_public_keys.iter();
        first.chain(extra.map(|file| ("auth.jwt.extra_public_keys", file.as_path())))
    }
}

pub(super) fn non_empty(text: &str) -> Result<String, Problem> {
    match text {
        "" => Err(Problem::new("must not be empty")),
        _ => Ok(text.to_owned()),
    }
}

fn url() -> Syntax<String> {
    Syntax::scalar(ValueType::String, http_url, |url: &String| {
        Value::from(mask_query(url))
    })
}

fn mask_query(url: &str) -> String {
    let Some((address, query)) = url.split_once('?') else {
        return url.to_owned();
    };
    let fields = query.split('&').map(|field| match field.split_once('=') {
        // A bare token in Base64 can end in `=`.
        Some((name, value)) if !field.ends_with('=') => format!("{name}={}", mask_template(value)),
        _ => mask_template(field).to_owned(),
    });
    format!("{address}?{}", Vec::from_iter(fields).join("&"))
}

/// Anything but a lone placeholder may be a secret.
fn mask_template(text: &str) -> &str {
    match text
        .strip_prefix("${")
        .and_then(|rest| rest.split_once('}'))
    {
        Some((_, "")) => text,
        _ => REDACTED,
    }
}

fn reject_mask(text: &str) -> Result<(), Problem> {
    if !text.contains(REDACTED) {
        return Ok(());
    }
    let message = format!("`{REDACTED}` is the placeholder that `config show` prints");
    Err(Problem::new(message).with_hint("replace it with the actual value"))
}

/// The server must be fixed: a placeholder in it would let a client choose where to be checked.
/// Errors do not quote the URL, which may hold a secret.
pub(super) fn http_url(text: &str) -> Result<String, Problem> {
    reject_mask(text)?;
    let host_start = text.find("://").map_or(0, |index| index + "://".len());
    let path_start = text[host_start..].find(['/', '?']);
    let server = &text[..path_start.map_or(text.len(), |index| host_start + index)];
    if server.contains(['@', '$']) {
        let problem = Problem::new("the host must not contain credentials or placeholders");
        return Err(problem.with_hint("use a URL such as https://auth.example.com/path"));
    }
    server.parse::<ServerUrl>().map_err(to_problem)?;
    Ok(text.to_owned())
}

pub(super) fn strings(value: &Value) -> Result<(BTreeMap<String, String>, Value), ConfigError> {
    let entries = value.as_table();
    let entries = entries.ok_or_else(|| to_problem("expected a table"))?;
    let entries = entries.iter();
    let entries = entries.map(|(name, value)| (name.clone(), text_of(value).into_owned()));
    Ok((entries.collect(), value.clone()))
}

fn templates(value: &Value) -> Result<(BTreeMap<String, String>, Value), ConfigError> {
    let (entries, _) = strings(value)?;
    let mut canonical = Table::new();
    for (name, text) in &entries {
        reject_mask(text)?;
        canonical.insert(name.clone(), Value::from(mask_template(text)));
    }
    Ok((entries, Value::Table(canonical)))
}

fn secret_list(value: &Value) -> Result<(Vec<Secret>, Value), ConfigError> {
    let texts = match value.as_str() {
        Some("") => Vec::new(),
        // Splitting at commas would turn one strong secret into several weak ones.
        Some(text) => vec![text.to_owned()],
        None => items_of(value),
    };
    let canonical = Value::Array(vec![Value::from(REDACTED); texts.len()]);
    Ok((texts.into_iter().map(Secret::new).collect(), canonical))
}

fn secrets(value: &Value) -> Result<(BTreeMap<String, Secret>, Value), ConfigError> {
    let mut entries = BTreeMap::new();
    let mut canonical = Table::new();
    for (name, text) in strings(value)?.0 {
        reject_mask(&text)?;
        canonical.insert(name.clone(), Value::from(REDACTED));
        entries.insert(name, Secret::new(text));
    }
    Ok((entries, Value::Table(canonical)))
}
