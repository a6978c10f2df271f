//! Cores that start for the first time: never two clusters, and one in the end.

use quorate_faults::scale;
use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::first_starts::plan::FirstPlan;
use quorate_sim::first_starts::run;

const SEEDS: u64 = 10_000;

#[test]
fn they_are_one_cluster_whatever_happens_to_them() {
    let (mut released, mut crashed, mut worst) = (0, 0, 0);
    for seed in 0..scale::rounds(500, SEEDS) {
        let plan = FirstPlan::new(seed);
        let outcome = run(&plan, ActiveMutant::NOTHING);
        assert_eq!(outcome.violation, None, "{plan}");
        assert_eq!(outcome, run(&plan, ActiveMutant::NOTHING));
        released += outcome.released;
        crashed += outcome.crashed;
        worst = worst.max(outcome.settled_ms.unwrap());
    }
    if scale::is_full() {
        assert!(released > 10 && crashed > 10_000, "{released} {crashed}");
        assert!(worst > 30_000, "{worst}");
    }
}

#[test]
fn each_rule_is_needed() {
    if !ActiveMutant::IS_POSSIBLE {
        return;
    }
    for mutant in [
        Mutant::PromisesToAll,
        Mutant::PromiseNotSynced,
        Mutant::NoSteadyTime,
        Mutant::ReplicantsCounted,
    ] {
        let breaks = |seed: &u64| {
            let violation = run(&FirstPlan::new(*seed), ActiveMutant::new(mutant)).violation;
            violation.is_some_and(|what| what.contains("there are the clusters"))
        };
        let found = (0..SEEDS).find(breaks);
        let found = found.unwrap_or_else(|| panic!("{mutant:?} does no harm"));
        println!("{mutant:?} makes two clusters of seed {found}");
    }
}
