//! The audit log: `/api/v1/audit`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of the audit log, newest entry first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditPage {
    /// The entries on this page.
    pub entries: Vec<AuditEntryInfo>,
    /// Total number of retained entries across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// One change made through the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntryInfo {
    /// Position in the log, counted from 1. Dropped entries can leave gaps.
    pub id: u64,
    /// Time in RFC 3339 format, according to the leader that committed the entry.
    pub time: String,
    /// The caller: `admin.sock`, `operator:NAME`, `oidc:NAME (SUBJECT)`, `key:ID (NAME)`, or a
    /// component of the node. One that is confined to a tenant starts with `tenant:NAME/`.
    pub actor: String,
    /// The caller's IP address; null unless the request arrived over TCP.
    pub address: Option<String>,
    /// Name of the node that received the request.
    pub node: String,
    /// The kind of change, such as `user.add`.
    pub action: String,
    /// The object that was changed; may be empty.
    pub target: String,
}
