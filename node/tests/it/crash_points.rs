//! Crashes a core at each step of a join or leave and restarts it. The membership change must
//! either complete or not happen at all.
//!
//! The steps are the variants of `quorate_core::FaultPoint`. The admitting core is the existing
//! member that handles the join request.

use quorate_admin::api::{NodeState, Phase};

use crate::support::cluster::Cluster;
use crate::support::load::reserve_nodes;
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

/// Indexes of the two nodes of a join.
const ADMITTING_CORE: usize = 0;
const JOINER: usize = 1;

/// Joins one node to a single-node cluster. The `victim` crashes at `point` and is restarted; the
/// join must still complete.
fn join_with_crash(victim: usize, point: &'static str) {
    reserve_nodes(2);
    let base_dir = tempfile::tempdir().unwrap();
    let mut nodes = ["core1", "core2"].map(|name| Node::start_standalone(base_dir.path(), name));
    // `crash_at` takes effect only when a node starts, so restart the victim.
    nodes[victim].terminate();
    nodes[victim].crash_at = Some(point);
    nodes[victim].start_as_member();
    let core = nodes[ADMITTING_CORE].core_address();
    let token = nodes[ADMITTING_CORE].create_core_token();
    // The command keeps waiting across the crash and restart.
    let join_thread = nodes[JOINER].spawn_cli(&format!("node join --core {core} --token {token}"));
    nodes[victim].wait_for_exit();
    nodes[victim].crash_at = None;
    nodes[victim].start();
    join_thread.join().unwrap();
    let mut cluster = Cluster::new(nodes.into());
    let status = cluster.wait_healthy();
    assert_eq!(status.nodes.len(), 2, "{point}: {status:?}");
    assert_eq!(status.quorum.voters, 2, "{point}: {status:?}");
}

/// The leader (if `leader_leaves`) or a follower leaves a three-node cluster. Whichever node
/// reaches `point` crashes and is restarted.
fn leave_with_crash(leader_leaves: bool, point: &'static str) {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    // Setting the crash point requires a restart, after which any node may be the leader, so set it
    // on every node.
    for node in &mut cluster.cores {
        node.crash_at = Some(point);
        node.terminate();
    }
    cluster.cores.iter_mut().for_each(Node::start);
    cluster.wait_healthy();
    let leaver_index = if leader_leaves {
        cluster.leader_index()
    } else {
        cluster.follower_index()
    };
    let leaver_name = cluster.cores[leaver_index].name.clone();
    // The result is ignored, because the crash may make the command fail.
    cluster.cores[leaver_index].cli("node leave");
    wait_until("a node exits at the crash point", || {
        let all_running = cluster.cores.iter_mut().all(Node::is_running);
        ensure(!all_running, "all nodes are still running")
    });
    // Restart all nodes without the crash point, so that no other node crashes later.
    for node in &mut cluster.cores {
        node.crash_at = None;
        if node.is_running() {
            node.terminate();
        } else {
            node.wait_for_exit();
        }
        node.start();
    }
    wait_until("all nodes agree on the membership", || {
        let mut member_counts = Vec::new();
        for node in &cluster.cores {
            let status = node.status()?;
            // If the leave took effect, the leaving node is `Removed` and has no member count to
            // compare. If it is neither that nor still a `Member`, keep waiting.
            if node.name == leaver_name && status.this_node.phase != Phase::Member {
                match status.this_node.phase {
                    Phase::Removed => continue,
                    phase => return Err(format!("{} is {phase:?}", node.name)),
                }
            }
            let has_member_in_transition = status.nodes.iter().any(|node| {
                matches!(
                    node.state,
                    NodeState::Down | NodeState::Learner | NodeState::Candidate
                )
            });
            let has_quorum = !status.stale && status.leader.is_some();
            let all_vote = status.nodes.len() == status.quorum.voters as usize;
            ensure(has_quorum && all_vote && !has_member_in_transition, &status)?;
            member_counts.push(status.nodes.len());
        }
        // Either the leave did not happen, or the two remaining nodes agree that it did.
        let is_agreed = member_counts == [3, 3, 3] || member_counts == [2, 2];
        ensure(is_agreed, member_counts)
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn joiner_crashes_after_persisting_its_intent() {
    join_with_crash(JOINER, "JoinIntentPersisted");
}

#[test]
fn joiner_crashes_after_admission() {
    join_with_crash(JOINER, "JoinAdmitted");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn joiner_crashes_after_creating_its_store() {
    join_with_crash(JOINER, "JoinStoreCreated");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn joiner_crashes_after_persisting_its_new_identity() {
    join_with_crash(JOINER, "JoinSwitched");
}

#[test]
fn joiner_crashes_after_being_marked_up() {
    join_with_crash(JOINER, "JoinAnnounced");
}

#[test]
fn joiner_crashes_after_becoming_a_voter() {
    join_with_crash(JOINER, "JoinPromoted");
}

#[test]
fn admitting_core_crashes_before_proposing_admission() {
    join_with_crash(ADMITTING_CORE, "AdmitProposing");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn admitting_core_crashes_after_committing_admission() {
    join_with_crash(ADMITTING_CORE, "AdmitCommitted");
}

#[test]
fn admitting_core_crashes_after_changing_raft_membership() {
    join_with_crash(ADMITTING_CORE, "RaftMembershipChanged");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn leaving_leader_crashes_after_transferring_leadership() {
    leave_with_crash(true, "LeaveRetrying");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn leaving_leader_crashes_after_its_removal() {
    leave_with_crash(true, "LeaveRemoved");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn leader_crashes_after_marking_follower_as_leaving() {
    leave_with_crash(false, "LeaveMarked");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn leader_crashes_after_changing_raft_membership_for_a_leave() {
    leave_with_crash(false, "RaftMembershipChanged");
}
