//! The discovery of cores: `/api/v1/node/discovery`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The status of core discovery on the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscoveryStatus {
    /// The configured `cluster.discovery_strategy`.
    pub strategy: String,
    /// Whether discovery is currently enabled.
    pub enabled: bool,
    /// Seconds since the last successful lookup; null before the first.
    pub last_success_s: Option<u64>,
    /// Candidate core addresses that discovery has found.
    pub found: Vec<DiscoveredAddress>,
    /// Why the last lookup failed or was incomplete; null if it succeeded.
    pub problem: Option<String>,
    /// Suggested fix for `problem`, if there is one.
    pub hint: Option<String>,
    /// What the node is waiting for before it can form or join a cluster, if anything.
    pub waiting_for: Option<String>,
}

/// An address at which a core may be running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscoveredAddress {
    /// Transport address, as `host:port`.
    pub address: String,
    /// The node that responded to a probe, or why the probe failed; null if not probed.
    pub status: Option<String>,
}

/// Request to enable or disable discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryRequest {
    /// Whether the node should search for cores.
    pub enabled: bool,
}
