//! Management of the MQTT sessions in the replicated cluster state, run on core nodes (Raft
//! members).
//!
//! - `list`: lists persistent sessions and their backlogs for the admin API.
//! - `wills`: expires sessions, and assigns the will messages of failed nodes' clients to live
//!   nodes for publishing.

pub(crate) mod list;
pub(crate) mod wills;
