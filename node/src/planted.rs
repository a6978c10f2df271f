//! A bug to run with, for tests of those who look for bugs.

use quorate_model::mutant::ActiveMutant;

/// As the variable says, in a build that can have one.
pub(crate) fn planted() -> ActiveMutant {
    if !ActiveMutant::IS_POSSIBLE {
        return ActiveMutant::NOTHING;
    }
    std::env::var("PLANT_QUORATE_MUTANT").map_or(ActiveMutant::NOTHING, |name| {
        ActiveMutant::named(&name).unwrap_or_else(|why| panic!("{why}"))
    })
}
