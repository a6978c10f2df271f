//! Why a client is refused, and why a configuration is unusable. No message holds a secret.

use std::fmt::Display;

use http::StatusCode;
use quorate_model::ids::TenantId;
use thiserror::Error;

/// Why a login failed. The message is only logged: a client gets just a reason code, which does
/// not distinguish a wrong password from an unknown user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    #[error("no credentials, and no certificate with a usable name")]
    MissingCredentials,
    #[error("unknown user or wrong password")]
    WrongCredentials,
    #[error("the HTTP backend responded with {0} to a client without credentials")]
    MissingCredentialsAfter(StatusCode),
    #[error("unknown user or wrong password; the HTTP backend responded with {0}")]
    WrongCredentialsAfter(StatusCode),
    #[error("invalid token: {0}")]
    InvalidToken(&'static str),
    #[error("the node cannot take more logins at the moment")]
    Busy,
    #[error("the HTTP backend or the JWKS server failed")]
    Unavailable,
    #[error("the query to PostgreSQL failed; the node's log has the error")]
    DatabaseUnavailable,
    #[error("PostgreSQL has an unusable row for this client: {0}")]
    InvalidRow(&'static str),
    #[error("unknown authentication method")]
    UnknownMethod,
    #[error("malformed authentication data: {0}")]
    Malformed(&'static str),
    #[error("unsupported in authentication data: {0}")]
    Unsupported(&'static str),
    #[error("unknown user or invalid proof")]
    WrongProof,
    #[error("auth.client_id_pattern does not allow this client to use the client ID")]
    ClientIdNotAllowed,
    #[error("the listener or the credentials name a tenant that does not exist")]
    UnknownTenant,
    #[error("the tenant is suspended")]
    TenantSuspended(TenantId),
    #[error("the listener, the certificate and the credentials do not agree on the tenant")]
    TenantMismatch,
    #[error("no CA of the certificate belongs to a tenant, which require_tenant_ca demands")]
    CertificateWithoutTenant,
    #[error("the certificate has expired, or its CA has been removed, since the TLS handshake")]
    StaleCertificate,
}

impl Refusal {
    /// Adds the status with which the HTTP backend has passed the login on. A wrong URL or API key
    /// would otherwise look like wrong credentials.
    pub(crate) const fn after_status(self, status: StatusCode) -> Self {
        match self {
            Self::MissingCredentials => Self::MissingCredentialsAfter(status),
            Self::WrongCredentials => Self::WrongCredentialsAfter(status),
            other => other,
        }
    }

    /// False if the credentials could not be checked, and so may be valid.
    pub const fn is_clients_fault(self) -> bool {
        !matches!(
            self,
            Self::Busy | Self::Unavailable | Self::DatabaseUnavailable | Self::InvalidRow(_)
        )
    }
}

/// A configuration value that cannot be used.
#[derive(Debug, Error)]
#[error("{key}: {reason}")]
pub struct SetupError {
    pub key: &'static str,
    reason: String,
}

impl SetupError {
    pub(crate) fn new(key: &'static str, reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self { key, reason }
    }
}
