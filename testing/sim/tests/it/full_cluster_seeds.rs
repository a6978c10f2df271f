//! Runs the full-cluster scenario on fixed seeds.

use std::time::Duration;

use quorate_faults::scale;
use quorate_sim::engine::fault::{Fault, FaultKind};
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_sim::scenarios::full_cluster::{core_load, puback_latency};

use crate::{assert_coverage, assert_deterministic, assert_passes, assert_seeds_pass};

/// A quick run ends each plan early, because the CI scripts run many whole ones.
fn plan(seed: u64) -> FullClusterPlan {
    let mut plan = FullClusterPlan::new(seed);
    if !scale::is_full() {
        plan.load_ms = 2_000;
        plan.faults.retain(|fault| fault.from_ms < plan.load_ms);
    }
    plan
}

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn seeds_hold_invariants_and_are_deterministic() {
    let outcomes = assert_seeds_pass(1001..=1000 + scale::rounds(1, 4), plan);
    assert_deterministic(&plan(1001), &outcomes[0]);
    // The first seed has connectors.
    for invariant in [
        "sink delivery",
        "sink order",
        "sink rules",
        "source delivery",
    ] {
        assert!(outcomes[0].checks.get(invariant) > 0, "{invariant}");
    }
    if scale::is_full() {
        assert_coverage(&outcomes, &[("acknowledged", 201), ("takeovers", 6)]);
    }
}

/// In the first, cluster time jumps while all cores are down. In the second, a group becomes logged
/// while a message waits behind a retained one. In the third, a client leaves a core that has just
/// handed over its leadership because of its slow disk. In the fourth and fifth, a connection
/// between nodes loses its first packet. In the sixth, a client disconnects while all cores restart.
/// In the seventh, a node's copy of a session expires during its client's claim. In the eighth, a
/// takeover waits for an election, and then its will has a subscriber on the failed leader.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn seeds_of_past_failures_pass() {
    for seed in [
        651_225, 651_866, 672_235, 672_999, 673_390, 674_055, 675_057, 677_145,
    ] {
        assert_seeds_pass(seed..=seed, FullClusterPlan::new);
    }
    // A worker subscribes again while a message for it is in transit.
    assert_seeds_pass(679_696..=679_696, FullClusterPlan::new);
    // A core leaves just before a failed replicant would be suspended.
    assert_seeds_pass(679_949..=679_949, FullClusterPlan::queue);
    // A core takes a resize just before its removal, and a closed partition cannot reach its target.
    for seed in [800_000_033, 800_000_011] {
        assert_seeds_pass(seed..=seed, FullClusterPlan::partitions);
    }
    // A takeover waits for its will just after the will's shard has changed leaders.
    assert_seeds_pass(62..=62, |seed| FullClusterPlan {
        seed,
        ..FullClusterPlan::new(662_039)
    });
}

/// One core's clock is six hours ahead before all cores are killed, and another's jumps by four
/// hours while they are down. Messages expire after half an hour.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn recorded_skew_and_a_jump_during_an_outage_expire_nothing() {
    let jump = |node, from_ms, by_ms| Fault {
        from_ms,
        to_ms: from_ms + 1,
        kind: FaultKind::ClockJump { node, by_ms },
    };
    let outage = Fault {
        from_ms: 5_586,
        to_ms: 8_164,
        kind: FaultKind::Kill(vec![1, 2, 3]),
    };
    let plan = FullClusterPlan {
        faults: vec![
            jump(2, 2_412, 22_442_626),
            outage,
            jump(3, 7_412, 14_085_417),
        ],
        ..FullClusterPlan::new(311_058_646)
    };
    assert_passes(&plan);
}

#[test]
fn nothing_crosses_between_tenants_with_the_same_names() {
    let outcomes = assert_seeds_pass(3..=3, |seed| FullClusterPlan {
        load_ms: 1_500,
        faults: Vec::new(),
        ..FullClusterPlan::tenants(seed)
    });
    assert_coverage(&outcomes, &[("received", 10)]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn only_hogs_lose_messages_when_the_log_is_full() {
    let outcomes = assert_seeds_pass(1..=8, FullClusterPlan::backlog);
    // Long faults can hold back the flood of a seed.
    let with_drops = outcomes
        .iter()
        .filter(|outcome| outcome.checks.get("largest holder pays") > 0);
    let with_drops = with_drops.count();
    assert!(with_drops >= 6, "only {with_drops} runs dropped messages");
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn only_the_flood_pays_for_a_full_stream_or_queue() {
    for outcome in assert_seeds_pass(1..=3, FullClusterPlan::flood) {
        assert!(outcome.checks.get("largest holder pays") > 0);
        assert!(outcome.coverage.get("refused") > 0);
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn sinks_deliver_through_bad_messages_outages_and_edits_with_two_workers() {
    let outcomes = assert_seeds_pass(1..=6, |seed| FullClusterPlan {
        workers_per_connector: 2,
        ..FullClusterPlan::connectors(seed)
    });
    let counters = [
        ("sink edits", 6),
        ("sink relocations", 1),
        ("sink requests in an outage", 20),
        ("sink requests with a bad message", 20),
    ];
    assert_coverage(&outcomes, &counters);
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn more_cores_each_store_fewer_messages() {
    let sizes = [3, 5, 7].into_iter().take(scale::rounds(2, 3) as usize);
    let mean_messages = sizes.map(|cores| {
        let loads = core_load::measure(cores, 4, false).unwrap();
        loads.iter().map(|load| load.messages).sum::<u64>() / cores
    });
    let mean_messages: Vec<u64> = mean_messages.collect();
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
