//! Tests of Raft membership changes: adding, promoting and removing nodes, and catching up by
//! snapshot.
//!
//! Each core is one Raft member, on in-memory storage and an in-memory network. Some calls are made
//! twice, to check that they are idempotent. The tests write *settings*: key-value pairs in the
//! replicated state.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::{MembershipError, MemoryNetwork, Role};
use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{NodeId, Revision};
use quorate_raft_store::MemoryEngine;

use crate::support::*;

/// A configuration that takes a snapshot after only 16 KiB of log, then purges almost all entries.
fn frequent_snapshot_config(id: u64) -> quorate_core::CoreConfig {
    // The second argument says that this is the node's first start.
    let mut config = config(id, 1);
    config.compaction.min_log_bytes = 16 * 1024;
    // The number of entries kept in the log after a snapshot.
    config.compaction.tail_entries = 2;
    config
}

/// The voter sets recorded in the cluster state's event history, oldest first.
async fn voter_history(core: &TestCore) -> Vec<BTreeSet<NodeId>> {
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
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in 1..=4 {
        cores.push(
            start(
                frequent_snapshot_config(id),
                Arc::new(MemoryEngine::new()),
                &network,
            )
            .await,
        );
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    // Node 4 is not a member yet. Write enough that the leader purges the entries it will need.
    for number in 0..60 {
        // 1024 letters, with `number` as the random seed.
        let value = random_letters(1024, number);
        cores[number % 3]
            .propose(set_setting(&format!("key{number}"), &value))
            .await
            .unwrap();
    }
    let leader_core = find_leader(&cores).unwrap();
    wait_until("the leader to purge its log", || {
        (leader_core.metrics().purged > Some(Revision::new(10))).then_some(())
    })
    .await;

    // Only the leader can add a learner, and only a learner can be promoted.
    let follower = cores
        .iter()
        .find(|core| core.metrics().role == Role::Follower)
        .unwrap();
    let not_leader_error = follower.add_learner(node(4)).await.unwrap_err();
    assert_eq!(
        not_leader_error,
        MembershipError::NotLeader {
            leader: Some(leader_core.node())
        }
    );
    let unknown_node_error = leader_core
        .change_voters(nodes(&[1, 2, 3, 4]))
        .await
        .unwrap_err();
    assert_eq!(
        unknown_node_error,
        MembershipError::UnknownNode { node: node(4) }
    );

    leader_core.add_learner(node(4)).await.unwrap();
    leader_core.add_learner(node(4)).await.unwrap();
    assert_eq!(leader_core.metrics().learners, nodes(&[4]));
    let learner = &cores[3];
    wait_until("the learner to install a snapshot", || {
        learner.metrics().snapshot
    })
    .await;
    assert_eq!(
        read_setting(learner, "key59")
            .await
            .map(|value| value.len()),
        Some(1024)
    );
    assert_eq!(
        state_hashes(learner).await,
        state_hashes(&leader_core).await
    );

    // Promote the learner, then remove one of the original voters.
    leader_core
        .change_voters(nodes(&[1, 2, 3, 4]))
        .await
        .unwrap();
    leader_core
        .change_voters(nodes(&[1, 2, 3, 4]))
        .await
        .unwrap();
    let still_voter_error = leader_core.remove(node(4)).await.unwrap_err();
    assert_eq!(
        still_voter_error,
        MembershipError::StillVoter { node: node(4) }
    );
    let removed_id = (1..=3).find(|id| node(*id) != leader_core.node()).unwrap();
    let remaining_ids: Vec<u64> = (1..=4).filter(|id| *id != removed_id).collect();
    leader_core
        .change_voters(nodes(&remaining_ids))
        .await
        .unwrap();
    leader_core.remove(node(removed_id)).await.unwrap();
    leader_core.remove(node(removed_id)).await.unwrap();
    let metrics = leader_core.metrics();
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
    let removed_index = cores
        .iter()
        .position(|core| core.node() == node(removed_id))
        .unwrap();
    stop(cores.remove(removed_index), &network).await;
    cores.retain(|core| core.node() != leader_core.node());
    stop(leader_core, &network).await;
    cores[0]
        .propose(set_setting("quorum", "includes new voter"))
        .await
        .unwrap();
    for core in &cores {
        assert_eq!(
            read_setting(core, "quorum").await.as_deref(),
            Some("includes new voter")
        );
    }
    for core in cores {
        stop(core, &network).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_down_after_removing_itself() {
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in 1..=3 {
        cores.push(
            start(
                frequent_snapshot_config(id),
                Arc::new(MemoryEngine::new()),
                &network,
            )
            .await,
        );
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    let leader_core = find_leader(&cores).unwrap();
    let remaining_ids: Vec<u64> = (1..=3)
        .filter(|id| node(*id) != leader_core.node())
        .collect();
    // A leader demoted to learner keeps leading until it is removed. It may lose leadership before
    // it sees the removal complete.
    leader_core
        .change_voters(nodes(&remaining_ids))
        .await
        .unwrap();
    leader_core
        .propose(set_setting("k", "led by a learner"))
        .await
        .unwrap();
    match leader_core.remove(leader_core.node()).await {
        Ok(()) | Err(MembershipError::NotLeader { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    // Once removed, the old leader must not change the membership, even if it still appears to
    // lead.
    let result = leader_core.add_learner(leader_core.node()).await;
    let is_refused = matches!(result, Err(MembershipError::NotLeader { .. }));
    assert!(is_refused, "{result:?}");
    let others: Vec<_> = cores
        .iter()
        .filter(|core| core.node() != leader_core.node())
        .cloned()
        .collect();
    let new_leader = wait_until("a new leader", || find_leader(&others)).await;
    wait_until("the removed leader to step down", || {
        (leader_core.metrics().role == Role::Learner).then_some(())
    })
    .await;
    assert_eq!(leader_core.metrics().leader, None);
    // Completes the removal in case the old leader lost leadership before committing it.
    new_leader.remove(leader_core.node()).await.unwrap();
    new_leader.propose(set_setting("k", "v")).await.unwrap();
    assert_eq!(new_leader.metrics().voters, nodes(&remaining_ids));
    for core in cores {
        stop(core, &network).await;
    }
}

/// The follower is partitioned until the leader has purged the entries that it is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_catches_up_by_snapshot() {
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    for id in 1..=3 {
        cores.push(
            start(
                frequent_snapshot_config(id),
                Arc::new(MemoryEngine::new()),
                &network,
            )
            .await,
        );
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    let follower = cores
        .iter()
        .find(|core| core.metrics().role == Role::Follower)
        .unwrap()
        .clone();
    network.set_isolated(follower.node(), true);
    let leader_core = find_leader(&cores).unwrap();
    let follower_last_log = follower.metrics().last_log;
    for number in 0..60 {
        let value = random_letters(1024, number);
        leader_core
            .propose(set_setting(&format!("key{number}"), &value))
            .await
            .unwrap();
    }
    wait_until("the leader to purge its log", || {
        (leader_core.metrics().purged > follower_last_log).then_some(())
    })
    .await;
    network.set_isolated(follower.node(), false);
    with_timeout("the follower to catch up", async {
        assert_eq!(
            read_setting(&follower, "key59")
                .await
                .map(|value| value.len()),
            Some(1024)
        );
    })
    .await;
    assert_eq!(
        state_hashes(&follower).await,
        state_hashes(&leader_core).await
    );
    for core in cores {
        stop(core, &network).await;
    }
}
