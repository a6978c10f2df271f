//! Limits what a replicant may change in the message log. It may read any message.
//!
//! Only a sink's own node may pass over its messages (see `state::connectors`).

use std::borrow::Cow;
use std::time::Duration;

use quorate_model::ids::{NodeId, ObjectId};
use quorate_model::message_log::objects::{BulkAction, ObjectOutcomes, ObjectRequest};
use quorate_model::message_log::{ShardCommand, check_replicant_write};
use quorate_model::object::MAX_OBJECTS;
use quorate_model::protocol::feed::FeedRefusal;

use crate::state::connectors::foreign_connectors;
use crate::state::core::Core;

/// A replicant's view can be ahead of this core. After this time, the replicant tries another.
const REVISION_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn check_write(
    core: &Core,
    shard: u8,
    commands: &[ShardCommand],
) -> Result<(), FeedRefusal> {
    let read = core.read_local(|state| {
        let view = state.view();
        let is_session_shard = view.shard_map()?.peers_of(shard).is_some();
        let catalog = if is_session_shard {
            None
        } else {
            Some(view.catalog_of(shard)?)
        };
        Some((catalog, view.cluster_version()))
    });
    let Some((catalog, version)) = read else {
        return Err(FeedRefusal::unavailable(
            "this core does not know the shard yet",
        ));
    };
    check_replicant_write(commands, catalog.as_ref())?;
    if catalog.is_some() && version < 4 && newest_revision(commands) > 0 {
        // A replica of version 3 would not record it.
        return Err(FeedRefusal::unavailable("the upgrade is not finalized"));
    }
    check_revisions(core, commands).await
}

fn newest_revision(commands: &[ShardCommand]) -> u64 {
    let revisions = commands.iter().filter_map(|command| match command {
        ShardCommand::Append { view_revision, .. } => Some(view_revision.get()),
        _ => None,
    });
    revisions.max().unwrap_or(0)
}

/// The readers of a shard wait for the revision of each append, so that revision must exist. It is
/// enough that this core has received its entry, so that a write does not wait for `apply`.
async fn check_revisions(core: &Core, commands: &[ShardCommand]) -> Result<(), FeedRefusal> {
    let newest = newest_revision(commands);
    let received = core.replica().group().wait_for_entry(newest);
    match tokio::time::timeout(REVISION_TIMEOUT, received).await {
        Ok(true) => Ok(()),
        _ => Err(FeedRefusal::unavailable("this core knows no such revision")),
    }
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
        | ObjectRequest::Sizes(_)
        | ObjectRequest::List(_)
        | ObjectRequest::ReadSink(..)
        | ObjectRequest::ReadRewoundSink(..)
        | ObjectRequest::ReadNumberedSink(..)
        | ObjectRequest::AwaitSinks(_)
        | ObjectRequest::Find(_)
        | ObjectRequest::Removed(..)
        | ObjectRequest::Resolve(BulkAction::Count, _) => Ok(()),
        ObjectRequest::Resolve(..) => {
            let detail = String::from("only cores may retry or purge messages");
            Err(FeedRefusal::NotAllowed { detail })
        }
        ObjectRequest::StoreDeadLetters(source, _) => {
            if foreign_connectors(core, node, &[*source]).await?.is_empty() {
                Ok(())
            } else {
                Err(not_assigned())
            }
        }
        ObjectRequest::CommitRewoundSinks(outcomes) => {
            if let Some(own) = own_outcomes(core, node, outcomes, |(_, sink)| sink).await? {
                *request = Cow::Owned(ObjectRequest::CommitRewoundSinks(own));
            }
            Ok(())
        }
        ObjectRequest::CommitSinks(outcomes) => {
            if let Some(own) = own_outcomes(core, node, outcomes, |sink| sink).await? {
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
async fn own_outcomes<T: Clone + Sync>(
    core: &Core,
    node: NodeId,
    outcomes: &[T],
    sink_of: fn(&T) -> &ObjectOutcomes,
) -> Result<Option<Vec<T>>, FeedRefusal> {
    if outcomes.len() > MAX_OBJECTS {
        return Err(FeedRefusal::malformed("too many outcomes in a request"));
    }
    let sinks: Vec<ObjectId> = outcomes.iter().map(|item| sink_of(item).id).collect();
    let foreign = foreign_connectors(core, node, &sinks).await?;
    if foreign.is_empty() {
        return Ok(None);
    }
    let mut own = Vec::new();
    for item in outcomes {
        let sink = sink_of(item);
        if !foreign.contains(&sink.id) {
            own.push(item.clone());
        } else if !sink.unacked.is_empty() || !sink.acked.is_empty() {
            return Err(not_assigned());
        }
    }
    Ok(Some(own))
}

/// The sink may come back to the node, so the request may be tried again.
fn not_assigned() -> FeedRefusal {
    FeedRefusal::unavailable("the sink or source is assigned to another node")
}
