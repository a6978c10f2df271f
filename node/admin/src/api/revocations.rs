//! Revoked users: `/api/v1/revocations`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::DelayedCount;

pub const REVOCATIONS_PATH: &str = "/api/v1/revocations";

/// Request to revoke all present credentials of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeRequest {
    /// Name of a stored user, or from a certificate, a JWT or the HTTP backend.
    pub name: String,
    /// Whether to also delete its sessions and the messages that it has stored.
    #[serde(default)]
    pub purge: bool,
}

/// A revocation that holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserRevoked {
    /// The name.
    pub id: String,
    /// Whether a stored user has this name.
    pub stored_user: bool,
    /// Its delayed messages that are held back; null if there are none.
    pub held_back: Option<DelayedCount>,
    /// What has been deleted; null without `purge`.
    pub purged: Option<Purged>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
}

/// What a revoked user had stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Purged {
    /// Number of persistent sessions.
    pub sessions: u64,
    /// Number of delayed messages.
    pub delayed: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// Number of messages in streams, queues and sinks, apart from dead letters.
    pub messages: u64,
    /// Number of dead letters.
    pub dead_letters: u64,
}

/// Request to accept a revoked name again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReinstateRequest {
    /// The name.
    pub name: String,
    /// Whether to forget all revocations of the name, so that the revoked passwords and tokens work
    /// again, and their delayed messages are published.
    #[serde(default)]
    pub undo: bool,
}

/// One page of the revocations, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevocationPage {
    /// The revocations on this page.
    pub revocations: Vec<RevocationInfo>,
    /// Total number of revocations across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The latest revocation of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevocationInfo {
    /// The name.
    pub id: String,
    /// When it was revoked, in RFC 3339 format.
    pub time: String,
    /// Whether a stored user of this name has a new password, with which it can log in.
    pub new_password: bool,
    /// Whether certificates, the HTTP backend and later tokens are accepted again.
    pub reinstated: bool,
}

/// Request to release the delayed messages that a revocation or a new password holds back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRequest {
    /// Name of their publisher.
    pub user: String,
}

/// A release that holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DelayedReleased {
    /// The messages that are no longer held back; null if there are none.
    pub released: Option<DelayedCount>,
    /// The user's messages that remain held back, because the rules deny them or the user has been
    /// removed; null if there are none.
    pub held_back: Option<DelayedCount>,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
}
