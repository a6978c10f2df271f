//! A release has no planted bugs, whoever asks for one. `.ci/full` runs this without debug
//! assertions too.

use quorate_model::mutant::{ActiveMutant, Mutant};

#[test]
fn bugs_are_planted_in_no_release() {
    let is_release = !cfg!(debug_assertions);
    for mutant in Mutant::ALL {
        assert_eq!(ActiveMutant::new(mutant).is(mutant), !is_release);
        assert_eq!(
            ActiveMutant::named(&format!("{mutant:?}")).is_err(),
            is_release
        );
        assert!(!ActiveMutant::NOTHING.is(mutant));
    }
}
