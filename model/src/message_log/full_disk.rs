use crate::ids::NodeId;
use crate::state::command::Command;
use crate::state::view::ClusterView;

/// Where the state has them, by their nodes.
const SETTING: &str = "messages.full_disk.";

/// That the disk of a core is nearly full, as all nodes are told that write to the message log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullDisk {
    key: String,
}

impl FullDisk {
    pub fn of(node: NodeId) -> Self {
        let key = format!("{SETTING}{node}");
        Self { key }
    }

    pub fn begins(&self) -> Command {
        Command::SetSetting {
            key: self.key.clone(),
            value: String::new(),
        }
    }

    pub fn over(&self) -> Command {
        Command::RemoveSetting {
            key: self.key.clone(),
        }
    }

    pub fn is_told(&self, view: &ClusterView) -> bool {
        view.setting(&self.key).is_some()
    }

    /// Whether the log takes no messages for now. What a core has said that is down does not count.
    pub fn is_any(view: &ClusterView) -> bool {
        let mut members = Self::nodes(view).filter_map(|node| view.member(node));
        members.any(|member| member.is_up())
    }

    /// All that have said so, whatever has become of them.
    pub fn nodes(view: &ClusterView) -> impl Iterator<Item = NodeId> {
        let nodes = view.settings_under(SETTING);
        nodes.filter_map(|node| u64::from_str_radix(node, 16).map(NodeId::new).ok())
    }
}
