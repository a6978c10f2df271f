//! The configuration of a running node: `/api/v1/config`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The configuration that a node is running with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeConfig {
    /// Name of the node.
    pub node: String,
    /// Every key that has a value, grouped by section.
    pub entries: Vec<ConfigEntry>,
}

/// One configuration key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigEntry {
    /// The key's full name, such as `mqtt.max_inflight`.
    pub key: String,
    /// The value in TOML syntax. Secrets are redacted.
    pub value: String,
    /// Where the value comes from: `default`, `FILE:LINE`, `env NAME`, `--set KEY`, or `from KEY`
    /// if it is derived from another key.
    pub origin: String,
}
