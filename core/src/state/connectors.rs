//! Decides which node may record the progress of a sink or source.
//!
//! Workers are not fenced, so that includes a node that has just lost the connector, and still has
//! its last checkpoint or position to commit.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{NodeId, ObjectId, Timestamp};
use quorate_model::object::{ConnectorPlacement, HANDOVER_MS};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::ClusterState;

use crate::state::core::Core;

const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// Those of the sinks or sources `ids` that `node` may not work on.
pub(crate) async fn foreign_connectors(
    core: &Core,
    node: NodeId,
    ids: &[ObjectId],
) -> Result<BTreeSet<ObjectId>, FeedRefusal> {
    let now = core.entry_time();
    let local = core.read_local(|state| Permissions::of(state, now));
    if ids.iter().all(|id| local.allows(node, *id)) {
        return Ok(BTreeSet::new());
    }
    // The node's view may be ahead of this core's.
    let current = core.read_with_timeout(METADATA_TIMEOUT, |state| Permissions::of(state, now));
    let current = current.await.map_err(FeedRefusal::unavailable)?.value;
    let ids = ids.iter().copied();
    Ok(ids.filter(|id| !current.allows(node, *id)).collect())
}

struct Permissions {
    placement: ConnectorPlacement,
    /// The nodes that have been serving for less than `HANDOVER_MS`.
    new_nodes: BTreeSet<NodeId>,
    now: Timestamp,
}

impl Permissions {
    fn of(state: &ClusterState, now: Timestamp) -> Self {
        let mut new_nodes = BTreeSet::new();
        for (_, event) in state.events() {
            if let EventKind::Up { node, .. } | EventKind::Resumed { node, .. } = &event.kind
                && now.millis_since(event.time) < HANDOVER_MS
            {
                new_nodes.insert(*node);
            }
        }
        Self {
            placement: state.view().connector_placement(),
            new_nodes,
            now,
        }
    }

    fn allows(&self, node: NodeId, id: ObjectId) -> bool {
        let catalog = self.placement.catalog();
        let Some(partition) = catalog.partition(id) else {
            // The request has no effect on a deleted connector.
            return catalog.is_deleted(id);
        };
        if let Some(relocation) = catalog.relocation(id)
            && relocation.from == node
            && relocation.is_recent(self.now)
        {
            return true;
        }
        // The nodes of one generation are trusted alike, because each change shifts their turns.
        let preferred = self.placement.preferred_to(node, &partition.object);
        let established = preferred.filter(|other| !self.new_nodes.contains(other));
        let is_relocated = catalog.relocation(id).is_some() && partition.count > 1;
        established.count() < usize::from(partition.count) + usize::from(is_relocated)
    }
}
