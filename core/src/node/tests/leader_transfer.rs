//! Tests that the leader transfers leadership before it leaves the cluster or stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;

use super::support::*;
use crate::metrics::{CoreMetrics, Role};

const WRITERS: usize = 32;

async fn write_until_stopped(node: Node, writer_id: usize, stop: Arc<AtomicBool>) {
    let filter = TopicFilter::new(format!("load/{writer_id}")).unwrap();
    let core = node.core().expect("the node should be in a cluster");
    while !stop.load(Ordering::Relaxed) {
        let filter = filter.clone();
        // Proposals in flight during the leader transfer may fail.
        let _ = core.propose(Command::AddRoute { filter }).await;
    }
}

/// A leader hands over leadership before it leaves. Under load its log is always ahead of its
/// successor's, which must not prevent the transfer.
#[tokio::test(flavor = "multi_thread")]
async fn leader_leaves_under_write_load() {
    let (machines, [leader, followers @ ..]) = start_three_nodes().await;
    assert_eq!(leader.core().unwrap().metrics().role, Role::Leader);
    let stop = Arc::<AtomicBool>::default();
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer_id| {
            let node = followers[writer_id % followers.len()].clone();
            tokio::spawn(write_until_stopped(node, writer_id, Arc::clone(&stop)))
        })
        .collect();
    leader.leave().await.unwrap();
    wait_for_outcome(&leader).await.unwrap();
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    for node in &followers {
        assert!(!member_names(node).contains(&machines[0].name()));
        node.shutdown().await;
    }
    leader.shutdown().await;
}

/// The node's view of each Raft group: the metadata group, then the shards.
fn groups(node: &Node) -> Vec<CoreMetrics> {
    let mut groups = vec![node.core().unwrap().metrics()];
    groups.extend(node.shards().into_iter().map(|shard| shard.raft));
    groups
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_hands_over_before_it_stops() {
    let (machines, [leader, followers @ ..]) = start_three_nodes().await;
    wait_until("all cores vote in all groups", || {
        let groups = groups(&leader);
        let is_settled = |group: &CoreMetrics| {
            group.voters.len() == machines.len() && !group.is_joint && group.leader.is_some()
        };
        groups.len() > 1 && groups.iter().all(is_settled)
    })
    .await;
    let before = groups(&leader);
    assert_eq!(before[0].role, Role::Leader);

    leader.shutdown().await;

    for index in 0..before.len() {
        let leads = |node: &Node| groups(node)[index].role == Role::Leader;
        assert!(followers.iter().any(leads), "group {index} has no leader");
    }
    for node in &followers {
        node.shutdown().await;
    }
}
