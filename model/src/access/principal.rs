//! The identity that authentication gives a client.

use std::net::IpAddr;

use rkyv::{Archive, Deserialize, Serialize};

use super::rule::Rule;
use super::user::{PasswordHash, UserName};
use crate::ids::Timestamp;

/// An authenticated client's identity. An anonymous client has none.
///
/// All methods share one namespace: the user `alice` and the holder of a certificate for `alice`
/// match the same rules and may resume each other's sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub name: UserName,
    pub method: Method,
}

/// How a principal was authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// As a stored user, by password or SCRAM. Valid for as long as the user has this hash.
    Password(PasswordHash),
    Certificate,
    Jwt(Box<Grant>),
    Http(Box<Grant>),
}

/// What a token or the HTTP backend says about a client, beyond its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub is_superuser: bool,
    /// Checked in order before the cluster's rules. If this is `Some`, even of an empty list, a
    /// request that no rule matches is denied.
    pub rules: Option<Vec<Rule>>,
    /// When the client must be disconnected.
    pub expires: Option<Timestamp>,
    /// When its token was issued, if the token says so.
    pub issued: Option<Timestamp>,
}

impl Principal {
    pub fn grant(&self) -> Option<&Grant> {
        match &self.method {
            Method::Password(_) | Method::Certificate => None,
            Method::Jwt(grant) | Method::Http(grant) => Some(grant),
        }
    }
}

/// The client that registered a will. It is stored with the will, so that any node can check the
/// will against the rules in force when it becomes due.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct WillAuthor {
    pub user: Option<UserName>,
    pub address: IpAddr,
    /// The will lapses if this user is removed.
    pub is_stored_user: bool,
    /// The client's grant allowed the will, so no change to users or rules affects it.
    pub is_granted: bool,
}
