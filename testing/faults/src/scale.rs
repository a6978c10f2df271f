//! How many seeds or rounds an expensive test runs.

/// Whether `TEST_FULL=1` is set, as it is by `.ci/full`.
pub fn is_full() -> bool {
    std::env::var_os("TEST_FULL").is_some_and(|value| value == "1")
}

/// Returns `full` if [`is_full`], and `quick` otherwise.
pub fn rounds(quick: u64, full: u64) -> u64 {
    if is_full() { full } else { quick }
}

/// Like [`rounds`], for the cases of a property test.
pub fn cases(quick: u32, full: u32) -> u32 {
    if is_full() { full } else { quick }
}
