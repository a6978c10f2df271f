//! History checks for the Raft scenario that rely on the revision (Raft log index) in each
//! response.
//!
//! - `revision`: reads match their revision, and revisions respect real-time order. It is nearly
//!   linear, so it runs before the linearizability search of `quorate-checkers`, which uses only
//!   the clients' timestamps and responses.
//! - `replay`: computes which final values the acknowledged operations allow.

pub mod replay;
pub mod revision;
