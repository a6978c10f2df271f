//! Management of the MQTT sessions in the cluster state.
//!
//! - `list`: lists persistent sessions and their backlogs for the admin API.
//! - `quotas`: replicates the configured limits on what clients store.
//! - `wills`: expires sessions, and assigns the will messages of failed nodes' clients to live
//!   nodes for publishing.

pub(crate) mod list;
pub(crate) mod quotas;
pub(crate) mod wills;
