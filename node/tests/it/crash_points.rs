//! Crashes a node at each step of a join or leave and restarts it. The membership change must
//! either complete or not happen at all.
//!
//! Every node here is a core (a Raft member) in its own process, which exits on reaching the step
//! named in `crash_at`. The names are the variants of `quorate_core::FaultPoint`. The admitting
//! core is the existing cluster member that handles the join request.

use quorate_admin::api::{NodeState, Phase};

use crate::common::{quorate, run_to_exit};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait::wait_until;

/// Joins one node to a single-node cluster. The joiner (if `crash_joiner`) or the admitting core
/// crashes at `point` and is restarted; the join must still complete.
fn join_with_crash(crash_joiner: bool, point: &'static str) {
    let base_dir = tempfile::tempdir().unwrap();
    let mut admitting_core = Node::start_standalone(base_dir.path(), "core1");
    let mut joiner = Node::start_standalone(base_dir.path(), "core2");
    let victim = if crash_joiner {
        &mut joiner
    } else {
        &mut admitting_core
    };
    // `crash_at` takes effect only when a node starts, so restart the victim.
    victim.terminate();
    victim.crash_at = Some(point);
    victim.start();
    victim.wait_until_member();
    let token = admitting_core.create_core_token();
    let mut join = quorate(&["node", "join", "--core", &admitting_core.core_address()]);
    join.arg("--token").arg(token).arg("--dir").arg(&joiner.dir);
    // Run the command in the background, because it keeps waiting across the crash and restart.
    let join_thread = std::thread::spawn(move || run_to_exit(join, ""));
    let victim = if crash_joiner {
        &mut joiner
    } else {
        &mut admitting_core
    };
    victim.wait_for_exit();
    victim.crash_at = None;
    victim.start();
    join_thread.join().unwrap();
    let mut cluster = Cluster::new(vec![admitting_core, joiner]);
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
    }
    for node in &mut cluster.cores {
        node.terminate();
    }
    for node in &mut cluster.cores {
        node.start();
    }
    cluster.wait_healthy();
    let leaver_index = if leader_leaves {
        cluster.leader_index()
    } else {
        cluster.follower_index()
    };
    let leaver_name = cluster.cores[leaver_index].name.clone();
    // The result is ignored, because the crash may make the command fail.
    cluster.cores[leaver_index].run_cli(&["node", "leave"]);
    wait_until("a node exits at the crash point", || {
        let exited = cluster
            .cores
            .iter_mut()
            .find_map(|node| (!node.is_running()).then_some(()));
        exited.ok_or_else(|| String::from("all nodes are still running"))
    });
    // Restart all nodes without the crash point, so that no other node crashes later.
    for node in &mut cluster.cores {
        node.crash_at = None;
        if !node.is_running() {
            node.wait_for_exit();
            node.start();
        } else {
            node.terminate();
            node.start();
        }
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
            // A status is stale if the node can reach no leader or no quorum.
            if status.stale || has_member_in_transition || status.leader.is_none() {
                return Err(format!("{status:?}"));
            }
            if status.nodes.len() != status.quorum.voters as usize {
                return Err(format!("{status:?}"));
            }
            member_counts.push(status.nodes.len());
        }
        // Either the leave did not happen, or the two remaining nodes agree that it did.
        let is_agreed = member_counts == [3, 3, 3] || member_counts == [2, 2];
        is_agreed.then_some(()).ok_or(format!("{member_counts:?}"))
    });
}

#[test]
fn joiner_crashes_after_persisting_its_intent() {
    join_with_crash(true, "JoinIntentPersisted");
}

#[test]
fn joiner_crashes_after_admission() {
    join_with_crash(true, "JoinAdmitted");
}

#[test]
fn joiner_crashes_after_creating_its_store() {
    join_with_crash(true, "JoinStoreCreated");
}

#[test]
fn joiner_crashes_after_persisting_its_new_identity() {
    join_with_crash(true, "JoinSwitched");
}

#[test]
fn joiner_crashes_after_being_marked_up() {
    join_with_crash(true, "JoinAnnounced");
}

#[test]
fn joiner_crashes_after_becoming_a_voter() {
    join_with_crash(true, "JoinPromoted");
}

#[test]
fn admitting_core_crashes_before_proposing_admission() {
    join_with_crash(false, "AdmitProposing");
}

#[test]
fn admitting_core_crashes_after_committing_admission() {
    join_with_crash(false, "AdmitCommitted");
}

#[test]
fn admitting_core_crashes_after_changing_raft_membership() {
    join_with_crash(false, "RaftMembershipChanged");
}

#[test]
fn leaving_leader_crashes_after_transferring_leadership() {
    leave_with_crash(true, "LeaveRetrying");
}

#[test]
fn leaving_leader_crashes_after_its_removal() {
    leave_with_crash(true, "LeaveRemoved");
}

#[test]
fn leader_crashes_after_marking_follower_as_leaving() {
    leave_with_crash(false, "LeaveMarked");
}

#[test]
fn leader_crashes_after_changing_raft_membership_for_a_leave() {
    leave_with_crash(false, "RaftMembershipChanged");
}
