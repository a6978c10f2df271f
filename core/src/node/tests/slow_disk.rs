//! Tests of cores whose syncs do not complete.

use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use tokio::sync::watch;

use super::support::*;
use crate::{DiskState, Role};

/// Starts three cores, and returns them with the switch that hangs the disks of those in `hung`.
async fn start_with_hung_disks(hung: &[usize]) -> ([Node; 3], watch::Sender<bool>) {
    let machines = ["one", "two", "three"].map(TestMachine::new);
    let is_hung = watch::Sender::new(false);
    for index in hung {
        machines[*index].hang_disk_while(is_hung.subscribe());
    }
    (start_cluster_on(&machines).await, is_hung)
}

fn add_route(number: usize) -> Command {
    let filter = TopicFilter::new(format!("route/{number}")).unwrap();
    Command::AddRoute { filter }
}

/// Every lease renewal makes such a read.
#[tokio::test(flavor = "multi_thread")]
async fn linearizable_reads_do_not_wait_for_syncs() {
    let (nodes, is_hung) = start_with_hung_disks(&[0, 1, 2]).await;
    let cores = nodes.each_ref().map(|node| node.core().unwrap());
    is_hung.send_replace(true);
    let writer = cores[0].clone();
    let write = tokio::spawn(async move { writer.propose_many(vec![add_route(0)]).await });
    wait_until("every core has an entry to sync", || {
        let mut metrics = cores.iter().map(|core| core.metrics());
        metrics.all(|metrics| metrics.last_log > metrics.applied)
    })
    .await;
    cores[0].read(|_| ()).await.unwrap();
    is_hung.send_replace(false);
    write.await.unwrap().unwrap();
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_hung_disk_hands_over() {
    let (nodes, is_hung) = start_with_hung_disks(&[0]).await;
    assert_eq!(nodes[0].core().unwrap().metrics().role, Role::Leader);
    is_hung.send_replace(true);
    let core = nodes[1].core().unwrap();
    core.propose(add_route(0)).await.unwrap();
    wait_until("another core leads", || {
        let leads = |node: &Node| node.core().unwrap().metrics().role == Role::Leader;
        nodes[1..].iter().any(leads)
    })
    .await;
    assert_eq!(nodes[0].disk_state(), Some(DiskState::Slow));
    is_hung.send_replace(false);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn follower_with_a_hung_disk_reports_that_it_lags() {
    let (nodes, is_hung) = start_with_hung_disks(&[2]).await;
    is_hung.send_replace(true);
    let core = nodes[0].core().unwrap();
    // More entries than the leader sends without an acknowledgement.
    for number in 0..300 {
        core.propose(add_route(number)).await.unwrap();
    }
    let follower = nodes[2].active().unwrap();
    let health = &follower.control.health;
    wait_until("the follower is stalled", || {
        health.is_lagging() && health.is_stalled()
    })
    .await;
    is_hung.send_replace(false);
    wait_until("the follower has caught up", || {
        !health.is_lagging() && !health.is_stalled()
    })
    .await;
    stop_all(nodes).await;
}
