//! MQTT users: `/api/v1/users`.
//!
//! A name travels in the query or the body. As a path segment it could collide with a route, and
//! HTTP clients and proxies would normalise `.` and `..` away.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{AccessSource, DelayedCount, ImportFormat, Secret};

/// One page of the MQTT users, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserPage {
    /// The users on this page.
    pub users: Vec<UserInfo>,
    /// Total number of users across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// An MQTT user, without its password hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserInfo {
    /// User name.
    pub id: String,
    /// Whether the user is exempt from ACL rules.
    pub superuser: bool,
    /// Algorithm of the password hash.
    pub scheme: String,
    /// What manages the user.
    pub source: AccessSource,
    /// Whether an old password is accepted too.
    #[serde(default)]
    pub old_password: bool,
    /// When that ends, in RFC 3339; null if there is none, or the access file declares it.
    pub old_password_until: Option<String>,
    /// Whether its password has been revoked, so that it needs a new one.
    #[serde(default)]
    pub revoked: bool,
}

/// Request to add an MQTT user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// User name: 1 to 512 bytes, without control characters.
    pub name: String,
    /// Password: 1 to 1024 bytes.
    #[schema(value_type = String)]
    pub password: Secret,
    /// Whether the user is exempt from ACL rules.
    #[serde(default)]
    pub superuser: bool,
}

/// A new MQTT user, which every serving node accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserCreated {
    /// User name.
    pub id: String,
    /// Whether this is the first user that the tenant has had, which ends its anonymous access.
    pub first_user: bool,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
}

/// Request to change an MQTT user. Omitted fields stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserUpdate {
    /// User name.
    pub name: String,
    /// New password. Clients that logged in with the old one are disconnected, unless it is kept.
    #[schema(value_type = Option<String>)]
    pub password: Option<Secret>,
    /// Whether the user is exempt from ACL rules.
    pub superuser: Option<bool>,
    /// For how long the current password stays valid beside `password`: 1 second to 366 days. It
    /// replaces any older one. Excludes `superuser`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_old_seconds: Option<u64>,
    /// Whether to end the old password now. Excludes all other changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_old_password: bool,
}

/// How to read a file of users.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct UserImport {
    /// `mosquitto` for a password file, or `emqx` for a CSV or JSON export
    #[param(inline)]
    pub format: ImportFormat,
    /// EMQX's password hash algorithm, such as `sha256` or `pbkdf2`
    pub algorithm: Option<String>,
    /// EMQX's salt position: `prefix`, `suffix` or `disable`
    pub salt_position: Option<String>,
    /// EMQX's PBKDF2 hash function, such as `sha256`
    pub mac: Option<String>,
    /// EMQX's PBKDF2 iteration count
    pub iterations: Option<u32>,
}

/// The outcome of an import of users, which holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsersImported {
    /// Number of users in the file.
    pub imported: u64,
    /// How many of them replaced a user of the same name.
    pub replaced: u64,
    /// Whether these are the first users that the tenant has had, which ends its anonymous access.
    pub first_user: bool,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}
