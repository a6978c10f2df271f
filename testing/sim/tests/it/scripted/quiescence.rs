//! A shard that has been idle long enough to stop its heartbeats is as available as a busy one.

use quorate_core::{Role, ShardMetrics};
use quorate_model::retained::QoS;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::Client;

use super::{ELECTION_MS, publish_numbers};
use crate::script::{Script, cluster, run};

const CORES: [u64; 3] = [1, 2, 3];
/// Covers the trimming of the last message, and the time until the leader's heartbeats pause.
const QUIESCENT_AFTER_MS: u64 = 6_500;
/// By then, the shard has moved to its preferred leader.
const PREFERRED_LEADER_AFTER_MS: u64 = 13_000;
/// A few round trips of the simulated network, and no timeout.
const WAKE_UP_MS: u64 = 100;

fn shard(sim: &Script, core: u64) -> Option<ShardMetrics> {
    sim.machine(core).core_node()?.shards().into_iter().next()
}

/// The core that leads the shard, and its term.
fn shard_leader(sim: &Script) -> Option<(u64, u64)> {
    CORES.into_iter().find_map(|core| {
        let raft = shard(sim, core)?.raft;
        (raft.role == Role::Leader).then_some((core, raft.term))
    })
}

fn expect_delivery(sim: &Script, limit_ms: u64, publisher: &mut Client, subscriber: &mut Client) {
    sim.within(limit_ms, || publish_numbers(publisher, "t", 1));
    let received = sim.within(ELECTION_MS, || subscriber.receive());
    subscriber.acknowledge(&received.as_publish());
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn quiescent_shard_keeps_its_leader_and_fails_over_within_one_election() {
    run(cluster(3, 2), |sim| {
        let mut subscriber = sim.connect_persistent(4, "subscriber");
        subscriber.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = sim.connect(5, "publisher");
        sim.sleep(PREFERRED_LEADER_AFTER_MS);
        let before = shard_leader(sim);
        sim.sleep(QUIESCENT_AFTER_MS);
        expect_delivery(sim, WAKE_UP_MS, &mut publisher, &mut subscriber);
        assert_eq!(shard_leader(sim), before);

        let faults: [fn(u64) -> FaultKind; 2] = [
            |node| FaultKind::Kill(vec![node]),
            |node| FaultKind::DropInbound { node },
        ];
        for fault in faults {
            sim.sleep(QUIESCENT_AFTER_MS);
            let (leader, _) = shard_leader(sim).unwrap();
            let fault = sim.inject(fault(leader));
            expect_delivery(sim, ELECTION_MS, &mut publisher, &mut subscriber);
            sim.heal(fault);
            sim.wait_healthy();
        }
    });
}

/// After slow writes, a node waits longer before it tries each further replica.
#[test]
fn quiescent_shard_fails_over_within_one_election_after_slow_writes() {
    run(cluster(3, 1), |sim| {
        let mut subscriber = sim.connect_persistent(4, "subscriber");
        subscriber.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = sim.connect(4, "publisher");
        let slow_disks = CORES.map(|node| sim.inject(FaultKind::SlowDisk { node, max_ms: 300 }));
        for _ in 0..20 {
            expect_delivery(sim, ELECTION_MS, &mut publisher, &mut subscriber);
        }
        for fault in slow_disks {
            sim.heal(fault);
        }
        sim.sleep(PREFERRED_LEADER_AFTER_MS + QUIESCENT_AFTER_MS);
        let (leader, _) = shard_leader(sim).unwrap();
        let crash = sim.kill(&[leader]);
        expect_delivery(sim, ELECTION_MS, &mut publisher, &mut subscriber);
        sim.heal(crash);
    });
}

/// The other follower's leader lease has expired during the pause, so Raft would let it vote.
#[test]
fn follower_that_cannot_reach_a_quiescent_leader_does_not_depose_it() {
    run(cluster(3, 1), |sim| {
        sim.sleep(PREFERRED_LEADER_AFTER_MS);
        let before = shard_leader(sim).unwrap();
        let follower = before.0 % 3 + 1;
        let partition = sim.inject(FaultKind::Partition(vec![(before.0, follower)]));
        sim.sleep(10_000);
        assert_eq!(shard_leader(sim), Some(before));
        sim.heal(partition);
    });
}

/// Retention needs a leader even if no client does.
#[test]
fn quiescent_shard_replaces_a_failed_leader_without_a_request() {
    run(cluster(3, 1), |sim| {
        sim.sleep(QUIESCENT_AFTER_MS);
        let (leader, term) = shard_leader(sim).unwrap();
        let crash = sim.kill(&[leader]);
        let has_new_leader = || shard_leader(sim).is_some_and(|(_, new_term)| new_term > term);
        sim.within(6_000, || {
            sim.wait_until("there is a new leader", has_new_leader);
        });
        sim.heal(crash);
    });
}
