//! What one node alone has to know of an entry. Everybody else is told nothing of it, so
//! it is no [`Change`](crate::state::change::Change).

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Epoch;
use crate::session::client_id::ClientId;
use crate::session::will::Will;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Notice {
    /// Another node serves the client from now on, under that epoch: whatever this one has
    /// of it is over.
    Taken { client: ClientId, epoch: Epoch },
    /// The will is due, and nobody publishes it yet.
    WillDue {
        client: ClientId,
        #[rkyv(with = AsBox)]
        will: Will,
        epoch: Epoch,
    },
    /// The client that this node serves under that epoch has to go.
    Kicked { client: ClientId, epoch: Epoch },
    /// It has come to another node, which waits until this one has left its session.
    Wanted { client: ClientId, epoch: Epoch },
    /// Its session has been left, and this node waits for that.
    Left { client: ClientId },
}

/// What a notice takes besides its texts, about.
const NOTICE_BYTES: usize = 64;

impl Notice {
    /// About as much as it takes in memory, and on the way.
    pub fn weight(&self) -> usize {
        let (client, will) = match self {
            Self::Taken { client, .. }
            | Self::Kicked { client, .. }
            | Self::Wanted { client, .. }
            | Self::Left { client } => (client, 0),
            Self::WillDue { client, will, .. } => (client, will.bytes()),
        };
        NOTICE_BYTES + client.as_str().len() + will
    }
}
