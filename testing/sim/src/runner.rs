//! Entry points for the simulator's Raft, membership and full-cluster scenarios: run one *plan* (a
//! schedule of load and faults, generated from a seed), run a range of seeds in parallel, or shrink
//! a failing plan.
//!
//! Panics are reported as invariant violations. `mutant` selects a deliberate bug to inject, if
//! any. `record_timeline` keeps a readable log of the run's events; it is `true` only where the
//! outcome is meant to be printed. The `run_*seeds` functions use `jobs` threads and pass each
//! outcome to `report`, which returns `false` to stop.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::cluster::{self, RunOutcome};
use crate::full_cluster;
use crate::full_cluster::cluster::FullClusterOutcome;
use crate::full_cluster::plan::FullClusterPlan;
use crate::membership;
use crate::membership::cluster::MembershipOutcome;
use crate::membership::plan::MembershipPlan;
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;
use crate::plan::Plan;
use quorate_model::mutant::ActiveMutant;

/// Maximum number of candidate plans to try while shrinking.
const MAX_SHRINK_RUNS: usize = 60;

/// Runs one plan of the Raft scenario.
pub fn run(plan: &Plan, mutant: ActiveMutant, record_timeline: bool) -> RunOutcome {
    let run = || cluster::run(plan, mutant, record_timeline);
    catching_panics(run).unwrap_or_else(|violation| RunOutcome {
        violation: Some(violation),
        ..RunOutcome::default()
    })
}

/// Runs one plan of the membership scenario, in which Raft nodes join, leave and change address.
pub fn run_membership(plan: &MembershipPlan, record_timeline: bool) -> MembershipOutcome {
    let run = || membership::cluster::run(plan, record_timeline);
    catching_panics(run).unwrap_or_else(|violation| MembershipOutcome {
        violation: Some(violation),
        ..MembershipOutcome::default()
    })
}

/// Runs one plan of the full-cluster scenario, which includes MQTT brokers and clients.
pub fn run_full_cluster(
    plan: &FullClusterPlan,
    mutant: ActiveMutant,
    record_timeline: bool,
) -> FullClusterOutcome {
    let run = || full_cluster::cluster::run(plan, mutant, record_timeline);
    catching_panics(run).unwrap_or_else(|violation| FullClusterOutcome {
        violation: Some(violation),
        ..FullClusterOutcome::default()
    })
}

fn catching_panics<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    panics::catch(run).map_err(|detail| Violation {
        // The simulated time of the panic is not known here.
        at: 0,
        invariant: NO_PANICS,
        detail,
    })
}

pub fn run_seed(seed: u64, mutant: ActiveMutant) -> RunOutcome {
    run(&Plan::new(seed), mutant, false)
}

/// Removes faults one at a time for as long as the run still violates `invariant`. Returns the
/// smallest plan found and its outcome, including the timeline.
pub fn shrink(plan: &Plan, invariant: &str, mutant: ActiveMutant) -> (Plan, RunOutcome) {
    let mut smallest = plan.clone();
    let mut runs = 0;
    let mut index = 0;
    while index < smallest.faults.len() && runs < MAX_SHRINK_RUNS {
        let candidate = smallest.without_fault(index);
        runs += 1;
        let violation = run(&candidate, mutant, false).violation;
        if violation.is_some_and(|violation| violation.invariant == invariant) {
            smallest = candidate;
            index = 0;
        } else {
            index += 1;
        }
    }
    let outcome = run(&smallest, mutant, true);
    (smallest, outcome)
}

/// Like `shrink`, for a plan of the membership scenario.
pub fn shrink_membership(
    plan: &MembershipPlan,
    invariant: &str,
) -> (MembershipPlan, MembershipOutcome) {
    let still_fails =
        |plan: &MembershipPlan| violates(run_membership(plan, false).violation, invariant);
    let smallest = shrink_with(plan, MembershipPlan::without, still_fails);
    let outcome = run_membership(&smallest, true);
    (smallest, outcome)
}

/// Like `shrink`, for a plan of the full-cluster scenario.
pub fn shrink_full_cluster(
    plan: &FullClusterPlan,
    invariant: &str,
    mutant: ActiveMutant,
) -> (FullClusterPlan, FullClusterOutcome) {
    let still_fails = |plan: &FullClusterPlan| {
        violates(run_full_cluster(plan, mutant, false).violation, invariant)
    };
    let smallest = shrink_with(plan, FullClusterPlan::without, still_fails);
    let outcome = run_full_cluster(&smallest, mutant, true);
    (smallest, outcome)
}

fn violates(violation: Option<Violation>, invariant: &str) -> bool {
    violation.is_some_and(|violation| violation.invariant == invariant)
}

/// Shrinks greedily. `without` returns the plan minus one element, or `None` past the last one.
fn shrink_with<P: Clone>(
    plan: &P,
    without: impl Fn(&P, usize) -> Option<P>,
    still_fails: impl Fn(&P) -> bool,
) -> P {
    let mut smallest = plan.clone();
    let mut runs = 0;
    let mut index = 0;
    while runs < MAX_SHRINK_RUNS
        && let Some(candidate) = without(&smallest, index)
    {
        runs += 1;
        match still_fails(&candidate) {
            true => smallest = candidate,
            false => index += 1,
        }
    }
    smallest
}

pub fn run_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    mutant: ActiveMutant,
    report: impl FnMut(u64, RunOutcome) -> bool,
) {
    run_parallel(seeds, jobs, |seed| run_seed(seed, mutant), report);
}

pub fn run_membership_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    plan_for_seed: impl Fn(u64) -> MembershipPlan + Sync,
    report: impl FnMut(u64, MembershipOutcome) -> bool,
) {
    run_parallel(
        seeds,
        jobs,
        |seed| run_membership(&plan_for_seed(seed), false),
        report,
    );
}

pub fn run_full_cluster_seeds(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    mutant: ActiveMutant,
    report: impl FnMut(u64, FullClusterOutcome) -> bool,
) {
    run_parallel(
        seeds,
        jobs,
        |seed| run_full_cluster(&FullClusterPlan::new(seed), mutant, false),
        report,
    );
}

/// Runs `seeds` on `jobs` threads and passes the outcomes to `report` in seed order, until it
/// returns `false`.
fn run_parallel<T: Send>(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    run: impl Fn(u64) -> T + Sync,
    mut report: impl FnMut(u64, T) -> bool,
) {
    let next_seed = AtomicU64::new(*seeds.start());
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(jobs * 4);
    thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, last) = (sender.clone(), *seeds.end());
            let (next_seed, stop, run) = (&next_seed, &stop, &run);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next_seed.fetch_add(1, Ordering::Relaxed);
                    if seed > last || sender.send((seed, run(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut out_of_order = BTreeMap::new();
        let mut next_to_report = *seeds.start();
        for (seed, outcome) in &receiver {
            out_of_order.insert(seed, outcome);
            while let Some(outcome) = out_of_order.remove(&next_to_report) {
                if !report(next_to_report, outcome) {
                    stop.store(true, Ordering::Relaxed);
                    return drop(receiver);
                }
                next_to_report += 1;
            }
        }
    });
}
