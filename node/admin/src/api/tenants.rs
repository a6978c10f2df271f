//! Tenants: `/api/v1/tenants`, and the parameter that selects one.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::TenantUsage;

/// The query parameter of every operation that acts on one tenant. Listing it opens the operation
/// to keys that are confined to a tenant. The server removes it from the query.
#[derive(Debug, Clone, Default, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TenantParam {
    /// The tenant to act on (default: the key's tenant, or else `default`)
    pub tenant: Option<String>,
}

impl TenantParam {
    /// The name of the tenant that always exists.
    pub const DEFAULT: &str = "default";
}

/// A tenant with its settings and usage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TenantInfo {
    /// Tenant ID, which is never reused.
    pub id: u32,
    /// The tenant's name.
    pub name: String,
    /// Whether the tenant is served.
    pub state: TenantStatus,
    /// Creation time in RFC 3339 format.
    pub created: String,
    /// The tenant's own limits.
    pub quotas: TenantLimits,
    /// The address ranges that its sinks and sources may connect to.
    pub allowed_targets: Vec<String>,
    /// The SHA-256 hashes, in hex, of the public keys of the CAs whose certificates belong to it.
    pub ca_fingerprints: Vec<String>,
    /// What the tenant uses now; null in the response to a change, or if it cannot be measured.
    pub usage: Option<TenantUsage>,
}

/// The clients, keys and operators of a tenant are refused unless it is `active`. A `suspended` one
/// keeps its data, and one that is `deleting` is losing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TenantStatus {
    Active,
    Suspended,
    Deleting,
}

impl fmt::Display for TenantStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Active => "active",
            Self::Suspended => "suspended",
            Self::Deleting => "deleting",
        })
    }
}

/// A tenant's quotas. Where one is null, only the cluster's limits apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantLimits {
    /// Connected clients.
    pub max_connections: Option<u64>,
    /// Persistent sessions.
    pub max_sessions: Option<u64>,
    /// Stored data, in bytes.
    pub max_stored_bytes: Option<u64>,
    /// Published messages per second.
    pub max_message_rate: Option<u64>,
    /// Published bytes per second.
    pub max_byte_rate: Option<u64>,
}

/// One page of the tenants, sorted by name. The default tenant is not listed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TenantPage {
    /// The tenants on this page.
    pub tenants: Vec<TenantInfo>,
    /// Total number of tenants across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A number, a size such as `10GB` for a quota in bytes, or `off`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "expected a number, a size such as \"10GB\", or \"off\""
)]
pub enum QuotaSetting {
    Number(u64),
    Text(String),
}

/// One page of the CAs that tenants have lost, and whose certificates are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FormerCaPage {
    /// Their fingerprints, as in a tenant's `ca_fingerprints`, in order.
    pub fingerprints: Vec<String>,
    /// Total number of former CAs across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// Request to release CAs that tenants have lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseCasRequest {
    /// The CAs' certificates, in PEM.
    pub ca: Option<String>,
    /// The CAs' fingerprints, instead of their certificates or besides them.
    #[serde(default)]
    pub fingerprints: Vec<String>,
}

/// Request to create or update a tenant. An omitted setting stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantRequest {
    /// Up to 64 letters, digits, `_`, `-` or `.`. Required on creation, and fixed afterwards.
    pub name: Option<String>,
    /// Limit on connected clients.
    pub max_connections: Option<QuotaSetting>,
    /// Limit on persistent sessions.
    pub max_sessions: Option<QuotaSetting>,
    /// Limit on stored data, in bytes.
    pub max_stored_bytes: Option<QuotaSetting>,
    /// Limit on published messages per second.
    pub max_message_rate: Option<QuotaSetting>,
    /// Limit on published bytes per second.
    pub max_byte_rate: Option<QuotaSetting>,
    /// Replaces the addresses and ranges that its sinks and sources may connect to.
    pub allowed_targets: Option<Vec<String>>,
    /// Replaces the CAs whose client certificates belong to the tenant, in PEM; empty for none.
    /// The certificates of a former CA are refused until it is released.
    pub ca: Option<String>,
    /// Suspends or resumes an existing tenant.
    pub suspended: Option<bool>,
}
