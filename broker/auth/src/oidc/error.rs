//! Why a login fails. No message holds a secret, a code or a token.

use thiserror::Error;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OidcError {
    /// The provider cannot be reached, misbehaves, or does not accept this client.
    #[error("{0}")]
    Unavailable(String),
    #[error("the response belongs to a login that this browser did not start")]
    WrongState,
    #[error("the authorisation code is invalid, has expired or was already used")]
    CodeRefused,
    #[error("invalid ID token: {0}")]
    InvalidToken(&'static str),
    #[error(
        "{name:?} has no role: admin.oidc.roles matches nothing in the claim {claim}, which is {found}"
    )]
    NoRole {
        name: String,
        claim: String,
        /// The start of the claim's value, as JSON.
        found: String,
    },
}

/// Bounds a text from the provider, for an error message.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(200).collect()
}
