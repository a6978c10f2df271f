//! Operator logins and the caller's identity: `/api/v1/login`, `logout` and `whoami`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AdminRole, Secret};

/// Request to exchange an operator's password for a short-lived API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// Name of the operator account.
    pub name: String,
    /// The account's password.
    #[schema(value_type = String)]
    pub password: Secret,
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
    /// Name of the operator; null unless the key comes from a login.
    pub operator: Option<String>,
    /// When the key expires, in RFC 3339 format; null if it does not.
    pub expires: Option<String>,
}
