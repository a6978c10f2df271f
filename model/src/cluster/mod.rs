//! The cluster's identity, and the types that describe its membership.
//!
//! - `member`, `candidate`, `node_name`: nodes that are members or ask to join.
//! - `memory`: the smallest memory limits among the members.
//! - `token`, `authority`: join tokens and the cluster's certificate authorities.
//! - `probe`: what the Raft nodes exchange to agree on which of them creates a new cluster.
//! - `event`: the membership history shown to operators.
//! - `lease`: the permission to serve clients.
//! - `hints`: which nodes hold acknowledged messages for an unresponsive node.
//! - `profile`, `zone`: what each node reports of its configuration, such as where it runs.
//! - `log_layout`, `shard_map`: which cores store each shard of the message log, and what for.
//! - `alarm`: the disks and shards that have no room for more messages.
//! - `alarm_history`: when each alarm that operators see was active.
//! - `rebalance`: the request to even out the nodes' connections, and its progress.
//! - `clock`: the offset between cluster time and the time of day.
//! - `ban`: MQTT clients, users and addresses that may not connect.
//! - `config`: the configuration keys that are set for all nodes.
//! - `rules`: pure decision functions over these types.

pub mod alarm;
pub mod alarm_history;
pub mod authority;
pub mod ban;
pub mod candidate;
pub mod clock;
pub mod config;
pub mod event;
pub mod hints;
pub mod lease;
pub mod log_layout;
pub mod log_limits;
pub mod member;
pub mod memory;
pub mod node_name;
pub mod probe;
pub mod profile;
pub mod rebalance;
pub mod rules;
pub mod shard_map;
pub mod token;
pub mod zone;

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

use crate::ids::{ClusterId, Timestamp};
use crate::limits::MAX_CLUSTER_NAME_BYTES;
use crate::text::Text;
use crate::validated_text::validated_text;

/// The identity of a cluster, which is fixed when it is formed, and its version.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub name: ClusterName,
    pub formed_at: Timestamp,
    /// See [`crate::version`].
    pub version: u16,
    /// How many cores must vote before a newly formed cluster serves clients. 0 once they have.
    pub awaited_cores: u16,
}

/// A validated cluster name. The character set is restricted because the name is used in the keys
/// of discovery services.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
#[rkyv(bytecheck(verify))]
pub struct ClusterName(#[rkyv(with = Text)] Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a cluster name must be 1 to {MAX_CLUSTER_NAME_BYTES} letters, digits, `_`, `-` or `.`")]
pub struct ClusterNameError;

fn check(name: &str) -> Result<(), ClusterNameError> {
    let valid = is_plain_name(name, MAX_CLUSTER_NAME_BYTES);
    if valid { Ok(()) } else { Err(ClusterNameError) }
}

/// Whether `name` consists of 1 to `max_bytes` letters, digits, `_`, `-` or `.`.
fn is_plain_name(name: &str, max_bytes: usize) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
    (1..=max_bytes).contains(&name.len()) && name.bytes().all(is_allowed)
}

validated_text!(ClusterName, ArchivedClusterName, check, ClusterNameError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_cluster_names() {
        assert_eq!(
            ClusterName::new("quorate-eu_1.x").unwrap().as_str(),
            "quorate-eu_1.x"
        );
        for bad in ["", "a/b", "a b", "é", &"x".repeat(65)] {
            assert_eq!(ClusterName::new(bad), Err(ClusterNameError), "{bad:?}");
        }
    }
}
