//! How a node looks for cores.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscoveryStatus {
    /// As in `cluster.discovery_strategy`.
    pub strategy: String,
    pub enabled: bool,
    /// How long ago there was an answer; absent before the first.
    pub answered_s: Option<u64>,
    /// Where cores may be.
    pub found: Vec<DiscoveredAddress>,
    /// Why the last search found nothing, or less than it could.
    pub problem: Option<String>,
    /// What mends that.
    pub hint: Option<String>,
    /// Why the node is in no cluster yet.
    pub waits_for: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscoveredAddress {
    pub address: String,
    /// Who answers there, or why nobody does; absent if nobody has asked.
    pub answer: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryRequest {
    pub enabled: bool,
}
