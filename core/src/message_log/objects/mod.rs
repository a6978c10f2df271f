//! Serves the streams, queues and delayed messages in the object shard. Their consumers are served
//! by `shared`, like any logged group. See `docs/design/streams-and-queues.md`.
//!
//! - `sinks`: the reads and checkpoints of the workers of sinks.
//! - `snapshot`: finds an object's messages in the index.
//! - `read`: serves seeks, reads and listings on any replica.
//! - `limits`: decides what to remove, and what every node must know.
//! - `leader`: commits checkpoints and those decisions.

pub(crate) mod leader;
mod limits;
pub(super) mod read;
mod sinks;
mod snapshot;
