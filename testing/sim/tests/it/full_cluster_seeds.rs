//! Runs the full-cluster scenario on fixed seeds.

use std::time::Duration;

use quorate_faults::scale;
use quorate_sim::engine::fault::{Fault, FaultKind};
use quorate_sim::scenarios::full_cluster::invariants::AVAILABILITY;
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_sim::scenarios::full_cluster::{core_load, puback_latency};

use crate::{assert_coverage, assert_deterministic, assert_passes, assert_seeds_pass};

#[test]
fn seeds_hold_invariants_and_are_deterministic() {
    let outcomes = assert_seeds_pass(1001..=1000 + scale::rounds(1, 4), FullClusterPlan::new);
    assert_deterministic(&FullClusterPlan::new(1001), &outcomes[0]);
    if scale::is_full() {
        assert_coverage(&outcomes, &[("acknowledged", 201), ("takeovers", 6)]);
    }
}

#[test]
fn invariants_hold_while_shards_move() {
    for seed in (0..scale::rounds(1, 4)).map(|round| 1_015 + 16 * round) {
        let plan = FullClusterPlan::new(seed);
        assert!(plan.late_cores > 0);
        assert_passes(&plan);
    }
}

#[test]
fn more_cores_each_store_fewer_messages() {
    let mean_messages = [3, 5, 7].map(|cores| {
        let loads = core_load::measure(cores, 4, false).unwrap();
        loads.iter().map(|load| load.messages).sum::<u64>() / cores
    });
    assert!(
        mean_messages.is_sorted_by(|more, fewer| more > fewer),
        "{mean_messages:?}"
    );
}

/// The time is simulated, so this counts round trips and does not depend on the machine.
#[test]
fn persistent_puback_takes_less_than_three_round_trips() {
    let round_trip = Duration::from_millis(50);
    let latencies = puback_latency::measure(round_trip, 400).unwrap();
    assert!(
        latencies[latencies.len() / 2] < 3 * round_trip,
        "{latencies:?}"
    );
}

#[test]
fn planned_stops_meet_the_availability_table() {
    // The leader, and a replicant.
    for node in [1, 4] {
        assert_meets_the_availability_table(FaultKind::Stop { node });
    }
}

#[test]
fn leader_that_can_only_send_is_replaced_within_one_election() {
    assert_meets_the_availability_table(FaultKind::DropInbound { node: 1 });
}

fn assert_meets_the_availability_table(kind: FaultKind) {
    let mut plan = FullClusterPlan::new(1001);
    plan.load_ms = 6_000;
    plan.faults = vec![Fault {
        from_ms: 1_000,
        to_ms: 5_000,
        kind,
    }];
    assert!(assert_passes(&plan).checks.get(AVAILABILITY) > 0);
}

/// Seeds that failed in the past. A node *rejoins* after the cluster has marked it down. In order:
/// 1. Replicants waited for responses on connections to cores that had since rejoined.
/// 2. A core about to rejoin had no copy of the routing table, and concluded that a message had
///    no subscribers.
/// 3. A client resumed a session whose creation it had never seen acknowledged.
/// 4. Because of an earlier request, a node was assigned a message for a shared subscription
///    although the last subscriber had left.
/// 5. A core that the cluster had marked down kept polling for changes in a busy loop.
/// 6. The run ended after sessions last saved their progress, but before the messages that they
///    had consumed were deleted.
/// 7. One core's clock was behind and another core was isolated. Cluster time fell behind, and
///    expired a session early when it caught up.
/// 8. A CONNECT that its client had abandoned replaced an expired session with an empty one.
/// 9. A node took a will just before its lease returned, which delayed the client's CONNECT.
/// 10. A split vote made an election take too long.
/// 11. After a pause, messages to a peer hung on a connection that the peer had dropped.
/// 12. A replicant that could send but not receive kept renewing its lease.
/// 13. A new subscriber got no retained copy of a message that had reached it as a hint.
/// 14. After a core failed, a client's waiting SUBSCRIBE delayed the publishes of other clients.
/// 15. After a short pause, a core's lease renewal hung on a stalled connection.
/// 16. A restarted core delayed the SUBACKs of other nodes while it caught up.
/// 17. Both followers drew a long election timeout after their leader had stopped receiving.
const REGRESSION_SEEDS: [u64; 17] = [
    2_827_029_838,
    50_433,
    70_200,
    60_495,
    720_154,
    572_115_202,
    9_100_665,
    9_200_088,
    10_035,
    10_637,
    20_227,
    40_403,
    40_064,
    51_403,
    51_702,
    61_029,
    61_485,
];

#[test]
fn regression_seeds_pass() {
    for seed in REGRESSION_SEEDS {
        assert_passes(&FullClusterPlan::new(seed));
    }
}
