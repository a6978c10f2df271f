//! Serves the streams, queues and delayed messages in an object shard. Their consumers are served
//! by `shared`, like any logged group. See `docs/design/streams-and-queues.md`.
//!
//! - `sinks`: the reads and checkpoints of the workers of sinks.
//! - `sources`: stores their dead letters.
//! - `rewinds`: attaches sinks to their streams, and rewinds them.
//! - `snapshot`: finds an object's messages in the index.
//! - `read`: serves seeks, reads and listings on any replica.
//! - `search`: finds, retries and purges messages by publisher or reason.
//! - `lost`: removes the messages of lost entries.
//! - `holders`: counts who holds some messages, and decides who pays.
//! - `ledger`, `accounts`: those counts for one object, and for all.
//! - `limits`: decides what to remove, and what every node must know.
//! - `disk_share`: lowers the limits of the largest objects, so that all fit the disks.
//! - `forecast`, `usage`: what operators are told about an object that fills.
//! - `editions`: decides which earlier rules of a sink are no longer needed.
//! - `handover`: seals closed partitions, and notices when they are drained.
//! - `leader`: commits checkpoints and those decisions.
//! - `v3`: the size limits of cluster version 3.

pub(crate) mod accounts;
#[cfg(test)]
mod delayed_tests;
mod disk_share;
mod editions;
mod forecast;
mod handover;
mod holders;
pub(crate) mod leader;
mod ledger;
mod limits;
pub(super) mod lost;
pub(super) mod read;
mod rewinds;
mod search;
mod sinks;
mod snapshot;
mod sources;
mod usage;
mod v3;
