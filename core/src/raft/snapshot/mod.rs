//! Chunked, resumable transfer of Raft snapshots from the leader's disk to a follower's.
//!
//! ```text
//! leader                       follower
//! Begin (sizes, digest)   ->
//!                         <-   Next (first missing chunk)
//! Chunk, Chunk, ...       ->
//! Finish                  ->
//!                         <-   Installing (the leader asks again), or Finished
//! ```
//!
//! Every request is idempotent. Timeouts apply to single requests, so a transfer fails only if it
//! makes no progress, whatever the size of the snapshot.
//!
//! - `sender`: the leader's side.
//! - `receiver`: validates the chunks and writes them to the store.
//! - `installer`: the follower's task, which drives the receiver and passes the result to openraft.

pub(crate) mod installer;
pub(crate) mod receiver;
pub(crate) mod sender;

#[cfg(test)]
mod tests;

/// Chunks that the sender may have in flight, and that the receiver buffers if they are reordered.
const WINDOW_CHUNKS: usize = 8;
