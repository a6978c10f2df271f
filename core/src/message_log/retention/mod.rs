//! Retention: frees the space of messages that no persistent session needs, and enforces the
//! configured limits.
//!
//! - `collector`: the shard leader's task, which trims and compacts the shard.
//! - `liveness`: decides whether any session needs a message.
//! - `backlog_quota`: drops the oldest messages of sessions that exceed their quota.
//! - `backpressure`: delays appends while the collector is behind.
//! - `purge`: deletes unneeded entries from the shard's Raft log.
//! - `disk_space`: stops a core from storing messages while its disk is nearly full.

mod backlog_quota;
pub(crate) mod backpressure;
pub(crate) mod collector;
pub(crate) mod disk_space;
mod error;
mod liveness;
pub(crate) mod purge;
