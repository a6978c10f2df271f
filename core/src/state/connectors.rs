//! Decides which node may record the progress of a sink or source.
//!
//! Workers are not fenced, so that includes a node that has just lost the connector, and still has
//! its last checkpoint or position to commit.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{NodeId, ObjectId, Timestamp};
use quorate_model::object::{Catalog, placement_weight};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::ClusterState;

use crate::state::core::Core;

/// How long after a node has begun to serve the previous nodes of its connectors may still commit.
const HANDOVER_MS: u64 = 30_000;
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// Those of the sinks or sources `ids` that `node` may not work on.
pub(crate) async fn foreign_connectors(
    core: &Core,
    node: NodeId,
    ids: &[ObjectId],
) -> Result<BTreeSet<ObjectId>, FeedRefusal> {
    let now = core.entry_time();
    let local = core.read_local(|state| Placement::of(state, now));
    if ids.iter().all(|id| local.allows(node, *id)) {
        return Ok(BTreeSet::new());
    }
    // The node's view may be ahead of this core's.
    let current = core.read_with_timeout(METADATA_TIMEOUT, |state| Placement::of(state, now));
    let current = current.await.map_err(FeedRefusal::unavailable)?.value;
    let ids = ids.iter().copied();
    Ok(ids.filter(|id| !current.allows(node, *id)).collect())
}

struct Placement {
    catalog: Catalog,
    /// The nodes that have been serving for at least `HANDOVER_MS`.
    established: BTreeSet<NodeId>,
}

impl Placement {
    fn of(state: &ClusterState, now: Timestamp) -> Self {
        let view = state.view();
        let serving = view.members().filter(|member| member.is_serving());
        let mut established: BTreeSet<NodeId> = serving.map(|member| member.id).collect();
        for (_, event) in state.events() {
            if let EventKind::Up { node, .. } | EventKind::Resumed { node, .. } = &event.kind
                && now.millis_since(event.time) < HANDOVER_MS
            {
                established.remove(node);
            }
        }
        Self {
            catalog: view.catalog().clone(),
            established,
        }
    }

    fn allows(&self, node: NodeId, id: ObjectId) -> bool {
        let Some(object) = self.catalog.get(id) else {
            // The request has no effect on a deleted connector.
            return self.catalog.is_deleted(id);
        };
        let weight = |node| placement_weight(node, object.name.as_str());
        let mut others = self.established.iter();
        others.all(|other| weight(*other) <= weight(node))
    }
}
