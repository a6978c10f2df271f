//! Limits what a replicant may change in the message log. It may read any message.
//!
//! Only a sink's own node may pass over its messages. Workers are not fenced, so that includes a
//! node that has just lost the sink, and still has its last checkpoint to commit.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{NodeId, ObjectId, Timestamp};
use quorate_model::message_log::objects::{BulkAction, ObjectOutcomes, ObjectRequest};
use quorate_model::message_log::{ShardCommand, check_replicant_write};
use quorate_model::object::{Catalog, MAX_OBJECTS, placement_weight};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::ClusterState;

use crate::message_log::shards::object_shard;
use crate::state::core::Core;

/// How long after a node has begun to serve the previous nodes of its sinks may still commit.
const HANDOVER_MS: u64 = 30_000;
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn check_write(
    core: &Core,
    shard: u8,
    commands: &[ShardCommand],
) -> Result<(), FeedRefusal> {
    let Some(object_shard) = object_shard(core) else {
        return Err(FeedRefusal::unavailable("this core knows no shards yet"));
    };
    if shard != object_shard {
        return check_replicant_write(commands, None);
    }
    let catalog = core.read_local(|state| state.view().catalog().clone());
    check_replicant_write(commands, Some(&catalog))
}

/// Refuses the request, or removes the parts that `node` may not ask for.
pub(super) async fn restrict_request(
    core: &Core,
    node: NodeId,
    request: &mut Cow<'_, ObjectRequest>,
) -> Result<(), FeedRefusal> {
    match &**request {
        ObjectRequest::Seek(..)
        | ObjectRequest::Read(_)
        | ObjectRequest::Stats(_)
        | ObjectRequest::List(_)
        | ObjectRequest::ReadSink(..)
        | ObjectRequest::AwaitSinks(_)
        | ObjectRequest::Find(_)
        | ObjectRequest::Resolve(BulkAction::Count, _) => Ok(()),
        ObjectRequest::Resolve(..) => {
            let detail = String::from("only cores may retry or purge messages");
            Err(FeedRefusal::NotAllowed { detail })
        }
        ObjectRequest::Skip(sink, _) => {
            if foreign_sinks(core, node, &[*sink]).await?.is_empty() {
                Ok(())
            } else {
                Err(not_assigned())
            }
        }
        ObjectRequest::CommitSinks(outcomes) => {
            if let Some(own) = own_outcomes(core, node, outcomes).await? {
                *request = Cow::Owned(ObjectRequest::CommitSinks(own));
            }
            Ok(())
        }
    }
}

/// Returns `None` if all outcomes are the node's own.
///
/// A mere cursor of another node's sink is left out, because a node sends the cursors of all its
/// sinks together. Pending messages cannot be: the worker's next cursor would pass them.
async fn own_outcomes(
    core: &Core,
    node: NodeId,
    outcomes: &[ObjectOutcomes],
) -> Result<Option<Vec<ObjectOutcomes>>, FeedRefusal> {
    if outcomes.len() > MAX_OBJECTS {
        return Err(FeedRefusal::malformed("too many outcomes in a request"));
    }
    let sinks: Vec<ObjectId> = outcomes.iter().map(|sink| sink.id).collect();
    let foreign = foreign_sinks(core, node, &sinks).await?;
    if foreign.is_empty() {
        return Ok(None);
    }
    let mut own = Vec::new();
    for sink in outcomes {
        if !foreign.contains(&sink.id) {
            own.push(sink.clone());
        } else if !sink.unacked.is_empty() || !sink.acked.is_empty() {
            return Err(not_assigned());
        }
    }
    Ok(Some(own))
}

/// Those of `sinks` that `node` may not work on.
async fn foreign_sinks(
    core: &Core,
    node: NodeId,
    sinks: &[ObjectId],
) -> Result<BTreeSet<ObjectId>, FeedRefusal> {
    let now = core.entry_time();
    let local = core.read_local(|state| Placement::of(state, now));
    if sinks.iter().all(|sink| local.allows(node, *sink)) {
        return Ok(BTreeSet::new());
    }
    // The node's view may be ahead of this core's.
    let current = core.read_with_timeout(METADATA_TIMEOUT, |state| Placement::of(state, now));
    let current = current.await.map_err(FeedRefusal::unavailable)?.value;
    let sinks = sinks.iter().copied();
    Ok(sinks.filter(|sink| !current.allows(node, *sink)).collect())
}

/// The sink may come back to the node, so the request may be tried again.
fn not_assigned() -> FeedRefusal {
    FeedRefusal::unavailable("the sink is assigned to another node")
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

    fn allows(&self, node: NodeId, sink: ObjectId) -> bool {
        let Some(object) = self.catalog.get(sink) else {
            // The request has no effect on a deleted sink.
            return self.catalog.is_deleted(sink);
        };
        let weight = |node| placement_weight(node, object.name.as_str());
        let mut others = self.established.iter();
        others.all(|other| weight(*other) <= weight(node))
    }
}
