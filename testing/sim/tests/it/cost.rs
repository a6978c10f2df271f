//! Asserts the work per persistent message and per idle second. `quorate-sim --cost` prints it.

use quorate_sim::scenarios::full_cluster::cost::{self, Cost};

/// Two heartbeats every 100 ms in the metadata group, the renewals of leases with their reads, the
/// cluster time, and the rare heartbeats of the quiescent shard.
const IDLE_CORE_RPCS: f64 = 42.0;
/// The polls of the feed and of the tail.
const IDLE_REPLICANT_RPCS: f64 = 5.5;
/// The polls for the one logged group.
const IDLE_GROUP_RPCS: f64 = 2.0;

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
    // The append, its two copies, and the response to the one node that reads it.
    assert!(few.rpcs <= 4.5, "{few:?}");
    for (few_count, many_count) in [
        (few.entries, many.entries),
        (few.rpcs, many.rpcs),
        (few.wake_ups, many.wake_ups),
        (few.syncs, many.syncs),
    ] {
        assert!(many_count <= 1.25 * few_count, "{few:?} grew to {many:?}");
    }
}

#[test]
fn work_per_message_is_the_same_with_4_and_16_replicants() {
    assert_cost_is_independent_of_replicants(16);
}

/// A step of the simulated network takes time in proportion to the cube of the number of nodes.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn work_per_message_is_the_same_with_4_and_64_replicants() {
    assert_cost_is_independent_of_replicants(64);
}

/// A simulated broker thread runs up to 6 ms late, so a tick's requests take about two entries.
#[test]
fn messages_of_different_nodes_share_entries() {
    let per_message = measure(8, 500).per_message;
    assert!(per_message.entries <= 0.45, "{per_message:?}");
}
