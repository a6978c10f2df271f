//! Inspects the nodes after the faults have ended. Each must be inside or outside the target
//! cluster, as the operators intended, with no join or leave half done.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::{Core, CoreMetrics, Role};
use quorate_core::{CoreNode, MemberStage, Membership, Phase};
use quorate_model::ids::{ClusterId, NodeId};

use crate::cluster::machine::Machine;
use crate::engine::runtime::lock;
use crate::scenarios::membership::World;
use crate::scenarios::membership::event::MemberRecord;
use crate::scenarios::membership::invariants::FinalState;
use crate::scenarios::membership::plan::Goal;

/// Describes everything that has not converged yet. Empty once the cluster has converged.
pub fn pending_problems(world: &World, machines: &[Arc<Machine>]) -> Vec<String> {
    let admin = lock(&world.state.admin);
    let Some(target) = admin.target_cluster else {
        return vec![String::from("machine 1 has not formed a cluster")];
    };
    let should_be_member = |machine: &&Arc<Machine>| admin.goal(machine.id) == Goal::Member;
    let members: Vec<&Arc<Machine>> = machines.iter().filter(should_be_member).collect();
    let expected_ids: BTreeSet<NodeId> = members
        .iter()
        .filter_map(|machine| node_id_in(machine, target))
        .collect();
    let mut problems = Vec::new();
    for machine in machines {
        let result = match (machine.core_node(), admin.goal(machine.id)) {
            (None, _) => Err(String::from("is not running")),
            (Some(node), Goal::Member) => check_member(&node, target, &expected_ids),
            (Some(node), Goal::NonMember { .. }) => check_non_member(&node, target),
        };
        let with_machine = |problem| format!("machine {} {problem}", machine.id);
        problems.extend(result.err().map(with_machine));
    }
    if let Some(step) = admin.rotation {
        problems.push(format!("CA rotation is still waiting for step {step:?}"));
    }
    if problems.is_empty() {
        problems.extend(find_disagreement(&members));
        // Every acknowledged message must also have been read back from the message log.
        problems.extend(lock(&world.state.log_checker).find_unread());
    }
    problems
}

/// Collects the final state of each member of the target cluster.
pub fn final_states(world: &World, machines: &[Arc<Machine>]) -> Vec<FinalState> {
    let admin = lock(&world.state.admin);
    let target = admin.target_cluster;
    let members = machines.iter().filter_map(|machine| {
        let node = machine.core_node()?;
        let cluster = node.identity().membership()?.cluster;
        let core = node.core().filter(|_| Some(cluster) == target)?;
        Some(core.read_stale(|state| FinalState {
            machine: machine.id,
            cluster,
            revision: state.revision().get(),
            digest: state.digest().get(),
            // The acknowledged writes that survived. Each wrote a setting whose value equals its
            // key.
            present_keys: {
                let is_present = |key: &&String| state.view().setting(key) == Some(key);
                admin
                    .acked_keys
                    .iter()
                    .filter(is_present)
                    .cloned()
                    .collect()
            },
        }))
    });
    members.map(|read| read.value).collect()
}

/// The ID of the machine's node, if the node is running and belongs to `cluster`.
fn node_id_in(machine: &Machine, cluster: ClusterId) -> Option<NodeId> {
    let identity = machine.core_node()?.identity();
    let membership = identity.membership()?;
    (membership.cluster == cluster).then_some(membership.node)
}

/// Checks a node that should belong to the target cluster, whose members should be `expected_ids`.
fn check_member(
    node: &CoreNode,
    target: ClusterId,
    expected_ids: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let (membership, core) = require_full_member(node)?;
    if membership.cluster != target {
        return Err(String::from("is not in the cluster"));
    }
    check_membership(node, &core, expected_ids)?;
    check_trust(&membership, &core)?;
    if node.is_up() {
        Ok(())
    } else {
        Err(String::from("has not been marked up"))
    }
}

/// A node outside the target cluster must be in the `Removed` phase or form a single-node cluster.
fn check_non_member(node: &CoreNode, target: ClusterId) -> Result<(), String> {
    if node.phase() == Phase::Removed {
        return Ok(());
    }
    let (membership, core) = require_full_member(node)?;
    if membership.cluster == target {
        return Err(String::from("is still in the cluster"));
    }
    check_membership(node, &core, &BTreeSet::from([membership.node]))
}

/// Returns the node's stored membership and its running Raft service, or an error unless the node
/// is a member with no join or leave in progress.
fn require_full_member(node: &CoreNode) -> Result<(Membership, Core), String> {
    let identity = node.identity();
    let phase = node.phase();
    match (identity.membership(), node.core()) {
        (Some(membership), Some(core))
            // `phase` is what the running node reports; `stage` and `pending_join` are the progress
            // that it has stored on disk.
            if phase == Phase::Member
                && membership.stage == MemberStage::Member
                && identity.pending_join.is_none() =>
        {
            Ok((membership.clone(), core))
        }
        _ => Err(format!("is {phase:?}")),
    }
}

/// Checks that the members listed in the cluster state and the voters of the metadata group equal
/// `expected_ids`, that each shard is on up to three of them, that all members are up, and that no
/// membership change is in progress.
fn check_membership(
    node: &CoreNode,
    core: &Core,
    expected_ids: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let layout = core
        .read_stale(|state| state.view().log_layout().cloned())
        .value;
    let layout = layout.ok_or("has no message log")?;
    let replicas = node.shards();
    for (shard, placement) in layout.shards() {
        let nodes: BTreeSet<NodeId> = placement.replicas.keys().copied().collect();
        let replica = replicas.iter().find(|replica| replica.shard == shard);
        if !placement.is_settled()
            || !nodes.is_subset(expected_ids)
            || nodes.len() != expected_ids.len().min(3)
            || replica.is_some() != nodes.contains(&core.node())
        {
            return Err(format!(
                "has not carried out {placement:?}, in shard {shard}"
            ));
        }
        if let Some(replica) = replica {
            check_voters(&replica.raft, &nodes)
                .map_err(|problem| format!("{problem}, in shard {shard}"))?;
        }
    }
    check_voters(&core.metrics(), expected_ids)?;
    let members: Vec<MemberRecord> = core
        .read_stale(|state| {
            state
                .view()
                .members()
                .map(MemberRecord::from_member)
                .collect()
        })
        .value;
    let member_ids: BTreeSet<NodeId> = members.iter().map(|member| member.id).collect();
    let is_unhealthy = |member: &&MemberRecord| member.retiring || !member.is_up;
    if let Some(unhealthy) = members.iter().find(is_unhealthy) {
        return Err(format!(
            "sees a member that is down or retiring: {unhealthy:?}"
        ));
    }
    if member_ids != *expected_ids {
        return Err(format!(
            "has members {members:?}, expected {expected_ids:?}"
        ));
    }
    Ok(())
}

/// Checks one Raft group as this node sees it: the voters equal `expected_ids`, there is no joint
/// consensus and no learner, a leader is known, and the whole log has been applied.
fn check_voters(metrics: &CoreMetrics, expected_ids: &BTreeSet<NodeId>) -> Result<(), String> {
    if metrics.voters != *expected_ids || metrics.is_joint || !metrics.learners.is_empty() {
        return Err(format!(
            "has voters {:?} (joint: {}) and learners {:?}, expected voters {expected_ids:?}",
            metrics.voters, metrics.is_joint, metrics.learners
        ));
    }
    if metrics.leader.is_none() || metrics.applied != metrics.last_log {
        return Err(format!("{} has not caught up with a leader", metrics.node));
    }
    Ok(())
}

/// Checks that the node trusts exactly the cluster's CAs, and that the newest CA signed the node's
/// certificate.
fn check_trust(membership: &Membership, core: &Core) -> Result<(), String> {
    // The serial number and certificate of each CA, oldest first.
    let cluster_cas = core.read_stale(|state| {
        let authorities = state.authorities();
        let certificates = authorities.map(|(serial, ca)| (serial, ca.certificate.clone()));
        certificates.collect::<Vec<_>>()
    });
    let credentials = &membership.credentials;
    let mut trusted = credentials.authorities.clone();
    // The node lists the CA that issued its certificate first.
    let signer = trusted.first().map(|(serial, _)| *serial);
    trusted.sort_unstable();
    let newest = cluster_cas.value.last().map(|(serial, _)| *serial);
    if trusted == cluster_cas.value && signer == newest {
        Ok(())
    } else {
        let cluster_cas: Vec<u32> = cluster_cas
            .value
            .iter()
            .map(|(serial, _)| *serial)
            .collect();
        Err(format!(
            "has a certificate from CA {signer:?}, but the cluster's CAs are {cluster_cas:?}"
        ))
    }
}

/// Describes the problem unless the members have exactly one leader and the same applied revision.
fn find_disagreement(members: &[&Arc<Machine>]) -> Option<String> {
    let cores = members
        .iter()
        .filter_map(|machine| machine.core_node()?.core());
    let metrics: Vec<_> = cores.map(|core| core.metrics()).collect();
    let leaders = metrics
        .iter()
        .filter(|metrics| metrics.role == Role::Leader)
        .count();
    let revisions: BTreeSet<_> = metrics.iter().map(|metrics| metrics.applied).collect();
    (leaders != 1 || revisions.len() != 1).then(|| {
        format!("expected one leader and one revision, found {leaders} leaders and {revisions:?}")
    })
}
