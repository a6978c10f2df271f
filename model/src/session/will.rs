//! MQTT wills, published when a client disconnects abnormally.
//!
//! A will is stored in the replicated cluster state when a node claims the client ID and so becomes
//! its *owner*. The will therefore outlives that node. A node *takes* a will before publishing it,
//! and removes it only afterwards. The names on the arrows are state machine commands:
//!
//! ```text
//! claim ──> stored ── connection lost: TakeWill ────────> taken ── RemoveWill ──> published
//!             |────── client claimed again ─────────────> taken
//!             |────── owner down: OfferWills, TakeWill ─> taken
//!             `────── clean DISCONNECT: RemoveWill ─────> discarded
//! ```
//!
//! A taken will is offered again until it has been removed. Another node can take it only once its
//! publisher is down. The `node_down` event of a client needs the same guarantee, and so does any
//! client event that an object captures. Those are therefore stored as taken wills.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::WillAuthor;
use crate::ids::{Epoch, NodeId, Origin, Revision, Timestamp};
use crate::quota::Charge;
use crate::retained::Message;
use crate::session::client_id::ClientId;
use crate::topic::name::TopicName;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Will {
    pub topic: TopicName,
    /// The payload and properties. `message.expires` is `None`, because the expiry interval,
    /// `expiry_s`, starts only when the will is published.
    pub message: Message,
    pub retain: bool,
    /// The Will Delay Interval: how long the client has to reconnect before the will is published.
    pub delay_s: u32,
    /// The Message Expiry Interval, if the client set one.
    pub expiry_s: Option<u32>,
    /// The client's session is persistent, so a QoS 2 will follows its messages through the log.
    pub is_persistent: bool,
    /// `None` if the will needs no further authorisation.
    pub author: Option<Box<WillAuthor>>,
}

/// A will's row in the table of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredWill {
    /// Identifies the claim that registered the will, by its Raft log index.
    pub epoch: Epoch,
    pub will: Will,
    /// When the will should be published. `None` while the client's owner is up.
    pub due: Option<Timestamp>,
}

/// Identifies a will in commands, notices and the table of taken wills. The order of the fields
/// keeps a client's wills of one kind together, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct WillId {
    pub client: ClientId,
    pub kind: WillKind,
    /// The epoch of the claim whose connection the will is about.
    pub epoch: Epoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum WillKind {
    /// The will that the client sent in its CONNECT.
    Client,
    /// An event is created as a taken will of the client's node. Unlike the client's own will, it
    /// does not delay the client's next claim.
    ConnectedEvent,
    DisconnectedEvent,
}

impl WillId {
    /// The ID of the client's own will, stored by the claim with `epoch`.
    pub const fn of_client(client: ClientId, epoch: Epoch) -> Self {
        Self {
            client,
            kind: WillKind::Client,
            epoch,
        }
    }
}

/// The will of a client's previous connection, which a claim has taken. The claiming node must
/// remove it, after publishing it if it is due.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PreviousWill {
    /// The epoch of the claim that stored the will.
    pub epoch: Epoch,
    /// Its `delay_s` is 0 if the cluster knows that the delay has passed.
    pub will: Will,
}

/// A row of the cluster state's table of the wills that are being published.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct TakenWill {
    pub will: Will,
    pub publisher: Origin,
    pub next_offer: Timestamp,
    /// The nodes whose claim of the client ID waits until the will has been published.
    pub waiters: Box<[NodeId]>,
}

/// Approximate memory of a stored will and its index entry, excluding its strings and message.
const ROW_OVERHEAD_BYTES: usize = 32;
/// The same for a taken will, which is not packed.
const TAKEN_OVERHEAD_BYTES: usize = 448;
const AUTHOR_OVERHEAD_BYTES: usize = 48;

impl Will {
    /// The bytes that a stored will counts towards the quotas, given its [`Self::bytes`].
    pub(crate) fn row_size(client: &ClientId, bytes: usize) -> usize {
        ROW_OVERHEAD_BYTES + client.as_str().len() + bytes
    }

    /// What this will counts towards the quotas while it is stored.
    pub(crate) fn charge(&self, client: &ClientId) -> Charge<'_> {
        (self.user(), Self::row_size(client, self.bytes()) as u64)
    }

    /// The principal against whose quota the will counts.
    pub(crate) fn user(&self) -> Option<&str> {
        Some(self.author.as_ref()?.user.as_ref()?.as_str())
    }

    pub fn bytes(&self) -> usize {
        let author = self.author.as_ref().map_or(0, |author| {
            AUTHOR_OVERHEAD_BYTES + author.user.as_ref().map_or(0, |user| user.as_str().len())
        });
        self.topic.as_str().len() + self.message.bytes() + author
    }
}

impl StoredWill {
    /// The row for a will whose claim was granted by the Raft entry at index `revision`.
    pub(crate) fn new(will: &Will, revision: Revision) -> Self {
        Self {
            epoch: Epoch::new(revision),
            will: will.clone(),
            due: None,
        }
    }

    /// The bytes that this row counts towards the quotas.
    pub(crate) fn size(&self, client: &ClientId) -> usize {
        Will::row_size(client, self.will.bytes())
    }
}

impl TakenWill {
    /// Like `StoredWill::size`.
    pub(crate) fn size(&self, client: &ClientId) -> usize {
        TAKEN_OVERHEAD_BYTES + client.as_str().len() + self.will.bytes()
    }

    pub(crate) fn charge(&self, client: &ClientId) -> Charge<'_> {
        (self.will.user(), self.size(client) as u64)
    }
}
