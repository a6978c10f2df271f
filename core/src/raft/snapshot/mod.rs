//! Chunked, resumable transfer of Raft snapshots: `sender` runs on the leader, and `receiver`
//! collects and validates the chunks on the follower.

pub(crate) mod receiver;
pub(crate) mod sender;
