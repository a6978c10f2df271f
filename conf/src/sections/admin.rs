//! The `[admin]` and `[admin.oidc]` sections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_model::access::TenantName;
use quorate_model::admin::Role;
use toml::Value;

use super::auth::{http_url, non_empty, strings};
use super::declare::section;
use crate::diagnostics::{ConfigError, Problem};
use crate::value::secret::Secret;
use crate::value::syntax::{
    Syntax, ValueType, keywords, list, one_of, path, secret, socket_address, string, unknown_value,
};

/// Leaves room for a subject of 255 bytes, the longest allowed, in the ID of a person.
const MAX_URL_BYTES: usize = 256;

section! {
    /// The HTTP API for operators.
    pub struct AdminConfig {
        /// TCP address of the admin API, which requires an API key, and of the health probes and
        /// metrics, which do not.
        #[key(socket_address(), default = "127.0.0.1:18083")]
        pub bind: SocketAddr,

        /// PEM file with the certificate chain for admin.bind, which then serves only HTTPS. It is
        /// reloaded when it changes. Requires admin.key. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/admin.pem")]
        pub cert: Option<PathBuf>,

        /// PEM file with the private key of admin.cert. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/admin.key")]
        pub key: Option<PathBuf>,
    }
}

section! {
    /// Console login through an OpenID Connect provider. Setting issuer enables it. Cores contact
    /// the provider, also on behalf of the replicants, and must all have the same settings.
    #[derive(PartialEq, Eq)]
    pub struct OidcConfig {
        /// The provider's issuer URL, exactly as in its tokens. Unset by default.
        #[key(string(plain_url).optional(), example = "https://id.example.com/realms/staff")]
        pub issuer: Option<String>,

        /// The ID under which the console is registered with the provider. Unset by default.
        #[key(string(non_empty).optional(), example = "quorate")]
        pub client_id: Option<String>,

        /// The client's secret, or file:///path to read it from a file at each login. Unset by
        /// default, which suits a public client.
        #[key(secret().optional(), example = "file:///etc/quorate/oidc.secret", sealed = true)]
        pub client_secret: Option<Secret>,

        /// How the secret is sent: "basic" in a header, or "post" in the body. "auto" means
        /// "basic", unless the provider offers only "post".
        #[key(one_of(ClientAuth::ALL, ClientAuth::as_str), default = "auto")]
        pub client_auth: ClientAuth,

        /// The URL at which people open the console. Register it with the provider as the redirect
        /// URI. Unset by default.
        #[key(string(plain_url).optional(), example = "https://quorate.example.com/")]
        pub console_url: Option<String>,

        /// The provider's name on the login page.
        #[key(string(non_empty), default = "single sign-on")]
        pub label: String,

        /// The scopes to request in addition to openid.
        #[key(list("scope", string(non_empty)), default = ["profile", "email"])]
        pub scopes: Vec<String>,

        /// The claim of the ID token that names the person in the console and the audit log. If it
        /// is missing, sub does.
        #[key(string(non_empty), default = "email")]
        pub name_claim: String,

        /// The claim of the ID token whose values are looked up in roles. Dots select a nested
        /// claim, as in "realm_access.roles". The claim "email" counts only if it is verified.
        #[key(string(non_empty), default = "groups")]
        pub role_claim: String,

        /// The role, "admin" or "viewer", for each value of role_claim. "TENANT:ROLE" confines it to
        /// a tenant, and "*:ROLE" to the one that tenant_claim names. A person with several gets
        /// the highest, and one with none is refused. Empty by default.
        #[key(Syntax::new(ValueType::Table, grants), example = { "mqtt-admins" = "admin" })]
        pub roles: BTreeMap<String, OidcGrant>,

        /// The claim of the ID token that names the person's tenant, for the roles "*:admin" and
        /// "*:viewer". People must not be able to edit it.
        #[key(string(non_empty), default = "tenant")]
        pub tenant_claim: String,

        /// PEM file with the CA certificates that verify the provider. By default, the system's
        /// root certificates are used.
        #[key(path().optional(), example = "/etc/quorate/id-ca.pem")]
        pub ca: Option<PathBuf>,
    }
}

keywords! {
    pub enum ClientAuth {
        Auto = "auto",
        Basic = "basic",
        Post = "post",
    }
}

/// What one value of `admin.oidc.role_claim` entitles a person to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcGrant {
    pub role: Role,
    pub scope: OidcScope,
}

/// Where a role applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OidcScope {
    Cluster,
    Tenant(TenantName),
    /// In the tenant that `admin.oidc.tenant_claim` names.
    ClaimedTenant,
}

fn scope(tenant: &str) -> Result<OidcScope, Problem> {
    match tenant {
        "*" => Ok(OidcScope::ClaimedTenant),
        TenantName::DEFAULT => Err(Problem::new(
            "a role cannot be confined to the default tenant",
        )),
        _ => TenantName::new(tenant)
            .map(OidcScope::Tenant)
            .map_err(|error| Problem::new(error.to_string())),
    }
}

fn grants(value: &Value) -> Result<(BTreeMap<String, OidcGrant>, Value), ConfigError> {
    let (entries, canonical) = strings(value)?;
    let mut grants = BTreeMap::new();
    for (claim_value, text) in entries {
        let (scope, role) = match text.split_once(TenantName::SEPARATOR) {
            Some((tenant, role)) => (scope(tenant)?, role),
            None => (OidcScope::Cluster, text.as_str()),
        };
        let role = match role {
            "admin" => Role::Admin,
            "viewer" => Role::Viewer,
            other => return Err(unknown_value(other, &["admin", "viewer"]).into()),
        };
        grants.insert(claim_value, OidcGrant { role, scope });
    }
    Ok((grants, canonical))
}

fn plain_url(text: &str) -> Result<String, Problem> {
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_printable || text.contains(['?', '#']) || text.len() > MAX_URL_BYTES {
        return Err(Problem::new(format!(
            "must be a URL of at most {MAX_URL_BYTES} ASCII characters, without spaces, `?` or `#`"
        )));
    }
    http_url(text)
}
