//! The write path: turns callers' commands into committed Raft entries.
//!
//! Each node combines its callers' commands into one *request* at a time. The leader combines the
//! requests of all nodes into a *batch*, which becomes one log entry.
//!
//! `queue` and `proposer` serve only the metadata group. Requests for a shard are built by the
//! transport's `ShardClient`, and enter at `relay`.
//!
//! - `queue`: commands waiting on the proposing node.
//! - `proposer`: builds requests and retries them until a leader responds.
//! - `relay`: forwards requests that were built elsewhere to the leader.
//! - `leader_queue`: requests waiting on the leader.
//! - `entry_writer`: writes batches to the log and returns the outcomes.
//! - `batch_cache`: lets the leader apply its own batches without decoding them.

pub(crate) mod batch_cache;
pub(crate) mod entry_writer;
pub(crate) mod leader_queue;
pub(crate) mod proposer;
pub(crate) mod queue;
pub(crate) mod relay;
