//! Mutation tests of the simulator's Raft scenario and membership scenario (`--membership`), which
//! run a cluster of cores (Raft nodes) under faults generated from a seed. Each deliberate bug
//! (mutant) must violate one of the expected invariants, and the same seed must pass without it.

#![cfg(debug_assertions)]
#![allow(
    clippy::print_stdout,
    reason = "prints the seed that detects each mutant"
)]

use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::membership::plan::MembershipPlan;
use quorate_sim::oracle::{NO_PANICS, Violation};
use quorate_sim::runner;

const SEEDS: std::ops::RangeInclusive<u64> = 1..=100;
/// One thread per test is enough, as the tests already run in parallel.
const JOBS: usize = 1;

/// The violation reported when a core detects the inconsistency itself and stops.
const UNEXPECTED_STOP: &str = "nodes stop only on disk failure";

/// The invariants that may detect `mutant`. Liveness is excluded, as a stalled run proves little.
fn expected_violations(mutant: Mutant) -> &'static [&'static str] {
    match mutant {
        // A write is acknowledged before it is synced. This can cause a panic, because openraft
        // asserts that a follower's log never shrinks.
        Mutant::AckBeforeSync => &["log matching", "durability", NO_PANICS],
        // A vote is never written to disk. The node may stop or panic: the store rejects a vote
        // that is older than its log, and openraft asserts the same for a leader.
        Mutant::ForgetVote => &["election safety", NO_PANICS, UNEXPECTED_STOP],
        Mutant::StaleRead => &["linearizability"],
        Mutant::NondeterministicApply => &["state machine safety"],
        // A retried request is applied again.
        Mutant::NoDeduplication => &["at-most-once apply"],
        // A compare-and-set of the node that owns an MQTT client ID skips the comparison.
        Mutant::ClaimWithoutCompare => &["linearizability"],
        // A snapshot claims one more entry than it covers. A core may notice, as it checks a
        // snapshot's contents against its metadata.
        Mutant::SnapshotOffByOne => &["apply order", UNEXPECTED_STOP],
        // The remaining mutants are covered by other scenarios.
        _ => &[],
    }
}

/// Returns the first seed that detects `mutant`, with the violation.
fn find_violation(mutant: Mutant) -> Option<(u64, Violation)> {
    let mut failure = None;
    runner::run_seeds(SEEDS, JOBS, ActiveMutant::new(mutant), |seed, outcome| {
        // Returning `false` stops the search at the first violation.
        failure = outcome.violation.map(|violation| (seed, violation));
        failure.is_none()
    });
    failure
}

fn assert_detected(mutant: Mutant) {
    let Some((seed, violation)) = find_violation(mutant) else {
        panic!("seeds {SEEDS:?} do not detect {mutant:?}");
    };
    println!("{mutant:?}: seed {seed}: {violation:?}");
    let expected = expected_violations(mutant);
    assert!(
        expected.contains(&violation.invariant),
        "not one of {expected:?}"
    );
    let control = runner::run_seed(seed, ActiveMutant::NONE);
    assert_eq!(control.violation, None, "must pass without the mutant");
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_ack_before_sync() {
    assert_detected(Mutant::AckBeforeSync);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_unpersisted_vote() {
    assert_detected(Mutant::ForgetVote);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_stale_read() {
    assert_detected(Mutant::StaleRead);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_nondeterministic_apply() {
    assert_detected(Mutant::NondeterministicApply);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_missing_deduplication() {
    assert_detected(Mutant::NoDeduplication);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_unconditional_client_id_claim() {
    assert_detected(Mutant::ClaimWithoutCompare);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_snapshot_off_by_one() {
    assert_detected(Mutant::SnapshotOffByOne);
}

/// During bootstrap, each core promises to support only one founder, the node that creates the
/// cluster. Few seeds detect a breach: two founders must start at once without seeing each other.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn detects_promises_to_multiple_founders() {
    // `bootstrap` plans a run in which all nodes start together, must discover each other and form
    // one cluster.
    let plan = |seed| MembershipPlan {
        mutant: ActiveMutant::new(Mutant::PromisesToAll),
        ..MembershipPlan::bootstrap(seed)
    };
    let mut failure = None;
    // Search the seeds on two threads, and stop at the first violation.
    runner::run_membership_seeds(420..=1_000, 2, plan, |seed, outcome| {
        failure = outcome.violation.map(|violation| (seed, violation));
        failure.is_none()
    });
    let (seed, violation) = failure.unwrap();
    assert_eq!(violation.invariant, "bootstrap forms one cluster");
    // The same seed without the mutant; `false` turns off the debugging timeline.
    let control = runner::run_membership(&MembershipPlan::bootstrap(seed), false);
    assert_eq!(control.violation, None);
}
