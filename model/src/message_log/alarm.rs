//! Alarms that make brokers refuse the messages for which the message log has no room. A core
//! raises one by adding a key to the cluster-wide settings, which every node has in its view.

use crate::ids::NodeId;
use crate::message_log::ReplicaState;
use crate::state::command::Command;
use crate::state::view::ClusterView;

/// Prefix of all setting keys. One of the other two prefixes follows.
const SETTING_PREFIX: &str = "messages.full_";
/// The core's node ID follows in hexadecimal.
const DISK_PREFIX: &str = "disk.";
/// The shard's number follows.
const SHARD_PREFIX: &str = "shard.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogAlarm {
    key: String,
}

impl LogAlarm {
    /// A core's disk is nearly full.
    pub fn full_disk(node: NodeId) -> Self {
        let key = format!("{SETTING_PREFIX}{DISK_PREFIX}{node}");
        Self { key }
    }

    /// Sessions still need the messages that fill a shard's part of `sessions.max_log_bytes`.
    pub fn full_shard(shard: u8) -> Self {
        let key = format!("{SETTING_PREFIX}{SHARD_PREFIX}{shard}");
        Self { key }
    }

    pub fn raise_command(&self) -> Command {
        Command::SetSetting {
            key: self.key.clone(),
            value: String::new(),
        }
    }

    pub fn clear_command(&self) -> Command {
        Command::RemoveSetting {
            key: self.key.clone(),
        }
    }

    pub fn is_raised(&self, view: &ClusterView) -> bool {
        view.setting(&self.key).is_some()
    }

    /// Whether appends are suspended, because a shard is full or has no majority of replicas with
    /// room on their disks.
    pub fn is_log_full(view: &ClusterView) -> bool {
        // This runs for each publish, so the shards are examined only while there is an alarm.
        if view.setting_suffixes(SETTING_PREFIX).next().is_none() {
            return false;
        }
        let mut shards = view
            .log_layout()
            .into_iter()
            .flat_map(|layout| layout.shards());
        shards.any(|(number, shard)| {
            let replicas = || shard.nodes(ReplicaState::is_assigned);
            let is_full = |node: &NodeId| Self::full_disks(view).any(|full| full == *node);
            let full = replicas().filter(is_full).count();
            full > 0 && 2 * full >= replicas().count() || Self::full_shard(number).is_raised(view)
        })
    }

    /// The nodes that have raised the disk alarm, even if they are now down or removed.
    pub fn full_disks(view: &ClusterView) -> impl Iterator<Item = NodeId> {
        let suffixes = view.setting_suffixes(SETTING_PREFIX);
        let hex_ids = suffixes.filter_map(|suffix| suffix.strip_prefix(DISK_PREFIX));
        hex_ids.filter_map(|hex_id| u64::from_str_radix(hex_id, 16).map(NodeId::new).ok())
    }
}
