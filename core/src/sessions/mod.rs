//! The cores' work on client sessions in the cluster state.
//!
//! - `list`: lists persistent sessions and their backlogs for the admin API.
//! - `wills`: expires sessions, and has the wills of failed nodes' clients published.

pub(crate) mod list;
pub(crate) mod wills;
