//! Selects a mutant: a deliberate bug, available only in debug builds, used to verify that the test
//! harness's checkers detect it.

use quorate_model::mutant::ActiveMutant;

/// Returns the mutant named by `PLANT_QUORATE_MUTANT`, if this build supports mutants. Panics if
/// the name is unknown.
pub(crate) fn from_env() -> ActiveMutant {
    if !ActiveMutant::SUPPORTED {
        return ActiveMutant::NONE;
    }
    std::env::var("PLANT_QUORATE_MUTANT").map_or(ActiveMutant::NONE, |name| {
        ActiveMutant::from_name(&name).unwrap_or_else(|error| panic!("{error}"))
    })
}
