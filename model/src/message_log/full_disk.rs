//! Disk-full alarms for the message log. Each core raises its own alarm by adding a key to the
//! cluster-wide settings. Every node sees the key in its view, and stops appending messages until
//! the alarm is cleared.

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

    /// Whether appends are currently suspended. Alarms of cores that are down are ignored.
    pub fn is_any_active(view: &ClusterView) -> bool {
        let mut members = Self::raised_by(view).filter_map(|node| view.member(node));
        members.any(|member| member.is_up())
    }

    /// The nodes that have raised the disk-full alarm, even if they are now down or removed.
    pub fn raised_by(view: &ClusterView) -> impl Iterator<Item = NodeId> {
        let hex_ids = view.setting_suffixes(SETTING_PREFIX);
        hex_ids.filter_map(|hex_id| u64::from_str_radix(hex_id, 16).map(NodeId::new).ok())
    }
}
