//! A release has no planted bugs, whoever asks for one. `.ci/full` runs this without debug
//! assertions too.

use quorate_model::mutant::{Mutant, Planted};

#[test]
fn bugs_are_planted_in_no_release() {
    let is_release = !cfg!(debug_assertions);
    for mutant in Mutant::ALL {
        assert_eq!(Planted::new(mutant).is(mutant), !is_release);
        assert_eq!(Planted::named(&format!("{mutant:?}")).is_err(), is_release);
        assert!(!Planted::NOTHING.is(mutant));
    }
}
