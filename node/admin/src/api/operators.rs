//! Operator accounts: `/api/v1/operators`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AdminRole, Secret};
use crate::client::{AdminClient, ClientError, escape};

/// An account that can log in to the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperatorInfo {
    /// Account ID, which is its name.
    pub id: String,
    /// Name with which the operator logs in.
    pub name: String,
    /// What the operator may do.
    pub role: AdminRole,
}

/// Request to add an operator account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOperator {
    /// Name with which the operator logs in.
    pub name: String,
    /// What the operator may do.
    pub role: AdminRole,
    /// Password of 1 to 1024 bytes.
    #[schema(value_type = String)]
    pub password: Secret,
}

/// Request to change an operator's password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperatorPassword {
    /// New password of 1 to 1024 bytes.
    #[schema(value_type = String)]
    pub password: Secret,
}

impl AdminClient {
    pub async fn add_operator(&self, request: &NewOperator) -> Result<OperatorInfo, ClientError> {
        self.post("/api/v1/operators", request).await
    }

    pub async fn list_operators(&self) -> Result<Vec<OperatorInfo>, ClientError> {
        self.get("/api/v1/operators").await
    }

    /// Also ends the operator's logins.
    pub async fn set_operator_password(
        &self,
        name: &str,
        password: Secret,
    ) -> Result<(), ClientError> {
        let path = format!("/api/v1/operators/{}/password", escape(name));
        self.post(&path, &OperatorPassword { password }).await
    }

    /// Also ends the operator's logins.
    pub async fn remove_operator(&self, name: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/operators/{}", escape(name)))
            .await
    }
}
