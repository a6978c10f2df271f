//! Checks that mutants (deliberate bugs, injected to verify that the tests detect them) can be
//! enabled only in debug builds. Run this test without debug assertions to cover the release case.

use quorate_model::mutant::{ActiveMutant, Mutant};

#[test]
fn mutants_are_disabled_in_release_builds() {
    let is_release = !cfg!(debug_assertions);
    for mutant in Mutant::ALL {
        assert_eq!(ActiveMutant::new(mutant).is(mutant), !is_release);
        assert_eq!(
            ActiveMutant::from_name(&format!("{mutant:?}")).is_err(),
            is_release
        );
        assert!(!ActiveMutant::NONE.is(mutant));
    }
}
