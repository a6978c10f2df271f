//! Disk-full alarms for the message log. Each core raises its own alarm by adding a key to the
//! cluster-wide settings. Every node sees the keys in its view, and stops appending messages while
//! no majority of the cores has room.

use crate::ids::NodeId;
use crate::state::command::Command;
use crate::state::view::ClusterView;

/// Prefix of the setting keys; the core's node ID follows in hexadecimal.
const SETTING_PREFIX: &str = "messages.full_disk.";

/// The alarm that reports that one core's disk is nearly full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullDisk {
    key: String,
}

impl FullDisk {
    pub fn for_node(node: NodeId) -> Self {
        let key = format!("{SETTING_PREFIX}{node}");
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

    /// Whether appends are suspended, because the cores without an alarm are not a majority.
    pub fn is_log_full(view: &ClusterView) -> bool {
        let flagged = Self::raised_by(view).filter_map(|node| view.member(node));
        let full = flagged.filter(|member| member.is_staying_core()).count();
        // This runs for each publish, so the members are counted only while there is an alarm.
        let cores = || view.members().filter(|member| member.is_staying_core());
        full > 0 && 2 * full >= cores().count()
    }

    /// The nodes that have raised the disk-full alarm, even if they are now down or removed.
    pub fn raised_by(view: &ClusterView) -> impl Iterator<Item = NodeId> {
        let hex_ids = view.setting_suffixes(SETTING_PREFIX);
        hex_ids.filter_map(|hex_id| u64::from_str_radix(hex_id, 16).map(NodeId::new).ok())
    }
}
