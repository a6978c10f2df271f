//! This node's membership: `/api/v1/node`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::JsonBody;
use quorate_admin::api::{
    self, Code, DiscardOptions, JoinRequest, Operation, OperationKind, OperationResult, Problem,
    ThisNode,
};
use quorate_conf::CoreAddress;
use quorate_core::{CoreNode, JoinOptions, MembershipState, OperationStep, Phase, Role};
use quorate_model::state::view::ClusterView;
use quorate_transport::TokenError;
use quorate_wiring::ClusterHandle;
use tokio::time::timeout;
use utoipa_axum::routes;

use super::caller::Caller;
use super::discard::{self, Loss};
use super::local_node::{HandlerState, LocalNode, OPERATION_TIMEOUT, Router};
use super::{objects, problems};

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(init))
        .routes(routes!(join))
        .routes(routes!(leave))
        .routes(routes!(operation))
}

/// Create a new cluster with this node as its only member.
#[utoipa::path(
    post,
    path = "/api/v1/node/init",
    tag = "node",
    responses((status = NO_CONTENT, description = "Cluster created"), Problem)
)]
async fn init(State(node): HandlerState, caller: Caller) -> Result<StatusCode, Problem> {
    let core = node.core().map_err(|_| {
        Problem::new(Code::NotAllowed, "a replicant cannot create a cluster")
            .with_hint("start a node with the core role, and point this replicant at it")
    })?;
    let result = core.init().await;
    result.map_err(|error| problems::from_init_error(&error))?;
    let target = node.config.node.name.to_string();
    node.audit(&caller, "node.init", target).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Start joining another core's cluster. Poll `/api/v1/node/operation` for progress.
#[utoipa::path(
    post,
    path = "/api/v1/node/join",
    tag = "node",
    params(DiscardOptions),
    request_body = JoinRequest,
    responses((status = ACCEPTED, description = "Join started"), Problem)
)]
async fn join(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<JoinRequest>,
) -> Result<StatusCode, Problem> {
    let core = node.core().map_err(|_| {
        let error = "this node is a replicant; replicants join through discovery and cannot be \
                     joined manually";
        Problem::new(Code::Configuration, error)
            .with_hint("set cluster.discovery_strategy; see docs/guides/discovery.md")
    })?;
    let address = request.core.parse::<CoreAddress>();
    let address = address
        .map_err(|error| Problem::usage(format!("invalid core {:?}: {error}", request.core)))?;
    let token = request
        .token
        .map(|token| token.expose().parse())
        .transpose();
    let token = token.map_err(|error: TokenError| problems::from_admission_error(&error.into()))?;
    let options = JoinOptions {
        core: address.dial_address(),
        token,
        may_wipe: request.wipe,
    };
    check_own_messages(&node, caller.clone(), request.wipe).await?;
    node.check_caller(&caller)?;
    // Once this succeeds, `operation` reports this join and never an earlier operation.
    let result = core.join(options).await;
    result.map_err(|error| problems::from_join_error(&error))?;
    // Detached: it ends with the join, or at the timeout.
    tokio::spawn(audit_join(node, caller));
    Ok(StatusCode::ACCEPTED)
}

/// Fails if joining would discard messages, unless the caller has asked to wipe them and has
/// confirmed that.
async fn check_own_messages(
    node: &LocalNode,
    mut caller: Caller,
    may_wipe: bool,
) -> Result<(), Problem> {
    caller.may_discard &= may_wipe;
    match discard::check(&caller, own_messages(node)).await {
        Err(refusal) if refusal.discards.is_some() && !may_wipe => {
            let error = format!("this node has data of its own: {}", refusal.error);
            Err(Problem::new(Code::NotAllowed, error).with_hint(problems::WIPE_HINT))
        }
        result => result,
    }
}

/// The messages of the cluster that a join abandons. Only a sole member can abandon its cluster.
async fn own_messages(node: &LocalNode) -> Result<Loss, Problem> {
    let is_sole_member = node.view(|view| {
        let members = view.members().map(|member| Some(member.id));
        members.eq([view.local_node()])
    });
    if !matches!(is_sole_member, Ok(true)) {
        return Ok(Loss::default());
    }
    let backlog = discard::total_backlog(node).await?;
    let held = objects::total_held(node).await?;
    let delayed = objects::total_delayed(node)?;
    let retained = node.view(ClusterView::retained_count)? as u64;
    let mut kinds = vec![
        (backlog, "of sessions and shared subscriptions"),
        (held, "of streams, queues and connectors"),
        (delayed, "scheduled for later"),
        (retained, "in the retained store"),
    ];
    kinds.retain(|(count, _)| *count > 0);
    let total: u64 = kinds.iter().map(|(count, _)| *count).sum();
    Ok(Loss::new(total, |messages| {
        if let [(_, place)] = kinds.as_slice() {
            return format!("joining discards {messages} {place}");
        }
        let parts = kinds
            .iter()
            .map(|(count, place)| format!("{count} {place}"));
        let parts = Vec::from_iter(parts).join("; ");
        format!("joining discards {messages} ({parts})")
    }))
}

/// Audits a successful join in the new cluster. The audit log of the old one is discarded.
async fn audit_join(node: Arc<LocalNode>, caller: Caller) {
    let Ok(mut operation) = node.core().map(CoreNode::watch_operation) else {
        return;
    };
    let mut has_joined = false;
    let finished = operation.wait_for(|operation| {
        let operation = operation.as_ref();
        let join = operation.filter(|operation| operation.step.is_joining());
        // A repeated join, which changes nothing, succeeds at an earlier step.
        let promotion = join.filter(|join| join.step == OperationStep::Promoting);
        has_joined = promotion.is_some_and(|join| matches!(join.outcome, Some(Ok(_))));
        join.is_none_or(|join| join.outcome.is_some())
    });
    let is_finished = timeout(OPERATION_TIMEOUT, finished).await.is_ok();
    if is_finished && has_joined {
        let target = node.config.node.name.to_string();
        node.audit(&caller, "node.join", target).await;
    }
}

/// Start leaving the cluster. Poll `/api/v1/node/operation` for progress.
#[utoipa::path(
    post,
    path = "/api/v1/node/leave",
    tag = "node",
    responses((status = ACCEPTED, description = "Leave started"), Problem)
)]
async fn leave(State(node): HandlerState, caller: Caller) -> Result<StatusCode, Problem> {
    let core = node.core().map_err(|_| {
        let error = "a replicant leaves by being stopped; its clients reconnect to other nodes";
        Problem::new(Code::NotAllowed, error).with_hint(format!(
            "stop this process; to remove it immediately, run on a core: \
             quorate cluster force-leave {}",
            node.config.node.name
        ))
    })?;
    let result = core.leave().await;
    result.map_err(|error| problems::from_leave_error(&error))?;
    let target = node.config.node.name.to_string();
    node.audit(&caller, "node.leave", target).await;
    Ok(StatusCode::ACCEPTED)
}

/// Get the running or most recent membership operation, or `null` if there has been none.
#[utoipa::path(
    get,
    path = "/api/v1/node/operation",
    tag = "node",
    responses((status = OK, body = Option<Operation>), Problem)
)]
async fn operation(State(node): HandlerState) -> Json<Option<Operation>> {
    // Only cores run join and leave operations.
    let Ok(core) = node.core() else {
        return Json(None);
    };
    let operation = core.watch_operation().borrow().clone();
    Json(operation.map(|operation| Operation {
        kind: if operation.step.is_joining() {
            OperationKind::Join
        } else {
            OperationKind::Leave
        },
        step: describe_step(core, operation.step),
        done: operation.progress.map(|progress| progress.done),
        total: operation.progress.map(|progress| progress.total),
        last_error: operation.last_error,
        finished: operation.outcome.map(|outcome| match outcome {
            Ok(message) => OperationResult {
                ok: true,
                message,
                error: None,
            },
            Err(error) => OperationResult {
                ok: false,
                message: error.to_string(),
                error: Some(problems::from_operation_error(&error)),
            },
        }),
    }))
}

/// Describes this node's membership phase, with the reason if it is not a full member.
pub(super) fn this_node(node: &LocalNode) -> ThisNode {
    let name = node.config.node.name.to_string();
    let core = match &node.cluster {
        ClusterHandle::Core(core) => core,
        ClusterHandle::Replicant(replicant) => {
            let identity = replicant.identity();
            let is_member = identity.membership.is_some();
            return ThisNode {
                name,
                id: identity.node.to_string(),
                phase: if is_member {
                    api::Phase::Member
                } else {
                    api::Phase::Joining
                },
                detail: node.join_blocker(),
            };
        }
    };
    let identity = core.identity();
    let id = identity.membership().map(|membership| membership.node);
    let phase = core.phase();
    let detail = match (&phase, &identity.state) {
        (Phase::Removed, MembershipState::Removed { cluster, .. }) => {
            Some(format!("it left or was removed from cluster {cluster}"))
        }
        (Phase::Joining | Phase::Leaving, _) => {
            let operation = core.watch_operation().borrow().clone();
            operation.map(|operation| match &operation.last_error {
                Some(last_error) => {
                    format!("{}: {last_error}", describe_step(core, operation.step))
                }
                None => describe_step(core, operation.step),
            })
        }
        (Phase::Idle, _) => node.join_blocker(),
        _ => None,
    };
    ThisNode {
        name,
        id: id.map_or_else(String::new, |id| id.to_string()),
        phase: match phase {
            Phase::Idle => api::Phase::Idle,
            Phase::Joining => api::Phase::Joining,
            Phase::Member => api::Phase::Member,
            Phase::Leaving => api::Phase::Leaving,
            Phase::Removed => api::Phase::Removed,
        },
        detail,
    }
}

/// Describes `step` for the operator. A voter starts to leave with `TransferringLeadership`
/// even if it is not the leader. In that case, `Leaving` is shown instead.
fn describe_step(core: &CoreNode, step: OperationStep) -> String {
    let is_leader = || {
        let metrics = core.core().map(|raft| raft.metrics());
        metrics.is_some_and(|metrics| metrics.role == Role::Leader)
    };
    match step {
        OperationStep::TransferringLeadership if !is_leader() => OperationStep::Leaving.to_string(),
        step => step.to_string(),
    }
}
