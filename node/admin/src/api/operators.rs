//! Operator accounts: `/api/v1/operators`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AdminRole, Secret};

/// An account that can log in to the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperatorInfo {
    /// Account ID, with which the operator logs in: its name, or `TENANT:NAME`.
    pub id: String,
    /// The operator's name.
    pub name: String,
    /// What the operator may do.
    pub role: AdminRole,
    /// The tenant to which the operator is confined; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// Request to add an operator account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOperator {
    /// Name with which the operator logs in.
    pub name: String,
    /// What the operator may do.
    pub role: AdminRole,
    /// Password of at least 12 characters and at most 1024 bytes.
    #[schema(value_type = String)]
    pub password: Secret,
}

/// Request to change an operator's password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperatorPassword {
    /// New password of at least 12 characters and at most 1024 bytes.
    #[schema(value_type = String)]
    pub password: Secret,
}
