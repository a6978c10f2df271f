//! Planted bugs that clients notice are found, by an invariant that they break, and without it
//! the same plan passes.

#![cfg(debug_assertions)]
#![allow(
    clippy::print_stdout,
    reason = "which seed found a bug is worth knowing"
)]

use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::fault::{Fault, FaultKind};
use quorate_sim::mesh::feed_lag;
use quorate_sim::mesh::plan::MeshPlan;
use quorate_sim::oracle::Violation;
use quorate_sim::runner;

const SEEDS: std::ops::RangeInclusive<u64> = 1..=40;

/// How a bug may show.
const SIGNS: [(Mutant, &[&str]); 21] = [
    (Mutant::AckBeforeAccept, &["acknowledged messages arrive"]),
    (Mutant::ClaimWithoutCompare, &["one owner a client"]),
    (Mutant::FeedOffByOne, &["views are prefixes of the log"]),
    (
        Mutant::NoFencing,
        &["one owner a client", "acknowledged messages arrive"],
    ),
    (Mutant::ForgetBatches, &["once"]),
    (
        // A client that comes from another node is let in without that wait as well.
        Mutant::SubackAtCommit,
        &[
            "subscribers get all",
            "acknowledged messages arrive",
            "one owner a client",
        ],
    ),
    (Mutant::RetainedByClock, &["retained messages converge"]),
    // Where a node has no member left, the copies meet at the next one.
    (Mutant::SharedPerNode, &["one of a group", "once"]),
    (Mutant::WillTwice, &["wills once", "once"]),
    (Mutant::WillNever, &["wills once"]),
    (Mutant::NobodyGivenUp, &["the dead are forgotten"]),
    (Mutant::AckBeforeLogged, &["acknowledged messages arrive"]),
    (Mutant::DoneTooEarly, &["acknowledged messages arrive"]),
    (Mutant::ReceiptUntold, &["once"]),
    (
        Mutant::FormerOwnersSpeak,
        &[
            "routes follow clients",
            "acknowledged messages arrive",
            "once",
        ],
    ),
    (Mutant::FreedEarly, &["acknowledged messages arrive"]),
    (Mutant::KeptForever, &["space is freed"]),
    (Mutant::CursorsGoBack, &["cursors go on"]),
    (Mutant::SessionsOutlast, &["sessions last"]),
    // The log takes the next message under an id for one that it has.
    (Mutant::ShardByTopic, &["acknowledged messages arrive"]),
    (Mutant::LentForGood, &["one of a group"]),
];
/// So many are looked for in one test, and the others in a second one at the same time.
const HALF: usize = SIGNS.len() / 2;

/// Some bugs show only when a node stands still or is away for long, or dies cut off: that is
/// rare in other plans.
fn plan(seed: u64, mutant: Mutant) -> MeshPlan {
    let mut plan = MeshPlan::new(seed);
    let replicant = plan.cores + 1 + seed % plan.replicants;
    let fault = |from_ms, to_ms, kind| Fault {
        from_ms,
        to_ms,
        kind,
    };
    match mutant {
        Mutant::NoFencing => {
            plan.load_ms = 11_000;
            plan.faults = vec![fault(2_000, 10_000, FaultKind::Pause(vec![replicant]))];
        }
        Mutant::AckBeforeAccept => {
            plan.load_ms = 6_000;
            plan.faults = vec![
                fault(2_000, 4_000, FaultKind::Isolate(vec![replicant])),
                fault(3_000, 4_000, FaultKind::Kill(vec![replicant])),
            ];
        }
        // What was acknowledged while nothing could be written dies with its node.
        Mutant::AckBeforeLogged => {
            plan.load_ms = 6_000;
            let replicants = plan.cores + 1..=plan.cores + plan.replicants;
            plan.faults = vec![
                fault(2_000, 4_000, FaultKind::Kill((1..=plan.cores).collect())),
                fault(3_000, 4_000, FaultKind::Kill(replicants.collect())),
            ];
        }
        Mutant::ReceiptUntold | Mutant::LentForGood => {
            plan.load_ms = 6_000;
            plan.faults = (1..5)
                .map(|at| {
                    fault(
                        at * 1_000,
                        at * 1_000 + 500,
                        FaultKind::Kill(vec![replicant]),
                    )
                })
                .collect();
        }
        Mutant::NobodyGivenUp => {
            plan.load_ms = 12_000;
            plan.faults = vec![fault(1_000, 11_000, FaultKind::Kill(vec![replicant]))];
        }
        _ => {}
    }
    plan
}

/// The first plan that finds the bug, and how.
fn find(mutant: Mutant) -> Option<(MeshPlan, Violation)> {
    let mut plans = SEEDS.map(|seed| plan(seed, mutant));
    plans.find_map(|plan| {
        let outcome = runner::run_mesh(&plan, ActiveMutant::new(mutant), false);
        Some((plan, outcome.violation?))
    })
}

fn assert_found((mutant, signs): &(Mutant, &[&str])) {
    let Some((plan, violation)) = find(*mutant) else {
        panic!("seeds {SEEDS:?} do not show {mutant:?}");
    };
    println!("{mutant:?}: seed {}: {violation:?}", plan.seed);
    assert!(signs.contains(&violation.invariant), "not one of {signs:?}");
    let control = runner::run_mesh(&plan, ActiveMutant::NOTHING, false);
    assert_eq!(control.violation, None, "without the bug");
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn planted_bugs_are_found() {
    SIGNS[..HALF].iter().for_each(assert_found);
}

#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn more_planted_bugs_are_found() {
    SIGNS[HALF..].iter().for_each(assert_found);
}

/// What happens in the plans that were made for a bug is in few others.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn those_plans_pass_without_a_bug() {
    for mutant in [
        Mutant::NoFencing,
        Mutant::AckBeforeAccept,
        Mutant::NobodyGivenUp,
    ] {
        for seed in SEEDS {
            let outcome = runner::run_mesh(&plan(seed, mutant), ActiveMutant::NOTHING, false);
            assert_eq!(outcome.violation, None, "seed {seed}, {mutant:?}");
        }
    }
}

/// A wrong view does not stay: the digest tells, and the next one is right until it is misled
/// again.
#[test]
#[ignore = "takes minutes: run by .ci/full"]
fn a_replicant_that_is_misled_begins_anew_and_goes_on() {
    let planted = ActiveMutant::new(Mutant::FeedOffByOne);
    let measured = feed_lag::measure(8, 4_000, planted).unwrap();
    assert!(measured.misfits > 0);
    // Who proposes the next changes has to see the last.
    assert!(measured.changes_per_second > 3_000.0, "{measured:?}");
}
