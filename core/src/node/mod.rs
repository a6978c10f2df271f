//! (module documentation missing)

pub(crate) mod active_member;
pub(crate) mod core_node;
pub(crate) mod error;
#[cfg(test)]
mod golden_tests;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod leader_logging;
pub(crate) mod platform;
pub(crate) mod records;
pub(crate) mod rejoin;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
