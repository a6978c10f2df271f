//! Bans: `/api/v1/bans`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of the active bans, sorted by subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanPage {
    /// The bans on this page.
    pub bans: Vec<BanInfo>,
    /// Total number of active bans across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A ban that prevents matching clients from connecting to any node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanInfo {
    /// What is banned: `client:ID`, `user:NAME`, `address:IP` or `address:IP/PREFIX`.
    pub subject: String,
    /// Reason given by the operator; may be empty.
    pub reason: String,
    /// Expiry time in RFC 3339 format; null if the ban lasts until it is removed.
    pub until: Option<String>,
}

/// Request to add a ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// What to ban: `client:ID`, `user:NAME`, `address:IP` or `address:IP/PREFIX`.
    pub subject: String,
    /// Free-form reason, shown when bans are listed.
    #[serde(default)]
    pub reason: String,
    /// Duration of the ban in seconds. If omitted, it lasts until it is removed.
    pub ttl_s: Option<u64>,
}
