//! Operator logins and the caller's identity: `/api/v1/login`, `logout` and `whoami`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AdminRole, Secret};

/// Request to exchange an operator's password for a short-lived API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// Name of the operator account, or `TENANT:NAME` for one of a tenant.
    pub name: String,
    /// The account's password.
    #[schema(value_type = String)]
    pub password: Secret,
}

/// The ways to log in besides a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OidcInfo {
    /// The OpenID Connect provider; null if none is configured.
    pub provider: Option<OidcProvider>,
}

/// An OpenID Connect provider, as the login page shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OidcProvider {
    /// The provider's name.
    pub label: String,
    /// The URL to which the provider sends the browser back.
    pub console_url: String,
}

/// A login by OpenID Connect that has been started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OidcStart {
    /// The provider's page, to which the browser must go.
    pub url: String,
    /// The secret that the browser keeps until it returns, and shows only to finish the login.
    #[schema(value_type = String)]
    pub ticket: Secret,
}

/// Request to exchange the provider's response for a short-lived API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcFinishRequest {
    /// The ticket from the start of this login.
    #[schema(value_type = String)]
    pub ticket: Secret,
    /// The parameter `state` with which the provider sent the browser back.
    pub state: String,
    /// The parameter `code` with which the provider sent the browser back.
    #[schema(value_type = String)]
    pub code: Secret,
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Identity {
    /// The caller's name in the audit log.
    pub actor: String,
    /// What the caller may do.
    pub role: AdminRole,
    /// ID of the caller's key; null on `admin.sock`.
    pub key_id: Option<String>,
    /// Name of the operator or person; null unless the key comes from a login.
    pub operator: Option<String>,
    /// When the key expires, in RFC 3339 format; null if it does not.
    pub expires: Option<String>,
    /// The tenant to which the caller is confined; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}
