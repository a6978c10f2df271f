//! The metadata group, which replicates the cluster state.
//!
//! - `core`: `Core`, the handle for proposals, reads and membership changes.
//! - `machine`: the state machine that applies committed entries.
//! - `observer`: the callback that is notified of each applied entry.
//! - `members`: lookups in the member table.
//! - `connectors`: which node may record the progress of a sink or source.
//! - `read_scope`: detects nested reads of the state in debug builds.

pub(crate) mod connectors;
pub(crate) mod core;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod observer;
#[cfg(debug_assertions)]
mod read_scope;
