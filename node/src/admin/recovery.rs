//! Recovery from a lost quorum: `/api/v1/cluster/recovery`.

use axum::Json;
use axum::extract::State;
use quorate_admin::JsonBody;
use quorate_admin::api::{
    Code, DataSummary, Problem, RecoveryGroup, RecoveryPlan, RecoveryRequest, RecoveryStatus,
};
use quorate_core::{Contents, GroupPlan, RaftGroup, RecoveryError};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::cluster::node_name::NodeName;
use utoipa_axum::routes;

use super::caller::Caller;
use super::local_node::{HandlerState, Router, log_change};

pub(super) fn router() -> Router {
    Router::new().routes(routes!(recovery_status, recover))
}

/// Find out which cores are lost, and what a recovery would keep. Works without a quorum.
#[utoipa::path(
    get, path = "/api/v1/cluster/recovery", tag = "cluster",
    responses((status = OK, body = RecoveryStatus), Problem)
)]
async fn recovery_status(State(node): HandlerState) -> Result<Json<RecoveryStatus>, Problem> {
    let core = node.core()?;
    let copied_bytes = core.recovery_progress();
    let plan = match copied_bytes {
        Some(_) => None,
        None => {
            let plan = core.plan_recovery().await.map_err(to_problem)?;
            Some(describe(&plan, node.cluster.clock_offset()))
        }
    };
    Ok(Json(RecoveryStatus { plan, copied_bytes }))
}

/// Rebuild the cluster from the surviving cores, and remove the lost ones for good. This can lose
/// acknowledged data. Without a quorum, it is accepted only on the admin socket of a core.
#[utoipa::path(
    post, path = "/api/v1/cluster/recovery", tag = "cluster",
    request_body = RecoveryRequest,
    responses((status = OK, body = DataSummary), Problem)
)]
async fn recover(
    State(node): HandlerState,
    caller: Caller,
    JsonBody(request): JsonBody<RecoveryRequest>,
) -> Result<Json<DataSummary>, Problem> {
    let lost = request.lost.iter().map(|name| NodeName::new(name.as_str()));
    let lost = lost.collect::<Result<_, _>>().map_err(Problem::usage)?;
    let target = format!("without {}", request.lost.join(", "));
    let record = node.audit_record(&caller, "cluster.recover", target);
    let contents = node.core()?.recover(lost, record.clone()).await;
    let contents = contents.map_err(to_problem)?;
    log_change(&record);
    Ok(Json(summary(contents)))
}

fn describe(plan: &quorate_core::RecoveryPlan, offset: ClockOffset) -> RecoveryPlan {
    let group = |group: &GroupPlan| RecoveryGroup {
        shard: match group.group {
            RaftGroup::Metadata => None,
            RaftGroup::Shard(number) => Some(number),
        },
        has_quorum: group.has_quorum,
        source: group
            .source
            .and_then(|(core, _)| Some(plan.survivors.get(&core)?.to_string())),
        complete_until: group
            .source
            .filter(|(_, time)| time.get() > 0)
            .map(|(_, time)| offset.format(time)),
    };
    let [survivors, lost] = [&plan.survivors, &plan.lost].map(|cores| {
        let mut names: Vec<String> = cores.values().map(ToString::to_string).collect();
        names.sort();
        names
    });
    RecoveryPlan {
        is_needed: plan.is_needed(),
        survivors,
        lost,
        groups: plan.groups.iter().map(group).collect(),
    }
}

pub(crate) const fn summary(contents: Contents) -> DataSummary {
    DataSummary {
        users: contents.users,
        rules: contents.rules,
        retained: contents.retained,
        sessions: contents.sessions,
        objects: contents.objects,
        messages: contents.messages,
    }
}

fn to_problem(error: RecoveryError) -> Problem {
    let (code, hint) = match error {
        RecoveryError::NotInCluster => (Code::NotAllowed, "run this on a core of the cluster"),
        RecoveryError::HasQuorum => (
            Code::NotAllowed,
            "remove a lost core with `quorate cluster force-leave`",
        ),
        RecoveryError::PlanChanged | RecoveryError::Survivor { .. } => {
            (Code::TryAgain, "run the command again")
        }
        RecoveryError::Rebuild(_) | RecoveryError::Node(_) => (
            Code::Internal,
            "check the core's log, and that its disk has room for a copy of all data",
        ),
    };
    Problem::new(code, error.to_string()).with_hint(hint)
}
