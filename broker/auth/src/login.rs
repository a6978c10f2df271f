//! What a connecting client presents, and the result of checking it.

use std::net::SocketAddr;

use quorate_model::access::{Grant, Principal, UserName};
use quorate_model::ids::Timestamp;
use quorate_model::session::client_id::ClientId;

use crate::demands::Demands;
use crate::error::Refusal;
use crate::tenancy::Tenancy;

/// A principal's name is qualified with its tenant. `Ok(None)` admits the client as anonymous, in
/// its listener's tenant.
pub type Verdict = Result<Option<Box<Principal>>, Refusal>;

/// Which key or backend has admitted a client. Its principal does not tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Voucher {
    /// The fingerprint of a JWT key in the configuration, and the demands that the token meets.
    Key([u8; 8], Demands),
    /// The fingerprint of a key from `auth.jwt.jwks_url`.
    FetchedKey([u8; 8], Demands),
    Http,
    Postgres,
}

/// What a client's rows in PostgreSQL give it after they have changed.
#[derive(Debug)]
pub enum Rights {
    /// The user has no row, or no password.
    Ended,
    Granted(Box<Grant>),
    /// A row is invalid.
    Unknown,
}

/// What a client presents when it connects. Only the address, the certificate and the tenancy have
/// been verified. All names are plain. Does not implement `Debug`, because the user name, like the
/// password, may hold a token.
pub struct Login {
    pub client_id: ClientId,
    pub address: SocketAddr,
    pub user_name: Option<String>,
    pub password: Option<Vec<u8>>,
    pub certificate: Option<Certificate>,
    pub tenancy: Tenancy,
    /// The cluster's time of day when the client connected.
    pub time: Timestamp,
}

/// A client certificate that the listener or its proxy has verified.
#[derive(Clone, Debug, Default)]
pub struct Certificate {
    /// The name that the listener's `certificate_name` selects, if there is a usable one.
    pub name: Option<UserName>,
    pub common_name: Option<String>,
    pub subject: Option<String>,
}

impl Login {
    pub(crate) const fn has_credentials(&self) -> bool {
        self.user_name.is_some() || self.password.is_some()
    }

    /// Whether the user name and the password are both absent or empty.
    pub(crate) fn is_blank(&self) -> bool {
        self.user_name.as_ref().is_none_or(String::is_empty)
            && self.password.as_ref().is_none_or(Vec::is_empty)
    }

    pub(crate) fn is_meant_for_another_tenant(&self) -> bool {
        let user_name = self.user_name.as_deref().unwrap_or_default();
        self.tenancy
            .is_meant_for_another(user_name, self.password.is_some())
    }

    /// The refusal for a denied login. It does not reveal which authenticator denied it.
    pub(crate) const fn denial(&self) -> Refusal {
        if self.has_credentials() {
            Refusal::WrongCredentials
        } else {
            Refusal::MissingCredentials
        }
    }

    pub(crate) fn name_from_client_id(&self) -> Option<UserName> {
        let id = self.client_id.as_str();
        UserName::new(format!("{}{id}", UserName::CLIENT_ID_PREFIX)).ok()
    }

    /// The plain name of the principal if a backend admits this login. A user name that the backend
    /// never sees is unverified, and must not name the principal.
    pub(crate) fn name_for_backend(&self, sees_user_name: bool) -> Option<UserName> {
        let user_name = self.user_name.as_deref();
        let user_name = user_name.filter(|name| sees_user_name && !name.is_empty());
        let certificate = self.certificate.as_ref();
        match (user_name, certificate.and_then(|names| names.name.clone())) {
            (Some(name), _) => UserName::external(name),
            (None, Some(name)) => Some(name),
            (None, None) => self.name_from_client_id(),
        }
    }

    /// Approximate memory use while the login waits.
    pub(crate) fn bytes(&self) -> usize {
        let certificate = self.certificate.as_ref();
        let subject = certificate.and_then(|certificate| certificate.subject.as_ref());
        512 + self.client_id.as_str().len()
            + self.user_name.as_ref().map_or(0, String::len)
            + self.password.as_ref().map_or(0, Vec::len)
            + subject.map_or(0, String::len)
    }

    /// The client `device` at 192.0.2.7:4000.
    #[cfg(test)]
    pub(crate) fn sample(user_name: Option<&str>, password: Option<&str>) -> Self {
        Self {
            client_id: ClientId::new("device").unwrap(),
            address: SocketAddr::from(([192, 0, 2, 7], 4000)),
            user_name: user_name.map(str::to_owned),
            password: password.map(|password| password.as_bytes().to_vec()),
            certificate: None,
            tenancy: Tenancy::default(),
            time: Timestamp::default(),
        }
    }
}

/// Converts Unix seconds, which may have a fraction. The conversion saturates.
pub(crate) fn timestamp(seconds: f64) -> Timestamp {
    Timestamp::new((seconds * 1000.0) as u64)
}
