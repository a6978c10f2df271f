//! Retention: frees the space of messages that no consumer needs, and enforces the configured
//! limits. See `docs/design/message-log.md`.
//!
//! - `budget`: the space that the log may use, and the thresholds within it.
//! - `limits`: the metadata leader's task, which fits the budgets to the disks.
//! - `collector`: the shard leader's task, which trims and compacts the shard.
//! - `liveness`, `compaction`: which messages are needed, and which are worth copying.
//! - `grace`: how long messages are kept for the nodes to which they are addressed.
//! - `accountant`: the metadata leader's task, which enforces the limits on backlogs.
//! - `adjustments`: changes the shards' replicas once the cores have room for that.
//! - `fair_share`: who pays when space runs short.
//! - `lost`: names and discards the messages of entries that are damaged on every replica.
//! - `drops`: counts and logs what consumers lose.
//! - `expired`: which sessions lose the messages that have expired.
//! - `total_backlog`: counts the messages that wait for any consumer.
//! - `backpressure`: delays appends while retention is behind.
//! - `purge`: deletes unneeded entries from the shard's Raft log.
//! - `disk_space`: stops a core from storing messages while its disk is nearly full.

pub(crate) mod accountant;
pub(crate) mod adjustments;
pub(crate) mod backpressure;
pub(crate) mod budget;
pub(crate) mod collector;
pub(crate) mod compaction;
pub(crate) mod disk_space;
pub(crate) mod drops;
pub(super) mod error;
mod expired;
pub(super) mod fair_share;
mod grace;
pub(crate) mod limits;
pub(super) mod liveness;
pub(crate) mod lost;
pub(crate) mod purge;
#[cfg(test)]
mod tests;
pub(crate) mod total_backlog;
