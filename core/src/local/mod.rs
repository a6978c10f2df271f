//! What a core has without a cluster: its settings, its machine and its data directory.
//!
//! - `context`, `bootstrap_mode`: the settings and the dependencies that are fixed at startup.
//! - `declarations`: the objects that the node's own file declares.
//! - `platform`: the disk, sockets and randomness, which the simulator replaces.
//! - `identity`, `identity_store`: what the node stores about itself, and how it is written.
//! - `stores`: creates, opens and deletes the Raft stores.
//! - `error`: fatal errors.

pub(crate) mod bootstrap_mode;
pub(crate) mod context;
pub(crate) mod declarations;
pub(crate) mod error;
pub(crate) mod identity;
pub(crate) mod identity_store;
pub(crate) mod platform;
pub(crate) mod stores;
