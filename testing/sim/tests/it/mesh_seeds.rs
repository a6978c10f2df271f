//! Whole nodes with their brokers and clients: some seeds, and the proof that a seed tells one
//! story.

use quorate_faults::scale;
use quorate_model::mutant::ActiveMutant;
use quorate_sim::mesh::plan::MeshPlan;
use quorate_sim::mesh::reach::MeshReach;
use quorate_sim::runner;

#[test]
fn some_mesh_seeds_keep_every_promise_and_tell_one_story() {
    let mut reach = MeshReach::default();
    let mut traces = Vec::new();
    let seeds = scale::rounds(1, 4);
    runner::run_mesh_seeds(
        1001..=1000 + seeds,
        2,
        ActiveMutant::NOTHING,
        |_, outcome| {
            assert_eq!(outcome.violation, None);
            reach += outcome.reach;
            traces.push((outcome.trace, outcome.events));
            true
        },
    );
    assert_eq!(traces.len() as u64, seeds);
    let again = runner::run_mesh(&MeshPlan::new(1001), ActiveMutant::NOTHING, false);
    assert_eq!((again.trace, again.events), traces[0]);
    if scale::is_full() {
        assert!(reach.acknowledged > 200, "{reach}");
        assert!(reach.taken_over > 5, "{reach}");
    }
}

/// The first: replicants had connections to cores that had begun anew, and waited for answers.
/// The second: a core without a view, about to begin anew, took it that nobody wanted a message.
/// The third: a client found the session that it had begun without hearing of it.
/// The fourth: a node that had no member of a group any more was given a message for it, since it had
/// asked before.
/// The fifth: a core whose life had ended went on looking for news, without a pause.
/// The sixth: the run ended between the last cursor commit and the next retention pass.
const FAILED_ONCE: [u64; 6] = [2_827_029_838, 50_433, 70_200, 60_495, 720_154, 572_115_202];

#[test]
fn seeds_that_failed_once_pass() {
    for seed in FAILED_ONCE {
        let outcome = runner::run_mesh(&MeshPlan::new(seed), ActiveMutant::NOTHING, false);
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}
