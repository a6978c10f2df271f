//! Runs one plan, runs a range of seeds in parallel, or shrinks a failing plan.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::engine::oracle::{NO_PANICS, Outcome, Violation};
use crate::engine::panics;
use crate::engine::scenario::Scenario;

/// Maximum number of candidate plans to try while shrinking.
const MAX_SHRINK_RUNS: usize = 60;

/// Runs `plan`, and reports a panic as a violation.
pub fn run(plan: &impl Scenario) -> Outcome {
    catching_panics(|| plan.run(false))
}

pub fn run_with_timeline(plan: &impl Scenario) -> Outcome {
    catching_panics(|| plan.run(true))
}

fn catching_panics(run: impl FnOnce() -> Outcome) -> Outcome {
    panics::catch(run).unwrap_or_else(|detail| Outcome {
        violation: Some(Violation {
            // The simulated time of the panic is not known here.
            at: 0,
            invariant: NO_PANICS,
            detail,
        }),
        ..Outcome::default()
    })
}

/// Removes elements of `plan` one at a time for as long as the run still violates `invariant`.
pub fn shrink<S: Scenario>(mut plan: S, invariant: &str) -> S {
    let mut index = 0;
    for _ in 0..MAX_SHRINK_RUNS {
        let Some(candidate) = plan.without(index) else {
            break;
        };
        match run(&candidate).violation {
            Some(violation) if violation.invariant == invariant => plan = candidate,
            _ => index += 1,
        }
    }
    plan
}

/// Runs `seeds` on `jobs` threads and passes the outcomes to `report` in seed order, until it
/// returns `false`.
pub fn run_seeds<S: Scenario>(
    seeds: RangeInclusive<u64>,
    jobs: usize,
    plan_for_seed: impl Fn(u64) -> S + Sync,
    mut report: impl FnMut(u64, Outcome) -> bool,
) {
    let next_seed = AtomicU64::new(*seeds.start());
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::sync_channel(jobs * 4);
    thread::scope(|scope| {
        for _ in 0..jobs {
            let sender = sender.clone();
            let last = *seeds.end();
            let next_seed = &next_seed;
            let stop = &stop;
            let plan_for_seed = &plan_for_seed;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next_seed.fetch_add(1, Ordering::Relaxed);
                    if seed > last || sender.send((seed, run(&plan_for_seed(seed)))).is_err() {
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
