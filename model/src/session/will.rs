//! What is published for a client that went without a goodbye.
//!
//! The cluster keeps it along with the claim of the client, so that it outlives the node
//! that serves it. Whoever takes it out publishes it: there is one who does.
//!
//! ```text
//! ClaimWithWill ──> kept ── the connection breaks: TakeWill ─────────────> its node publishes
//!                    |───── another claim: Inherited ────────────────────> the claimer does
//!                    `───── the node is down: due ── OfferWills, TakeWill ─> some other does
//! ```

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, Revision, Timestamp};
use crate::retained::Message;
use crate::session::client_id::ClientId;
use crate::topic::name::TopicName;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Will {
    pub topic: TopicName,
    /// Expires never: that begins to count when it is published.
    pub message: Message,
    pub retain: bool,
    /// How long the client has to come back.
    pub delay_s: u32,
    pub expiry_s: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct StoredWill {
    /// Of the claim that it came with.
    pub epoch: Epoch,
    pub will: Will,
    /// From when on a node is to publish it; none while the one lives that serves the client.
    pub due: Option<Timestamp>,
}

/// What a row of the table takes besides its texts and bytes, about.
const ROW_BYTES: usize = 96;

impl Will {
    pub(crate) fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.message.bytes()
    }
}

impl StoredWill {
    /// That of a claim which is made in that entry.
    pub(crate) fn of(will: &Will, revision: Revision) -> Self {
        Self {
            epoch: Epoch::new(revision),
            will: will.clone(),
            due: None,
        }
    }

    /// What the row counts against the bound of all wills.
    pub(crate) fn weight(&self, client: &ClientId) -> usize {
        ROW_BYTES + client.as_str().len() + self.will.bytes()
    }
}
