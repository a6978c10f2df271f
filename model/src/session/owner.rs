//! The record of which node currently owns an MQTT client ID, and so may serve that client.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::ids::{Epoch, Incarnation, NodeId, Origin};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Owner {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Increases each time a node claims the client ID. Commands that carry an older epoch are
    /// rejected.
    pub epoch: Epoch,
    /// The principal that holds the client ID, or `None` for an anonymous client.
    pub user: Option<UserName>,
    /// False once the node has reported that the client's connection is closed. The node cannot
    /// serve the client again without a new claim, so other nodes need not wait for it.
    pub is_connected: bool,
    /// The nodes that wait for the owner to close the client's connection. Empty unless
    /// `is_connected`.
    pub waiters: Box<[NodeId]>,
}

impl Owner {
    pub(crate) const fn origin(&self) -> Origin {
        Origin {
            node: self.node,
            incarnation: self.incarnation,
        }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_ref().map(UserName::as_str)
    }
}
