//! API keys: `/api/v1/api-keys`.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Secret;

/// What a caller may do: a `viewer` can read, and an `admin` can also make changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdminRole {
    Viewer,
    Admin,
}

impl fmt::Display for AdminRole {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Viewer => "viewer",
            Self::Admin => "admin",
        })
    }
}

/// An API key without its secret, which the cluster does not store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiKeyInfo {
    /// Key ID, used to revoke it.
    pub id: String,
    /// Label given at creation; null if there is none.
    pub name: Option<String>,
    /// What the key permits.
    pub role: AdminRole,
    /// Creation time in RFC 3339 format.
    pub created: String,
    /// Expiry time in RFC 3339 format; null if the key is valid until it is revoked.
    pub expires: Option<String>,
    /// The tenant to which the key is confined; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// A newly created API key. This is the only response that contains the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewApiKey {
    /// Key ID, used to revoke it.
    pub id: String,
    /// The secret to send as `Authorization: Bearer KEY`.
    #[schema(value_type = String)]
    pub key: Secret,
    /// Label given at creation; null if there is none.
    pub name: Option<String>,
    /// What the key permits.
    pub role: AdminRole,
    /// Expiry time in RFC 3339 format; null if the key is valid until it is revoked.
    pub expires: Option<String>,
    /// The tenant to which the key is confined; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// Request to create an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateApiKeyRequest {
    /// What the key permits.
    pub role: AdminRole,
    /// Label for lists and the audit log, at most 128 bytes.
    pub name: Option<String>,
    /// Lifetime in seconds, at least 1. If omitted, the key is valid until it is revoked.
    pub ttl_s: Option<u64>,
}
