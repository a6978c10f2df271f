//! Checks on the history of client operations in the simulator's Raft scenario. They rely on the
//! revision (Raft log index) in each response.
//!
//! - `revision`: checks that each read returns the value at its revision, and that revisions
//!   respect real-time order. This takes nearly linear time, so it runs before the linearizability
//!   search of `quorate-checkers`, which uses only the clients' timestamps and responses.
//! - `replay`: computes which final values the acknowledged operations allow.

pub mod replay;
pub mod revision;
