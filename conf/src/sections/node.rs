//! The `[node]` section.

use std::path::PathBuf;

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::zone::Zone;
use toml::Value;

use super::declare::section;
use crate::diagnostics::{ConfigError, Problem};
use crate::value::byte_size::ByteSize;
use crate::value::secret::Secret;
use crate::value::syntax::{
    Syntax, ValueType, items_of, node_name, path, secret, size, string, text_of, to_problem,
    unknown_value,
};

/// A smaller limit would leave an idle node under memory pressure.
const MIN_MEMORY_LIMIT_BYTES: u64 = 64 * 1024 * 1024;

/// The value of `node.max_memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    /// The limit of the process's cgroup, or else the machine's physical memory.
    Auto,
    Off,
    Size(ByteSize),
}

section! {
    /// The identity of this node, its resources and its credentials for joining a cluster.
    pub struct NodeConfig {
        /// Unique name of this node, as NAME@HOST. HOST is an IP address or domain name at which
        /// other nodes can reach it. The name cannot be changed once the node has data.
        #[key(string(node_name), default = "quorate@127.0.0.1")]
        pub name: NodeName,

        /// Roles of this node: "core", "replicant" or both. A core is a Raft member and stores the
        /// cluster state and the message log. A replicant serves MQTT clients.
        #[key(Syntax::new(ValueType::StringList, roles), default = ["core", "replicant"])]
        pub roles: Roles,

        /// Availability zone or rack of this node. If the cores are in at least three zones, none
        /// of which has half of them, the cluster survives the loss of any one zone. A node prefers
        /// the cores of its own zone for its feed and for reading backlogs. Unset by default.
        #[key(string(zone).optional(), example = "eu-west-1a")]
        pub zone: Option<Zone>,

        /// Directory for the node's persistent data. A relative path is resolved against the
        /// working directory.
        #[key(path(), default = "quorate-data")]
        pub data_dir: PathBuf,

        /// Memory that a node with MQTT listeners tries to stay within: a size, "off", or "auto"
        /// for the limit of its cgroup or else the machine's physical memory. At 70% the node
        /// disconnects the clients that hold the most memory, at 85% it refuses connections and
        /// subscriptions beyond a small reserve, and at 92% it pauses publishers. On any node, it
        /// also bounds the message log's index, and the cluster's quotas that are "auto".
        #[key(Syntax::new(ValueType::Size, memory_limit), default = "auto")]
        pub max_memory: MemoryLimit,

        /// Secret shared by the cores, given inline or as file:///PATH. It admits a node with any
        /// roles without a join token, so do not give it to replicants. It must have at least 16
        /// bytes unless the transport is loopback-only. Required on cores unless
        /// cluster.discovery_strategy is "manual". Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/cookie")]
        pub cookie: Option<Secret>,

        /// Secret that admits nodes whose only role is replicant, given inline or as file:///PATH.
        /// Set the same value on all cores and replicants. It must differ from node.cookie, and
        /// have at least 16 bytes unless the transport is loopback-only. Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/replicant-secret")]
        pub replicant_secret: Option<Secret>,

        /// Join token that admits a replicant to the cluster, given inline or as file:///PATH.
        /// Create one with `quorate token create --role replicant` on a core. Keep it valid: the
        /// node needs it again if it is removed after cluster.autoclean. Not needed if
        /// node.replicant_secret is set. Unset by default.
        #[key(secret().optional(), example = "file:///etc/quorate/token")]
        pub token: Option<Secret>,
    }
}

fn memory_limit(value: &Value) -> Result<(MemoryLimit, Value), ConfigError> {
    match &*text_of(value) {
        "auto" => Ok((MemoryLimit::Auto, value.clone())),
        "off" => Ok((MemoryLimit::Off, value.clone())),
        _ => {
            let limit = size(MIN_MEMORY_LIMIT_BYTES..=u64::MAX)
                .parse(value)
                .map_err(|error| error.or_hint("`auto` and `off` are also accepted"))?;
            Ok((MemoryLimit::Size(limit), Value::from(limit.to_string())))
        }
    }
}

/// Two spellings of one zone would overstate what the cluster survives.
fn zone(text: &str) -> Result<Zone, Problem> {
    Zone::new(text.to_ascii_lowercase()).map_err(to_problem)
}

fn roles(value: &Value) -> Result<(Roles, Value), ConfigError> {
    const NAMES: [&str; 2] = ["core", "replicant"];
    let given = items_of(value);
    if let Some(unknown) = given.iter().find(|name| !NAMES.contains(&name.as_str())) {
        return Err(unknown_value(unknown, &NAMES).into());
    }
    let mut names = NAMES.to_vec();
    names.retain(|name| given.iter().any(|item| item.as_str() == *name));
    let roles = match names[..] {
        [] => {
            let hint = "set node.roles to [\"core\"], or remove it to use both roles";
            return Err(Problem::new("at least one role is required")
                .with_hint(hint)
                .into());
        }
        ["core"] => Roles::Core,
        ["replicant"] => Roles::Replicant,
        _ => Roles::Both,
    };
    Ok((roles, Value::from(names)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_that_differ_only_in_case_are_one_zone() {
        assert_eq!(zone("EU-West-1a").ok(), Zone::new("eu-west-1a").ok());
    }
}
