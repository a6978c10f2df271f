//! What a roll call asks of the cores and of the clients' nodes.

use quorate_model::ids::{NodeId, ObjectId};
use serde::{Deserialize, Serialize};

use crate::contract::Attempt;

/// Its reads are linearizable. A call names at most [`ClientPage::MAX_CLIENTS`] clients, by their
/// stored IDs.
pub trait ClientDirectory: Send + Sync {
    /// The connected clients from the ID `from` on.
    fn list(&self, from: String) -> Attempt<'_, ClientPage>;

    fn look_up(&self, clients: Vec<String>) -> Attempt<'_, ClientEpochs>;

    /// Has `node` store a `connected` event in `sink` for each of `clients` that it still serves.
    fn repeat_connected(
        &self,
        node: NodeId,
        sink: ObjectId,
        clients: Vec<String>,
    ) -> Attempt<'_, ()>;
}

/// Offline clients count towards its limits, so a page can be empty and still have a successor.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClientPage {
    pub clients: Vec<ConnectedClient>,
    /// Where the next page starts. `None` after the last.
    pub next: Option<String>,
}

impl ClientPage {
    pub const MAX_CLIENTS: usize = 1_000;
    /// A page ends once its client IDs have this size.
    pub const MAX_BYTES: usize = 64 << 10;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ConnectedClient {
    pub id: String,
    pub node: u64,
    pub epoch: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ClientEpochs {
    /// The cluster has issued no higher epoch.
    pub revision: u64,
    /// In the order of the request. `None` for a client that is not connected.
    pub epochs: Vec<Option<u64>>,
}
