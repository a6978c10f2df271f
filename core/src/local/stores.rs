//! Creates, opens and deletes the Raft stores of a core.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_model::ids::NodeId;
use quorate_raft_store::{Engine, StoreError};

use crate::local::error::NodeError;
use crate::local::identity::NodeIdentity;
use crate::local::platform::{DiskError, Platform, run_blocking};

pub(crate) struct Stores {
    platform: Arc<dyn Platform>,
    /// The store created for a new node ID during a join, held open until that ID is in use.
    prepared: Mutex<Option<(NodeId, Arc<dyn Engine>)>>,
}

impl Stores {
    pub(crate) fn new(platform: Arc<dyn Platform>) -> Self {
        Self {
            platform,
            prepared: Mutex::default(),
        }
    }

    /// Creates an empty store for a new node ID before the node switches to that ID, so that a
    /// missing store later always means data loss. The store stays open for `open_store`.
    pub(crate) async fn create_store(self: &Arc<Self>, node: NodeId) -> Result<(), NodeError> {
        let stores = Arc::clone(self);
        run_blocking(&self.platform, move |platform| {
            // The node may crash before it switches, and then take another ID.
            platform.mark_store_for_discard(node)?;
            let store = platform.open_store(node)?;
            store.sync()?;
            *stores.prepared.lock() = Some((node, store));
            Ok(())
        })
        .await
    }

    /// Opens the store of `node`, reusing the handle from `create_store` if there is one.
    pub(crate) fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        match self.prepared.lock().take() {
            Some((prepared_for, store)) if prepared_for == node => Ok(store),
            _ => self.platform.open_store(node),
        }
    }

    /// Deletes the stores that this node has given up, or has prepared and not used.
    pub(crate) async fn discard_former_stores(
        &self,
        identity: &NodeIdentity,
    ) -> Result<(), DiskError> {
        let current_node = identity.store_owner();
        run_blocking(&self.platform, move |platform| {
            platform.discard_stores_except(current_node)
        })
        .await
    }
}

/// The owner of a store that `identity` does not account for, if there is one. Such a store may be
/// the only copy of a cluster. The stores that a join or a recovery prepares do not count.
pub(crate) fn find_unknown_store(
    platform: &dyn Platform,
    identity: &NodeIdentity,
) -> Result<Option<NodeId>, DiskError> {
    let joining = identity.pending_join.as_ref().map(|pending| pending.node);
    let known = [identity.store_owner(), joining];
    let mut owners = platform.store_owners()?.into_iter();
    Ok(owners.find(|owner| owner.is_real_node() && !known.contains(&Some(*owner))))
}
