//! Elections and leader transfer in a group of three. The clock is paused, so durations are
//! simulated and do not depend on the machine.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::{Core, IoMode, MemoryNetwork, NoObserver, Role, SystemClock};
use quorate_raft_store::MemoryEngine;
use tokio::time::{Instant, sleep};

use crate::support::{config, find_leader, form_cluster, set_setting, stop, wait_until};

/// Returns the leader and the two followers, all with the same log.
async fn start_group(network: &MemoryNetwork) -> [Core; 3] {
    let mut cores = Vec::new();
    for id in 1..=3 {
        let config = config(id, 1);
        let link = network.link(config.node);
        let io = IoMode::Paced(Box::new(|| Box::pin(sleep(Duration::from_millis(2)))));
        let engine = Arc::new(MemoryEngine::new());
        let clock = Arc::new(SystemClock);
        let core = Core::start(config, engine, io, link, clock, Arc::new(NoObserver));
        let core = core.await.unwrap();
        core.attach_to(network);
        cores.push(core);
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    sleep(leader_lease()).await;
    cores.sort_by_key(|core| core.metrics().role != Role::Leader);
    cores.try_into().unwrap()
}

fn leader_lease() -> Duration {
    config(1, 1).leader_lease()
}

/// Whichever follower times out first, the one with the longer log must win at its first attempt.
#[tokio::test(start_paused = true)]
async fn candidate_with_shorter_log_does_not_delay_the_election() {
    for _ in 0..10 {
        let network = MemoryNetwork::default();
        let [leader, current, stale] = start_group(&network).await;
        network.set_isolated(stale.node(), true);
        leader.propose(set_setting("key", "value")).await.unwrap();
        let term = leader.metrics().term;
        stop(leader, &network).await;
        network.set_isolated(stale.node(), false);

        let followers = [current, stale];
        let stopped_at = Instant::now();
        let successor = wait_until("a new leader", || find_leader(&followers)).await;
        assert_eq!(successor.node(), followers[0].node());
        assert_eq!(successor.metrics().term, term + 1);
        assert!(stopped_at.elapsed() < leader_lease() * 21 / 10);
    }
}

#[tokio::test(start_paused = true)]
async fn follower_returning_from_a_partition_does_not_depose_the_leader() {
    let network = MemoryNetwork::default();
    let [leader, follower, _other] = start_group(&network).await;
    let term = leader.metrics().term;
    for is_isolated in [true, false] {
        network.set_isolated(follower.node(), is_isolated);
        sleep(leader_lease() * 10).await;
    }
    for core in [&leader, &follower] {
        let metrics = core.metrics();
        assert_eq!((metrics.term, metrics.leader), (term, Some(leader.node())));
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_goes_to_a_responsive_voter_without_an_election_timeout() {
    let network = MemoryNetwork::default();
    let [leader, live, dead] = start_group(&network).await;
    stop(dead, &network).await;
    sleep(leader_lease() * 2).await;

    assert!(!live.transfer_leadership().await, "only a leader can");
    let started_at = Instant::now();
    assert!(leader.transfer_leadership().await);
    leader.propose(set_setting("key", "value")).await.unwrap();
    assert_eq!(live.metrics().role, Role::Leader);
    assert!(started_at.elapsed() < leader_lease() / 4);
}
