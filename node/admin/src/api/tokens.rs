//! Join tokens: `/api/v1/tokens`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Secret;

/// The role that a join token admits. A core token works once; a replicant token can be reused
/// until it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    Core,
    Replicant,
}

/// Whether a join token can still admit a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenState {
    /// The token can be used.
    Valid,
    /// The token has admitted a core and cannot be used again.
    Used,
    /// The token is past its expiry time.
    Expired,
}

/// A join token without its secret, which the cluster does not store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenInfo {
    /// Token ID, used to revoke it.
    pub id: String,
    /// Role that the token admits.
    pub role: TokenRole,
    /// Expiry time in RFC 3339 format.
    pub expires: String,
    /// Name of the node on which the token was created.
    pub created_by: String,
    /// Name of the core that used the token; null if unused, and for replicant tokens.
    pub used_by: Option<String>,
    /// Whether the token can still be used.
    pub state: TokenState,
}

/// A newly created join token. This is the only response that contains the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// Token ID, used to revoke it.
    pub id: String,
    /// The secret token to give to the joining node.
    #[schema(value_type = String)]
    pub token: Secret,
    /// Role that the token admits.
    pub role: TokenRole,
    /// Expiry time in RFC 3339 format.
    pub expires: String,
}

/// Request to create a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateTokenRequest {
    /// Role that the token admits.
    pub role: TokenRole,
    /// Lifetime of the token in seconds.
    pub ttl_s: u64,
}

#[cfg(test)]
mod tests {
    use crate::api::{JoinRequest, NewToken, Secret, TokenRole};

    #[test]
    fn debug_output_redacts_secrets() {
        let token = Secret::new("s3cret");
        let new_token = NewToken {
            id: "t1".to_owned(),
            token: token.clone(),
            role: TokenRole::Core,
            expires: "2030-01-01T00:00:00Z".to_owned(),
        };
        let join = JoinRequest {
            core: "core1@10.0.0.1".to_owned(),
            token: Some(token),
            wipe: false,
        };
        for text in [format!("{new_token:?}"), format!("{join:#?}")] {
            assert!(!text.contains("s3cret") && text.contains("***"), "{text}");
        }
    }

    #[test]
    fn secret_serializes_as_plain_string() {
        let json = serde_json::to_string(&Secret::new("s3cret")).unwrap();
        assert_eq!(json, "\"s3cret\"");
    }
}
