//! The record of which node currently owns an MQTT client ID, and so may serve that client.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::ids::{Epoch, Incarnation, NodeId};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Owner {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Increases each time a node claims the client ID. Commands that carry an older epoch are
    /// rejected.
    pub epoch: Epoch,
    /// The principal that holds the client ID, or `None` for an anonymous client.
    pub user: Option<UserName>,
}

impl Owner {
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_ref().map(UserName::as_str)
    }
}
