//! `CoreNode`, the public handle of a core, and the tests of whole nodes.

pub(crate) mod core_node;
#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;
