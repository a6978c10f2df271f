//! The metadata group, which replicates the cluster state.
//!
//! - `core`: `Core`, the handle for proposals, reads and membership changes.
//! - `machine`: the state machine that applies committed entries.
//! - `observer`: the callback that is notified of each applied entry.
//! - `members`: lookups in the member table.
//! - `read_scope`: detects nested reads of the state in debug builds.

pub(crate) mod core;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod observer;
#[cfg(debug_assertions)]
mod read_scope;
