//! Mutation tests of the simulator's full-cluster scenario (`--full-cluster`): each deliberate bug
//! (mutant) must violate one of the expected invariants, and the same plan of faults and load must
//! pass without it.
//!
//! The cluster consists of cores, which run Raft, and replicants, which follow the cores' feed of
//! changes and serve MQTT clients for as long as they hold a lease. The cores also keep the message
//! log, which stores messages for persistent sessions. The last argument of `run_full_cluster` says
//! whether to record a timeline for debugging.

#![cfg(debug_assertions)]
#![allow(
    clippy::print_stdout,
    reason = "prints the seed that detects each mutant"
)]

use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::fault::{Fault, FaultKind};
use quorate_sim::full_cluster::feed_lag;
use quorate_sim::full_cluster::plan::FullClusterPlan;
use quorate_sim::oracle::Violation;
use quorate_sim::runner;

const SEEDS: std::ops::RangeInclusive<u64> = 1..=40;

/// The invariants that may detect each mutant.
const EXPECTED_VIOLATIONS: [(Mutant, &[&str]); 21] = [
    // A publish is acknowledged before the other nodes have received the message.
    (Mutant::AckBeforePeerAck, &["acked delivery"]),
    // A node takes ownership of a client ID without checking who owns it now.
    (Mutant::ClaimWithoutCompare, &["single owner"]),
    // A replicant occasionally misses a change, so its view (its copy of the state) is wrong.
    (Mutant::FeedOffByOne, &["view consistency"]),
    // A node keeps serving clients after its lease has expired.
    (Mutant::NoFencing, &["single owner", "acked delivery"]),
    // A node forgets which batches of forwarded messages it has received.
    (Mutant::ForgetBatches, &["no duplicates"]),
    (
        // A node sends SUBACK before the other nodes have applied the subscription. When a client
        // moves to it from another node, it also does not wait for all nodes to learn of the move.
        Mutant::SubackAtCommit,
        &["subscriber delivery", "acked delivery", "single owner"],
    ),
    // Retained messages are not ordered by Raft index.
    (Mutant::RetainedByClock, &["retained convergence"]),
    // Each node picks a member of the shared subscription by itself. If a node has no member left,
    // its copy goes to another node and arrives as a duplicate.
    (Mutant::SharedPerNode, &["shared delivery", "no duplicates"]),
    (Mutant::WillTwice, &["will delivery", "no duplicates"]),
    (Mutant::WillNever, &["will delivery"]),
    // The leader never expires the lease of an unresponsive node.
    (Mutant::NoLeaseExpiry, &["failure detection"]),
    // A publish is acknowledged before the message is in the message log.
    (Mutant::AckBeforeLogged, &["acked delivery"]),
    // A session's saved position in the message log (its cursor) skips unsent messages.
    (Mutant::EarlyCheckpoint, &["acked delivery"]),
    // A saved session omits the QoS 2 messages that the client has confirmed receiving.
    (Mutant::OmitQos2Receipts, &["no duplicates"]),
    (
        // The node that previously served a session can still modify it.
        Mutant::StaleOwnerWrites,
        &["route consistency", "acked delivery", "no duplicates"],
    ),
    // The message log discards (trims) messages that sessions have not yet consumed.
    (Mutant::TrimEarly, &["acked delivery"]),
    (Mutant::NeverTrim, &["log trimming"]),
    (Mutant::CursorRegression, &["monotonic cursors"]),
    (Mutant::LateSessionExpiry, &["session expiry"]),
    // The message log picks a shard by topic instead of by publisher, and so mistakes a new message
    // for a duplicate of one with the same ID.
    (Mutant::ShardByTopic, &["acked delivery"]),
    // A message that a shared subscription member does not acknowledge is never redelivered.
    (Mutant::NoRedispatch, &["shared delivery"]),
];
/// Splits the mutants between two tests, which run in parallel.
const HALF: usize = EXPECTED_VIOLATIONS.len() / 2;

/// Returns the plan for `seed`, with tailored faults if the mutant needs a rare situation: a long
/// pause or outage, or a node that dies while partitioned.
fn plan_for(seed: u64, mutant: Mutant) -> FullClusterPlan {
    let mut plan = FullClusterPlan::new(seed);
    // Node IDs start at 1, cores first.
    let replicant = plan.cores + 1 + seed % plan.replicants;
    let fault = |from_ms, to_ms, kind| Fault {
        from_ms,
        to_ms,
        kind,
    };
    match mutant {
        // The replicant is paused until its lease expires, and the mutant keeps serving afterwards.
        Mutant::NoFencing => {
            // `load_ms` is how long the clients generate load.
            plan.load_ms = 11_000;
            plan.faults = vec![fault(2_000, 10_000, FaultKind::Pause(vec![replicant]))];
        }
        // Messages that the isolated replicant acknowledged but could not forward die with it.
        Mutant::AckBeforePeerAck => {
            plan.load_ms = 6_000;
            plan.faults = vec![
                fault(2_000, 4_000, FaultKind::Isolate(vec![replicant])),
                fault(3_000, 4_000, FaultKind::Kill(vec![replicant])),
            ];
        }
        // Messages acknowledged while the cores are down are lost when their replicant dies.
        Mutant::AckBeforeLogged => {
            plan.load_ms = 6_000;
            let replicants = plan.cores + 1..=plan.cores + plan.replicants;
            plan.faults = vec![
                fault(2_000, 4_000, FaultKind::Kill((1..=plan.cores).collect())),
                fault(3_000, 4_000, FaultKind::Kill(replicants.collect())),
            ];
        }
        // Repeated crashes interrupt deliveries that are in flight.
        Mutant::OmitQos2Receipts | Mutant::NoRedispatch => {
            plan.load_ms = 6_000;
            plan.faults = (1..5)
                .map(|second| {
                    fault(
                        second * 1_000,
                        second * 1_000 + 500,
                        FaultKind::Kill(vec![replicant]),
                    )
                })
                .collect();
        }
        // The replicant stays down for long enough that it should be marked down.
        Mutant::NoLeaseExpiry => {
            plan.load_ms = 12_000;
            plan.faults = vec![fault(1_000, 11_000, FaultKind::Kill(vec![replicant]))];
        }
        _ => {}
    }
    plan
}

/// Returns the first plan that detects `mutant`, with the violation.
fn find_violation(mutant: Mutant) -> Option<(FullClusterPlan, Violation)> {
    let mut plans = SEEDS.map(|seed| plan_for(seed, mutant));
    plans.find_map(|plan| {
        let outcome = runner::run_full_cluster(&plan, ActiveMutant::new(mutant), false);
        Some((plan, outcome.violation?))
    })
}

fn assert_detected((mutant, expected): &(Mutant, &[&str])) {
    let Some((plan, violation)) = find_violation(*mutant) else {
        panic!("seeds {SEEDS:?} do not detect {mutant:?}");
    };
    println!("{mutant:?}: seed {}: {violation:?}", plan.seed);
    assert!(
        expected.contains(&violation.invariant),
        "not one of {expected:?}"
    );
    let control = runner::run_full_cluster(&plan, ActiveMutant::NONE, false);
    assert_eq!(control.violation, None, "must pass without the mutant");
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn first_half_of_mutants_is_detected() {
    EXPECTED_VIOLATIONS[..HALF].iter().for_each(assert_detected);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn second_half_of_mutants_is_detected() {
    EXPECTED_VIOLATIONS[HALF..].iter().for_each(assert_detected);
}

/// The tailored plans cover situations that random plans rarely reach.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn tailored_plans_pass_without_mutant() {
    for mutant in [
        Mutant::NoFencing,
        Mutant::AckBeforePeerAck,
        Mutant::NoLeaseExpiry,
    ] {
        for seed in SEEDS {
            let outcome =
                runner::run_full_cluster(&plan_for(seed, mutant), ActiveMutant::NONE, false);
            assert_eq!(outcome.violation, None, "seed {seed}, {mutant:?}");
        }
    }
}

/// A replicant that misses a change notices that the hash of its state differs from the core's, and
/// recovers from a snapshot.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn diverged_replicant_recovers_and_keeps_up() {
    let mutant = ActiveMutant::new(Mutant::FeedOffByOne);
    // Eight replicants, and a target of 4,000 changes per second.
    let measured = feed_lag::measure(8, 4_000, mutant).unwrap();
    assert!(measured.divergences > 0);
    // Throughput shows recovery, as new changes are proposed only once all nodes have applied the
    // earlier ones.
    assert!(measured.changes_per_second > 3_000.0, "{measured:?}");
}
