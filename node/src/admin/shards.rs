//! The number of the message log's session shards: `/api/v1/cluster/shards`.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use quorate_admin::JsonBody;
use quorate_admin::api::{Problem, ResizeProgress, ResizeRequest, ResizeStage, SessionShards};
use quorate_model::cluster::log_layout::ReplicaState;
use quorate_model::cluster::shard_map::{ResizePhase, ResizeStep};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use utoipa_axum::routes;

use super::access::require_finalized;
use super::caller::Caller;
use super::local_node::{HandlerState, LocalNode, Router};
use super::problems;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(session_shards))
        .routes(routes!(resize_log))
}

/// Get the shards that store messages for persistent sessions, and the progress of any resize.
#[utoipa::path(
    get, path = "/api/v1/cluster/shards", tag = "cluster",
    responses((status = OK, body = SessionShards), Problem)
)]
async fn session_shards(State(node): HandlerState) -> Result<Json<SessionShards>, Problem> {
    describe(&node)
}

/// Start replacing the session shards by a different number of new ones. The cluster completes this
/// by itself, also after failures. It also adds object shards, until there are as many. Asking for the
/// present number does only that.
#[utoipa::path(
    post, path = "/api/v1/cluster/shards/resize", tag = "cluster",
    request_body = ResizeRequest,
    responses((status = OK, body = SessionShards), Problem)
)]
async fn resize_log(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(ResizeRequest { shards }): JsonBody<ResizeRequest>,
) -> Result<Json<SessionShards>, Problem> {
    require_finalized(&node, "the message log cannot be resized").await?;
    let command = Command::ResizeLog(Box::new(ResizeStep::Prepare { shards }));
    node.commit(&caller, "cluster.resize", shards.to_string(), command)
        .await?;
    describe(&node)
}

fn describe(node: &LocalNode) -> Result<Json<SessionShards>, Problem> {
    let shards = node.view(|view| {
        let map = view.shard_map()?;
        Some(SessionShards {
            current: map.current().shards.clone().collect(),
            closed: map.closed_shards().collect(),
            objects: map.object_shards().collect(),
            available: map.available(),
            resize: map
                .phase()
                .map(|phase| progress(view, &phase, map.target() as u8)),
        })
    })?;
    shards.map(Json).ok_or_else(problems::not_in_cluster)
}

fn progress(view: &ClusterView, phase: &ResizePhase, target: u8) -> ResizeProgress {
    let (stage, new_shards) = match phase {
        ResizePhase::Preparing(shards) => (ResizeStage::Replicating, shards.clone()),
        ResizePhase::Closing(_) => (ResizeStage::Switching, 0..0),
    };
    let placements = new_shards.filter_map(|shard| view.log_layout()?.shard(shard));
    let cores = placements.flat_map(|shard| shard.nodes(|state| state != ReplicaState::Active));
    let names = cores.filter_map(|core| Some(view.member(core)?.name.to_string()));
    ResizeProgress {
        target,
        stage,
        awaited: Vec::from_iter(names.collect::<BTreeSet<_>>()),
    }
}
