//! Asserts the work per message and per idle second. `quorate-sim --cost` prints it.

use quorate_sim::scenarios::full_cluster::cost::{self, Cost, Counts, Kind};

/// Upper bounds on Raft entries, packets, task polls and syncs.
type Bounds = [f64; 4];

/// For three nodes with both roles, at 100 messages per second. `None` is an idle second.
const BOUNDS: [(Option<Kind>, Bounds); 6] = [
    (Some(Kind::CleanQos0), [0.0, 2.5, 15.0, 0.0]),
    (Some(Kind::RetainedQos0), [0.35, 6.5, 48.0, 1.0]),
    (Some(Kind::RetainedQos1), [1.0, 13.5, 110.0, 3.0]),
    (Some(Kind::PersistentQos1), [1.0, 8.0, 85.0, 3.0]),
    (Some(Kind::PersistentQos2), [3.3, 30.0, 290.0, 10.0]),
    (None, [0.0, 100.0, 720.0, 0.0]),
];

/// Two heartbeats every 167 ms in the metadata group, the cluster time, and the rare heartbeats of the
/// quiescent shard.
const IDLE_CORE_RPCS: f64 = 30.0;
/// Twice a second, a heartbeat of the feed and a renewal with each of the three cores. Also the checks
/// for a new certificate.
const IDLE_REPLICANT_RPCS: f64 = 8.5;
/// The keep-alives for the one logged group.
const IDLE_GROUP_RPCS: f64 = 2.0;

fn is_within_bounds(kind: Option<Kind>, counts: Counts) -> bool {
    let (_, bounds) = BOUNDS.iter().find(|(row, _)| *row == kind).unwrap();
    let measured = [
        counts.entries,
        counts.packets,
        counts.wake_ups,
        counts.syncs,
    ];
    let mut pairs = measured.iter().zip(bounds);
    pairs.all(|(count, bound)| count <= bound)
}

#[test]
#[ignore = "slow: run by .ci/full cost"]
fn work_for_each_kind_of_message_and_when_idle_is_bounded() {
    let cost = cost::measure_kinds(100).unwrap();
    let mut rows = vec![(None, cost.per_idle_second)];
    for (kind, counts) in &cost.per_message {
        rows.push((Some(*kind), *counts));
    }
    rows.retain(|(kind, counts)| !is_within_bounds(*kind, *counts));
    let exceeded: Vec<Option<Kind>> = rows.iter().map(|(kind, _)| *kind).collect();
    assert!(exceeded.is_empty(), "out of bounds: {exceeded:?}\n{cost}");
}

fn measure(replicants: u64, messages_per_second: u64) -> Cost {
    let cost = cost::measure(replicants, messages_per_second).unwrap();
    let idle = cost.per_idle_second;
    assert!(idle.entries == 0.0 && idle.syncs == 0.0, "{cost:?}");
    let max_rpcs = IDLE_CORE_RPCS + IDLE_GROUP_RPCS + IDLE_REPLICANT_RPCS * replicants as f64;
    assert!(idle.rpcs <= max_rpcs, "{cost:?}");
    cost
}

/// At this rate, nearly every message has an entry of its own.
fn assert_cost_is_independent_of_replicants(replicants: u64) {
    let few = measure(4, 100).per_message;
    let many = measure(replicants, 100).per_message;
    // The append and its two copies. The delivery is pushed, and so counts only as packets.
    assert!(few.rpcs <= 3.5, "{few:?}");
    for (few_count, many_count) in [
        (few.entries, many.entries),
        (few.rpcs, many.rpcs),
        (few.packets, many.packets),
        (few.wake_ups, many.wake_ups),
        (few.syncs, many.syncs),
    ] {
        assert!(many_count <= 1.25 * few_count, "{few:?} grew to {many:?}");
    }
}

#[test]
#[ignore = "slow: run by .ci/full cost"]
fn work_per_message_is_the_same_with_4_and_16_replicants() {
    assert_cost_is_independent_of_replicants(16);
}

#[test]
#[ignore = "slow: run by .ci/full cost"]
fn work_per_message_is_the_same_with_4_and_200_replicants() {
    assert_cost_is_independent_of_replicants(200);
}

/// A simulated broker thread runs up to 6 ms late, so a tick's requests take about two entries.
#[test]
#[ignore = "slow: run by .ci/full cost"]
fn messages_of_different_nodes_share_entries() {
    let per_message = measure(8, 500).per_message;
    assert!(per_message.entries <= 0.45, "{per_message:?}");
}
