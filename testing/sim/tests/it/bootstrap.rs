//! Simulates new cores (Raft nodes) that start under faults. They must never form two clusters, and
//! must all end up in one. Each seed determines a plan: the nodes and faults of one run.
//!
//! Each core gives a durable *promise* to support only one *founder*, the core that creates the
//! cluster. Promises are released when a founder backs off in favour of a rival. The second test
//! checks that the scenario detects deliberate bugs (mutants) in that protocol.

use quorate_faults::scale;
use quorate_model::mutant::{ActiveMutant, Mutant};
use quorate_sim::bootstrap::plan::BootstrapPlan;
use quorate_sim::bootstrap::run;

const SEEDS: u64 = 10_000;

#[test]
fn cores_form_exactly_one_cluster_under_faults() {
    let (mut promises_released, mut crashes, mut slowest_ms) = (0, 0, 0);
    // 500 seeds by default, and all of them if `TEST_FULL=1` is set.
    for seed in 0..scale::rounds(500, SEEDS) {
        let plan = BootstrapPlan::new(seed);
        let outcome = run(&plan, ActiveMutant::NONE);
        assert_eq!(outcome.violation, None, "{plan}");
        // The same plan must give the same outcome.
        assert_eq!(outcome, run(&plan, ActiveMutant::NONE));
        promises_released += outcome.promises_released;
        crashes += outcome.crashes;
        slowest_ms = slowest_ms.max(outcome.converged_at_ms.unwrap());
    }
    if scale::is_full() {
        // Check that the plans are harsh enough: founders had to back off, nodes crashed, and some
        // run converged only after the faults ended, at 30 s.
        assert!(
            promises_released > 10 && crashes > 10_000,
            "{promises_released} promises released, {crashes} crashes"
        );
        assert!(slowest_ms > 30_000, "slowest run took {slowest_ms} ms");
    }
}

#[test]
fn each_bootstrap_mutant_forms_two_clusters() {
    // Mutants exist only in debug builds.
    if !ActiveMutant::SUPPORTED {
        return;
    }
    for mutant in [
        // A core promises its support to every founder that asks.
        Mutant::PromisesToAll,
        // A core that crashes forgets its promise.
        Mutant::PromiseNotSynced,
        // Cores do not wait for the set of discovered cores to stop changing.
        Mutant::NoSettleDelay,
        // Replicants (non-Raft nodes) are counted as cores.
        Mutant::ReplicantsCounted,
    ] {
        let forms_two_clusters = |seed: &u64| {
            let violation = run(&BootstrapPlan::new(*seed), ActiveMutant::new(mutant)).violation;
            violation.is_some_and(|message| message.contains("multiple clusters exist"))
        };
        let failing_seed = (0..SEEDS).find(forms_two_clusters);
        let failing_seed = failing_seed.unwrap_or_else(|| panic!("no seed detects {mutant:?}"));
        println!("{mutant:?} forms two clusters with seed {failing_seed}");
    }
}
