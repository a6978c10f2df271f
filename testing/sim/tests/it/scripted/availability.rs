//! Faults delay the clients of healthy nodes no longer than the availability table allows.

use quorate_model::retained::QoS;
use quorate_sim::engine::fault::FaultKind;
use quorate_sim::scenarios::full_cluster::invariants::AVAILABILITY;
use quorate_sim::scenarios::full_cluster::plan::{Behaviour, ClientPlan, FullClusterPlan};

use super::{ELECTION_MS, with_clean_traffic};
use crate::script::{cluster, persistent, run_with_traffic, subscriber};

/// Traffic with every operation of the table: publishes, stored ones, CONNECT and SUBSCRIBE.
fn every_operation() -> FullClusterPlan {
    let mut plan = with_clean_traffic(cluster(3, 2), &[4, 5]);
    plan.shards = 2;
    plan.clients.extend([
        persistent(subscriber(5, 4, "t/0", QoS::AtLeastOnce)),
        ClientPlan {
            behaviour: Some(Behaviour::Resubscribe { interval_ms: 150 }),
            ..subscriber(6, 5, "t/1", QoS::AtLeastOnce)
        },
        ClientPlan {
            behaviour: Some(Behaviour::Reconnect { interval_ms: 150 }),
            ..ClientPlan::new(7, 5)
        },
    ]);
    plan
}

#[test]
fn planned_stops_meet_the_availability_table() {
    let traffic = run_with_traffic(every_operation(), |sim| {
        for node in [sim.leader(), 4] {
            let stop = sim.inject(FaultKind::Stop { node });
            sim.wait_until("the node has stopped", || {
                sim.machine(node).node().is_none()
            });
            sim.sleep(1_000);
            sim.heal(stop);
            sim.wait_healthy();
        }
    });
    traffic.assert_checked(AVAILABILITY, 50);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn leader_that_can_only_send_is_replaced_within_one_election() {
    let traffic = run_with_traffic(every_operation(), |sim| {
        let leader = sim.leader();
        sim.inject(FaultKind::DropInbound { node: leader });
        sim.within(ELECTION_MS, || {
            sim.wait_until("another core leads", || {
                let seen = sim.leader_seen_by(leader % 3 + 1);
                seen.is_some_and(|seen| seen != leader)
            });
        });
        sim.sleep(1_000);
    });
    traffic.assert_checked(AVAILABILITY, 30);
}
