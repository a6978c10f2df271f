//! MQTT wills, published when a client disconnects abnormally.
//!
//! A will is stored in the cluster state when a node claims (takes ownership of) the client ID, so
//! it outlives that node. Only the node that removes it from the state publishes it.
//!
//! ```text
//! ClaimWithWill ──> stored ── connection lost: TakeWill ──────────> the owner publishes it
//!                     |────── client claimed again ───────────────> the new owner does
//!                     `────── owner down: OfferWills, TakeWill ───> another node does
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, Revision, Timestamp};
use crate::retained::Message;
use crate::session::client_id::ClientId;
use crate::topic::name::TopicName;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Will {
    pub topic: TopicName,
    /// Its `expires` is `None`: the expiry interval, `expiry_s`, starts only when the will is
    /// published.
    pub message: Message,
    pub retain: bool,
    /// The Will Delay Interval: how long the client has to reconnect before the will is published.
    pub delay_s: u32,
    pub expiry_s: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct StoredWill {
    /// Identifies the claim that registered the will, by its Raft log index.
    pub epoch: Epoch,
    pub will: Will,
    /// When the will should be published. `None` while the client's owner is up.
    pub due: Option<Timestamp>,
}

/// Approximate size of a table row, excluding its client ID, topic and message.
const ROW_OVERHEAD_BYTES: usize = 96;

impl Will {
    pub(crate) fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.message.bytes()
    }
}

impl StoredWill {
    /// The will of a claim granted at `revision`.
    pub(crate) fn new(will: &Will, revision: Revision) -> Self {
        Self {
            epoch: Epoch::new(revision),
            will: will.clone(),
            due: None,
        }
    }

    /// The bytes that this row counts towards `MAX_WILL_BYTES`.
    pub(crate) fn size(&self, client: &ClientId) -> usize {
        ROW_OVERHEAD_BYTES + client.as_str().len() + self.will.bytes()
    }
}
