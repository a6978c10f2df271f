//! Management of the MQTT sessions in the cluster state.
//!
//! - `list`: lists persistent sessions and their backlogs for the admin API.
//! - `wills`: expires sessions, and assigns the will messages of failed nodes' clients to live
//!   nodes for publishing.

pub(crate) mod list;
pub(crate) mod wills;
