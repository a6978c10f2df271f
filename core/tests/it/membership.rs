//! Tests of Raft membership changes: adding, promoting and removing nodes, and catching up by
//! snapshot.
//!
//! Some calls are made twice, to check that they are idempotent.

use std::collections::BTreeSet;

use quorate_core::{Core, CoreConfig, MembershipError, Role};
use quorate_model::cluster::event::EventKind;
use quorate_model::ids::NodeId;

use crate::support::*;

/// Takes a snapshot after only 16 KiB of log, then purges almost all entries.
fn snapshot_often(config: &mut CoreConfig) {
    config.compaction.min_log_bytes = 16 * 1024;
    config.compaction.tail_entries = 2;
}

/// The voter sets recorded in the cluster state's event history, oldest first.
async fn voter_history(core: &Core) -> Vec<BTreeSet<NodeId>> {
    let read = core.read(|state| {
        let events = state.events();
        let sets = events.filter_map(|(_, event)| match &event.kind {
            EventKind::VotersChanged { voters } => Some(voters.iter().copied().collect()),
            _ => None,
        });
        sets.collect()
    });
    read.await.unwrap().value
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_catches_up_by_snapshot_and_replaces_a_voter() {
    let (network, mut cores) = start_cores(4, snapshot_often).await;
    form_cluster(&cores[0], &[1, 2, 3]).await;
    // Node 4 is not a member yet. Write enough that the leader purges the entries it will need.
    for number in 0..60 {
        let value = random_letters(1024, number);
        write_setting(&cores[number % 3], &format!("key{number}"), &value).await;
    }
    let leader = find_leader(&cores).unwrap();
    wait_until("the leader to purge its log", || {
        (leader.metrics().purged > Some(10)).then_some(())
    })
    .await;

    // Only the leader can add a learner, and only a learner can be promoted.
    let follower = cores
        .iter()
        .find(|core| core.metrics().role == Role::Follower)
        .unwrap();
    let not_leader = MembershipError::NotLeader {
        leader: Some(leader.node()),
    };
    assert_eq!(follower.add_learner(node(4)).await, Err(not_leader));
    let result = leader.change_voters(nodes(&[1, 2, 3, 4])).await;
    assert_eq!(result, Err(MembershipError::UnknownNode { node: node(4) }));
    leader.add_learner(node(4)).await.unwrap();
    leader.add_learner(node(4)).await.unwrap();
    assert_eq!(leader.metrics().learners, nodes(&[4]));
    let learner = &cores[3];
    wait_until("the learner to install a snapshot", || {
        learner.metrics().snapshot
    })
    .await;
    assert_eq!(read_setting(learner, "key59").await.len(), 1024);
    assert_same_state(learner, &leader).await;

    // Promote the learner, then remove one of the original voters.
    leader.change_voters(nodes(&[1, 2, 3, 4])).await.unwrap();
    leader.change_voters(nodes(&[1, 2, 3, 4])).await.unwrap();
    let result = leader.remove(node(4)).await;
    assert_eq!(result, Err(MembershipError::StillVoter { node: node(4) }));
    let removed_id = (1..=3).find(|id| node(*id) != leader.node()).unwrap();
    let remaining_ids: Vec<u64> = (1..=4).filter(|id| *id != removed_id).collect();
    leader.change_voters(nodes(&remaining_ids)).await.unwrap();
    leader.remove(node(removed_id)).await.unwrap();
    leader.remove(node(removed_id)).await.unwrap();
    let metrics = leader.metrics();
    assert_eq!(
        (metrics.voters, metrics.learners),
        (nodes(&remaining_ids), nodes(&[]))
    );
    // Each distinct voter set is recorded once, despite repeated calls and joint configurations.
    let expected = [nodes(&[1, 2, 3, 4]), nodes(&remaining_ids)];
    for core in cores.iter().filter(|core| core.node() != node(removed_id)) {
        assert_eq!(voter_history(core).await, expected);
    }

    // With the removed node and the leader stopped, a quorum needs the new voter.
    stop(cores.remove(removed_id as usize - 1), &network).await;
    cores.retain(|core| core.node() != leader.node());
    stop(leader, &network).await;
    write_setting(&cores[0], "quorum", "includes new voter").await;
    for core in &cores {
        assert_eq!(read_setting(core, "quorum").await, "includes new voter");
    }
    stop_all(cores, &network).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_down_after_removing_itself() {
    let (network, cores) = start_cluster(snapshot_often).await;
    let leader = find_leader(&cores).unwrap();
    let remaining_ids: Vec<u64> = (1..=3).filter(|id| node(*id) != leader.node()).collect();
    // A leader demoted to learner keeps leading until it is removed. It may lose leadership before
    // it sees the removal complete.
    leader.change_voters(nodes(&remaining_ids)).await.unwrap();
    write_setting(&leader, "k", "led by a learner").await;
    match leader.remove(leader.node()).await {
        Ok(()) | Err(MembershipError::NotLeader { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    // Once removed, the old leader must not change the membership, even if it still appears to
    // lead.
    let result = leader.add_learner(leader.node()).await;
    let is_refused = matches!(result, Err(MembershipError::NotLeader { .. }));
    assert!(is_refused, "{result:?}");
    let others = all_except(&cores, &leader);
    let new_leader = wait_until("a new leader", || find_leader(&others)).await;
    wait_until("the removed leader to step down", || {
        (leader.metrics().role == Role::Learner).then_some(())
    })
    .await;
    // The removed leader learns of its successor only if a follower rejects a late append.
    if let Some(known) = leader.metrics().leader {
        assert_eq!(known, new_leader.node());
    }
    // Completes the removal in case the old leader lost leadership before committing it.
    new_leader.remove(leader.node()).await.unwrap();
    write_setting(&new_leader, "k", "v").await;
    assert_eq!(new_leader.metrics().voters, nodes(&remaining_ids));
    stop_all(cores, &network).await;
}

/// The follower is partitioned until the leader has purged the entries that it is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_catches_up_by_snapshot() {
    let (network, cores) = start_cluster(snapshot_often).await;
    let leader = find_leader(&cores).unwrap();
    let follower = all_except(&cores, &leader).remove(0);
    network.set_isolated(follower.node(), true);
    let follower_last_log = follower.metrics().last_log;
    for number in 0..60 {
        let value = random_letters(1024, number);
        write_setting(&leader, &format!("key{number}"), &value).await;
    }
    wait_until("the leader to purge its log", || {
        (leader.metrics().purged > follower_last_log).then_some(())
    })
    .await;
    network.set_isolated(follower.node(), false);
    assert_eq!(read_setting(&follower, "key59").await.len(), 1024);
    assert_same_state(&follower, &leader).await;
    stop_all(cores, &network).await;
}
