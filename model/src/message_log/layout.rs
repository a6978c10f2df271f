use crate::ids::NodeId;
use crate::state::command::Command;
use crate::state::view::ClusterView;

/// Where the state has it.
const SETTING: &str = "messages.shards";

/// How the message log is divided. Decided with the cluster itself, and never again: where a
/// message is depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLayout {
    pub shards: u8,
    /// The one core that begins the shards.
    pub founder: NodeId,
}

impl LogLayout {
    /// None where the cluster is not formed yet.
    pub fn of(view: &ClusterView) -> Option<Self> {
        let (shards, founder) = view.setting(SETTING)?.split_once(' ')?;
        Some(Self {
            shards: shards.parse().ok()?,
            founder: NodeId::new(u64::from_str_radix(founder, 16).ok()?),
        })
    }

    pub fn to_command(self) -> Command {
        Command::SetSetting {
            key: SETTING.to_owned(),
            value: format!("{} {}", self.shards, self.founder),
        }
    }
}
