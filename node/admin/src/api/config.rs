//! The configuration of a running node, and the keys that are set for the whole cluster.

use std::collections::BTreeMap;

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
    /// Where the value comes from: `default`, `FILE:LINE`, `env NAME`, `--set KEY`, `cluster`, or
    /// `from KEY` if it is derived from another key.
    pub origin: String,
}

/// The keys that are set for all nodes. They take precedence over each node's own configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    /// The value of each key, written as for `--set`. A secret reads as `<redacted>`, and setting
    /// it to that keeps it.
    pub values: BTreeMap<String, String>,
}

/// The outcome of a change to the cluster-wide configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigApplied {
    /// Names of the nodes that have not confirmed it. They apply it when they are back in contact.
    pub unconfirmed: Vec<String>,
    /// Doubtful combinations of values, effects on clients, and values that a node cannot apply.
    pub warnings: Vec<String>,
}

/// The outcome of reloading a node's configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigReloaded {
    /// The keys that have a new value in force.
    pub changed: Vec<ConfigEntry>,
    /// The keys in the file, and the files of systemd credentials, that have changed but take
    /// effect only after a restart.
    pub needs_restart: Vec<String>,
    /// The keys that have changed in the file, but are overridden by a cluster-wide value.
    pub overridden: Vec<String>,
    /// Doubtful combinations of values, and effects on connected or anonymous clients.
    #[serde(default)]
    pub warnings: Vec<String>,
}
