//! The shard layout of the message log, stored as a setting in the replicated cluster state.

use crate::ids::NodeId;
use crate::state::command::Command;
use crate::state::view::ClusterView;

/// Key of the setting. Its value is the shard count and the founder's hexadecimal node ID,
/// separated by a space.
const SETTING_KEY: &str = "messages.shards";

/// How the message log is sharded. It is fixed when the cluster is formed, because it determines
/// which shard holds a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLayout {
    pub shards: u8,
    /// The one node that initialises the Raft groups of the shards.
    pub founder: NodeId,
}

impl LogLayout {
    /// Returns `None` before the cluster is formed.
    pub fn from_view(view: &ClusterView) -> Option<Self> {
        let (shards, founder) = view.setting(SETTING_KEY)?.split_once(' ')?;
        Some(Self {
            shards: shards.parse().ok()?,
            founder: NodeId::new(u64::from_str_radix(founder, 16).ok()?),
        })
    }

    pub fn to_command(self) -> Command {
        Command::SetSetting {
            key: SETTING_KEY.to_owned(),
            value: format!("{} {}", self.shards, self.founder),
        }
    }
}
