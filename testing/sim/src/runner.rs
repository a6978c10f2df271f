//! Many runs: by seed, on several threads, and the search for the shortest
//! story of a failure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::cluster::{self, Outcome};
use crate::mesh;
use crate::mesh::cluster::MeshOutcome;
use crate::mesh::plan::MeshPlan;
use crate::oracle::{NOTHING_PANICS, Violation};
use crate::panics;
use crate::schedule::Plan;
use crate::tier;
use crate::tier::cluster::TierOutcome;
use crate::tier::plan::TierPlan;
use quorate_model::mutant::ActiveMutant;

/// Runs of other plans that the search for a shorter story may take.
const MAX_SHORTENING_RUNS: usize = 60;

/// Runs a plan; a panic anywhere in it is a broken promise like others.
pub fn run(plan: &Plan, planted: ActiveMutant, keeps_story: bool) -> Outcome {
    let run = || cluster::run(plan, planted, keeps_story);
    catching_panics(run).unwrap_or_else(|violation| Outcome {
        violation: Some(violation),
        ..Outcome::default()
    })
}

pub fn run_tier(plan: &TierPlan, keeps_story: bool) -> TierOutcome {
    let run = || tier::cluster::run(plan, keeps_story);
    catching_panics(run).unwrap_or_else(|violation| TierOutcome {
        violation: Some(violation),
        ..TierOutcome::default()
    })
}

pub fn run_mesh(plan: &MeshPlan, planted: ActiveMutant, keeps_story: bool) -> MeshOutcome {
    let run = || mesh::cluster::run(plan, planted, keeps_story);
    catching_panics(run).unwrap_or_else(|violation| MeshOutcome {
        violation: Some(violation),
        ..MeshOutcome::default()
    })
}

fn catching_panics<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    panics::catching(run).map_err(|detail| Violation {
        at: 0,
        invariant: NOTHING_PANICS,
        detail,
    })
}

pub fn run_seed(seed: u64, planted: ActiveMutant) -> Outcome {
    run(&Plan::new(seed), planted, false)
}

/// Leaves out one fault after the other as long as the run still breaks the
/// same promise, and returns the shortest plan found with its outcome, story
/// included.
pub fn shorten(plan: &Plan, invariant: &str, planted: ActiveMutant) -> (Plan, Outcome) {
    let mut shortest = plan.clone();
    let mut runs = 0;
    let mut index = 0;
    while index < shortest.faults.len() && runs < MAX_SHORTENING_RUNS {
        let candidate = shortest.without_fault(index);
        runs += 1;
        let violation = run(&candidate, planted, false).violation;
        if violation.is_some_and(|violation| violation.invariant == invariant) {
            shortest = candidate;
            index = 0;
        } else {
            index += 1;
        }
    }
    let outcome = run(&shortest, planted, true);
    (shortest, outcome)
}

/// The same for a tier plan, without any of what it holds.
pub fn shorten_tier(plan: &TierPlan, invariant: &str) -> (TierPlan, TierOutcome) {
    let breaks = |plan: &TierPlan| is_of(run_tier(plan, false).violation, invariant);
    let shortest = shorten_by(plan, TierPlan::without, breaks);
    let outcome = run_tier(&shortest, true);
    (shortest, outcome)
}

pub fn shorten_mesh(
    plan: &MeshPlan,
    invariant: &str,
    planted: ActiveMutant,
) -> (MeshPlan, MeshOutcome) {
    let breaks = |plan: &MeshPlan| is_of(run_mesh(plan, planted, false).violation, invariant);
    let shortest = shorten_by(plan, MeshPlan::without, breaks);
    let outcome = run_mesh(&shortest, planted, true);
    (shortest, outcome)
}

fn is_of(violation: Option<Violation>, invariant: &str) -> bool {
    violation.is_some_and(|violation| violation.invariant == invariant)
}

fn shorten_by<P: Clone>(
    plan: &P,
    without: impl Fn(&P, usize) -> Option<P>,
    breaks: impl Fn(&P) -> bool,
) -> P {
    let mut shortest = plan.clone();
    let mut runs = 0;
    let mut index = 0;
    while runs < MAX_SHORTENING_RUNS
        && let Some(candidate) = without(&shortest, index)
    {
        runs += 1;
        match breaks(&candidate) {
            true => shortest = candidate,
            false => index += 1,
        }
    }
    shortest
}

pub fn run_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    planted: ActiveMutant,
    report: impl FnMut(u64, Outcome) -> bool,
) {
    for_seeds(seeds, jobs, |seed| run_seed(seed, planted), report);
}

pub fn run_tier_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    plan: impl Fn(u64) -> TierPlan + Sync,
    report: impl FnMut(u64, TierOutcome) -> bool,
) {
    for_seeds(seeds, jobs, |seed| run_tier(&plan(seed), false), report);
}

pub fn run_mesh_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    planted: ActiveMutant,
    report: impl FnMut(u64, MeshOutcome) -> bool,
) {
    for_seeds(
        seeds,
        jobs,
        |seed| run_mesh(&MeshPlan::new(seed), planted, false),
        report,
    );
}

/// Runs all seeds on `jobs` threads and hands over the outcomes in the order of
/// the seeds, until `report` says stop.
fn for_seeds<T: Send>(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    run: impl Fn(u64) -> T + Sync,
    mut report: impl FnMut(u64, T) -> bool,
) {
    let next = AtomicU64::new(*seeds.start());
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(jobs * 4);
    thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, last) = (sender.clone(), *seeds.end());
            let (next, stop, run) = (&next, &stop, &run);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > last || sender.send((seed, run(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = BTreeMap::new();
        let mut expected = *seeds.start();
        for (seed, outcome) in &receiver {
            early.insert(seed, outcome);
            while let Some(outcome) = early.remove(&expected) {
                if !report(expected, outcome) {
                    stop.store(true, Ordering::Relaxed);
                    return drop(receiver);
                }
                expected += 1;
            }
        }
    });
}
