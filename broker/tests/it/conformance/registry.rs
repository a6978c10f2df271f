//! The `conformance!` macro, which registers each conformance test together with the normative MQTT
//! statements that it checks. The conformance page is generated from these records.

/// A test and the normative statements that it checks.
#[derive(Debug)]
pub(crate) struct TestCoverage {
    /// Name of the test function.
    pub(crate) test: &'static str,
    /// Path of the test's module, such as `it::conformance::connect`.
    pub(crate) module: &'static str,
    /// Pairs of an MQTT version (`5.0` or `3.1.1`) and statement IDs (such as `MQTT-3.1.0-1`).
    pub(crate) statements: &'static [(&'static str, &'static [&'static str])],
}

/// Declares a module's tests, one per entry: `test_name: v5 ["3.1.0-1"], v3 ["3.1.0-1"];`.
///
/// Generates a `#[test]` wrapper for each function and a `COVERED` constant with the mapping. The
/// list cannot drift from the code: an unlisted function is reported as dead code, and an entry
/// without a function does not compile.
macro_rules! conformance {
    ($($test:ident: $($version:ident [$($statement:literal),* $(,)?]),+;)*) => {
        pub(crate) const COVERED: &[$crate::conformance::registry::TestCoverage] = &[$(
            $crate::conformance::registry::TestCoverage {
                test: stringify!($test),
                module: module_path!(),
                statements: &[$(
                    (conformance!(@$version), &[$(concat!("MQTT-", $statement)),*])
                ),+],
            }
        ),*];

        mod checks {
            $(
                #[test]
                fn $test() {
                    super::$test();
                }
            )*
        }
    };
    (@v5) => { "5.0" };
    (@v3) => { "3.1.1" };
}
