//! Reads of the replicated state.
//!
//! - `reader`: linearizable reads using Raft's read index, and stale local reads.
//! - `rounds`: lets concurrent readers share one read-index request.

pub(crate) mod reader;
pub(crate) mod rounds;
