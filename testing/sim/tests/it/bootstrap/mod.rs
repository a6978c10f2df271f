//! A discrete-event simulation of new cores that discover each other gradually. They must never
//! form two clusters, and must all end up in one.
//!
//! It runs the real `BootstrapState` state machine under message loss, partitions and crashes.
//! Nothing is async, so a run takes about a millisecond. `--membership --bootstrap` covers the same
//! protocol with complete nodes.
//!
//! - `plan`: start times, discovery times and faults, generated from a seed.
//! - `node`: the durable and volatile state of one node.
//! - `run`: the event loop and the checks.

mod node;
mod plan;
mod run;

use quorate_faults::scale;

pub(crate) use self::plan::BootstrapPlan;
pub(crate) use self::run::{SINGLE_CLUSTER, run};

pub(crate) const SEEDS: u64 = 10_000;

#[test]
fn cores_form_exactly_one_cluster_under_faults() {
    let mut promises_released = 0;
    let mut crashes = 0;
    let mut slowest_ms = 0;
    for seed in 0..scale::rounds(500, SEEDS) {
        let plan = BootstrapPlan::new(seed);
        let outcome = run(&plan);
        assert_eq!(outcome.violation, None, "{plan}");
        assert_eq!(outcome, run(&plan), "not deterministic: {plan}");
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
fn unsynced_promises_form_two_clusters() {
    assert!((0..SEEDS).any(|seed| {
        let plan = BootstrapPlan {
            syncs_promises: false,
            ..BootstrapPlan::new(seed)
        };
        matches!(run(&plan).violation, Some((SINGLE_CLUSTER, _)))
    }));
}
