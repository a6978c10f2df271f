//! A core that runs 0.3 cannot say whether its replicas have caught up.

use quorate_admin::api::Problem;
use quorate_core::Role;
use quorate_model::cluster::member::Member;
use quorate_model::protocol::control::{ControlRequest, ControlResponse};

use crate::admin::local_node::LocalNode;

pub(super) const fn lacks_replica_reports(core: &Member) -> bool {
    core.max_version <= 3
}

/// Whether it follows or leads the metadata group. Its shards are then assumed to have caught up.
pub(super) async fn is_active(node: &LocalNode, core: &Member) -> bool {
    let Ok(local) = node.core() else {
        return false;
    };
    let response = local.call_member(core.id, ControlRequest::Report).await;
    let Ok(ControlResponse::Report(report)) = response else {
        return false;
    };
    matches!(report.role, Role::Leader | Role::Follower)
}

/// Fails on a replicant while any core runs 0.3, which answers only cores.
pub(super) fn check_can_ask(node: &LocalNode) -> Result<(), Problem> {
    let is_old_core = |member: &Member| member.roles.is_core() && lacks_replica_reports(member);
    if node.core().is_ok() || node.members.select(is_old_core).is_empty() {
        return Ok(());
    }
    let problem = Problem::usage("a replicant cannot check cores that run 0.3");
    Err(problem.with_hint("run the command on an upgraded core"))
}
