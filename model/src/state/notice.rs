//! Notifications that applying a Raft entry produces for a single node, unlike a
//! [`Change`](crate::state::change::Change), which goes to all nodes.

use rkyv::with::AsBox;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, Revision};
use crate::session::client_id::ClientId;
use crate::session::will::{Will, WillId};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Notice {
    /// Another node now owns the client under `epoch`, or its session has been transferred. The
    /// recipient must drop its copy of the session. The client can be connected there only if the
    /// recipient was suspended.
    TakenOver { client: ClientId, epoch: Epoch },
    /// A will is due. The recipient should try to take it, and publish it only if that succeeds.
    WillDue {
        #[rkyv(with = AsBox)]
        will: Will,
        id: WillId,
    },
    /// The client's session was dropped or has expired. The recipient, which owns the client under
    /// `epoch`, must disconnect it.
    Kicked { client: ClientId, epoch: Epoch },
    /// The client has connected to another node, which waits for the recipient to close the old
    /// connection and then release the client or leave its session. `epoch` is the recipient's own.
    HandoverRequested { client: ClientId, epoch: Epoch },
    /// The recipient's claim need not wait any longer, as of `revision`.
    HandoverComplete {
        client: ClientId,
        revision: Revision,
        /// The owner's epoch, if there is an owner.
        current: Option<Epoch>,
    },
}

/// Approximate size of a notice, excluding its variable-length fields.
const NOTICE_OVERHEAD_BYTES: usize = 64;

impl Notice {
    /// The client that the notice is about.
    pub const fn client(&self) -> &ClientId {
        match self {
            Self::TakenOver { client, .. }
            | Self::Kicked { client, .. }
            | Self::HandoverRequested { client, .. }
            | Self::HandoverComplete { client, .. } => client,
            Self::WillDue { id, .. } => &id.client,
        }
    }

    /// Approximate size in memory and on the wire, in bytes.
    pub fn size_bytes(&self) -> usize {
        let will_bytes = match self {
            Self::WillDue { will, .. } => will.bytes(),
            _ => 0,
        };
        NOTICE_OVERHEAD_BYTES + self.client().as_str().len() + will_bytes
    }
}
