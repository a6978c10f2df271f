//! No zone holds half of a group's voters, and the loss of one costs a single election.

use quorate_model::ids::NodeId;
use quorate_model::retained::QoS;
use quorate_sim::scenarios::full_cluster::invariants::AVAILABILITY;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_wiring::ClusterHandle;

use crate::script::{Script, cluster, persistent, publisher, run, run_with_traffic, subscriber};

/// Asserts that every voter set of the groups led by the cores 1 to 6 is spread. Returns how many
/// shards are in a joint configuration.
fn check_voters(sim: &Script) -> usize {
    let mut zones = None;
    sim.node(1).view(|view| zones = Some(view.cores().zones));
    let zones = zones.unwrap();
    let mut joint = 0;
    for machine in 1..=6 {
        let Some(ClusterHandle::Core(core)) = sim.machine(machine).node() else {
            continue;
        };
        for (shard, health) in core.led_groups() {
            joint += usize::from(shard.is_some() && health.voter_sets.len() > 1);
            for voters in &health.voter_sets {
                let voters = voters.iter().copied().map(NodeId::new).collect();
                let is_spread = shard.is_none() || zones.is_spread(&voters);
                assert!(is_spread, "shard {shard:?} has {health:?} in {zones:?}");
            }
        }
    }
    joint
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn voters_stay_spread_while_replicas_move() {
    let plan = FullClusterPlan {
        has_zones: true,
        late_cores: 1,
        shards: 3,
        ..cluster(6, 1)
    };
    run(plan, |sim| {
        let mut joint = 0;
        for _ in 0..3_000 {
            joint += check_voters(sim);
            sim.sleep(1);
        }
        assert!(joint > 0, "no replica has moved");
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn lost_zone_delays_a_puback_by_one_election() {
    let mut plan = FullClusterPlan {
        has_zones: true,
        shards: 2,
        ..cluster(5, 1)
    };
    plan.clients = vec![persistent(subscriber(1, 6, "t/0", QoS::AtLeastOnce))];
    plan.clients
        .extend((2..=5).map(|id| publisher(id, 6, "t/0", 200)));
    let zones = [0, 1].map(|zone| plan.machines_in_zone(zone));
    let traffic = run_with_traffic(plan, |sim| {
        for zone in zones {
            let loss = sim.kill(&zone);
            sim.sleep(2_500);
            sim.heal(loss);
            sim.wait_healthy();
            sim.sleep(1_000);
        }
    });
    traffic.assert_checked(AVAILABILITY, 50);
}
