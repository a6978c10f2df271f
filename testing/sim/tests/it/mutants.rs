//! Every planted bug is found, by an invariant that it breaks, and without it the
//! same seed passes.

#![cfg(debug_assertions)]
#![allow(
    clippy::print_stdout,
    reason = "which seed found a bug is worth knowing"
)]

use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::oracle::{NOTHING_PANICS, Violation};
use quorate_sim::runner;
use quorate_sim::tier::plan::TierPlan;

const SEEDS: std::ops::RangeInclusive<u64> = 1..=100;
/// The test threads are jobs enough.
const JOBS: usize = 1;

/// The product found it out by itself and refused to go on.
const REFUSED: &str = "nodes stop for broken disks only";

/// How a bug may show. That a run merely comes to nothing would tell little.
fn signs(mutant: Mutant) -> &'static [&'static str] {
    match mutant {
        // openraft asserts that the log of a follower never gets shorter.
        Mutant::AckBeforeSync => &["logs match", "nothing acknowledged lost", NOTHING_PANICS],
        // A store refuses a vote that is older than its log, and openraft
        // asserts the same of a leader.
        Mutant::ForgetVote => &["one leader a term", NOTHING_PANICS, REFUSED],
        Mutant::StaleRead => &["linearizable"],
        Mutant::NondeterministicApply => &["digests equal"],
        Mutant::NoDeduplication => &["nothing applied twice"],
        Mutant::ClaimWithoutCompare => &["linearizable"],
        // A core compares what a snapshot holds with what it is said to hold.
        Mutant::SnapshotOffByOne => &["applied in order", REFUSED],
        // Clients are needed for that: see `mesh_mutants`.
        _ => &[],
    }
}

/// The first seed that finds the bug, and how.
fn find(mutant: Mutant) -> Option<(u64, Violation)> {
    let mut found = None;
    runner::run_seeds(SEEDS, JOBS, ActiveMutant::new(mutant), |seed, outcome| {
        found = outcome.violation.map(|violation| (seed, violation));
        found.is_none()
    });
    found
}

fn assert_found(mutant: Mutant) {
    let Some((seed, violation)) = find(mutant) else {
        panic!("seeds {SEEDS:?} do not show {mutant:?}");
    };
    println!("{mutant:?}: seed {seed}: {violation:?}");
    let signs = signs(mutant);
    assert!(signs.contains(&violation.invariant), "not one of {signs:?}");
    let control = runner::run_seed(seed, ActiveMutant::NOTHING);
    assert_eq!(control.violation, None, "without the bug");
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn acknowledging_before_the_sync_is_found() {
    assert_found(Mutant::AckBeforeSync);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn forgetting_the_vote_is_found() {
    assert_found(Mutant::ForgetVote);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn stale_reads_are_found() {
    assert_found(Mutant::StaleRead);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn nondeterministic_apply_is_found() {
    assert_found(Mutant::NondeterministicApply);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn applying_retries_again_is_found() {
    assert_found(Mutant::NoDeduplication);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn claiming_without_comparing_is_found() {
    assert_found(Mutant::ClaimWithoutCompare);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn snapshots_off_by_one_are_found() {
    assert_found(Mutant::SnapshotOffByOne);
}

/// What a core promises is what keeps two clusters apart. Few seeds show it: two have to begin at once,
/// and neither may see the other.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn cores_that_promise_to_everybody_form_two_clusters() {
    let plan = |seed| TierPlan {
        planted: ActiveMutant::new(Mutant::PromisesToAll),
        ..TierPlan::first_start(seed)
    };
    let mut found = None;
    runner::run_tier_seeds(420..=1_000, 2, plan, |seed, outcome| {
        found = outcome.violation.map(|violation| (seed, violation));
        found.is_none()
    });
    let (seed, violation) = found.unwrap();
    assert_eq!(violation.invariant, "first starts make one cluster");
    let control = runner::run_tier(&TierPlan::first_start(seed), false);
    assert_eq!(control.violation, None);
}
