//! Retention: frees space in the message log that persistent sessions no longer need, and enforces
//! the configured limits.
//!
//! - `trim`: advances the offset before which a shard's messages are discarded, following session
//!   cursors and the size and age limits.
//! - `purge`: deletes trimmed entries from the shard's Raft log.
//! - `backlog_quota`: limits the backlog of each offline session.
//! - `cursor_advance`: moves the cursors of offline sessions forward.
//! - `disk_space`: stops a core from storing messages while its disk is nearly full.

pub(crate) mod backlog_quota;
pub(crate) mod cursor_advance;
pub(crate) mod disk_space;
pub(crate) mod purge;
pub(crate) mod trim;
