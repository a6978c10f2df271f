//! Runs one Raft group on top of openraft: the metadata group, or a shard of the message log.
//!
//! The write path is generic over the group's command type, `C`, but openraft sees only bytes.
//! Log indexes are plain `u64`s here; the state machines turn them into a `Revision` or a
//! `ShardIndex`.
//!
//! - `replica`: assembles the group and its tasks; start here.
//! - `group`: state shared by those tasks, leader lookup and leader transfer.
//! - `role_watch`: waits for a change of leader or membership.
//! - `propose`: batches commands into Raft entries and applies each exactly once.
//! - `read`: linearizable reads using a read index.
//! - `check_quorum`: silences a leader that has lost its quorum.
//! - `quiescence`: stops the timers of a group that has no work.
//! - `tie_break`: prevents split votes.
//! - `membership`: changes to voters and learners.
//! - `compaction`, `snapshot`: when to take snapshots, and how to transfer them.
//! - `network`, `peer`, `server`, `wire`: outgoing RPCs, incoming RPCs and their format.
//! - `supervisor`: owns the tasks and reports fatal errors.
//! - `batching`, `io_mode`, `types`: batch growth, where disk I/O runs, openraft type aliases.

pub(crate) mod batching;
pub(crate) mod check_quorum;
pub(crate) mod compaction;
pub(crate) mod group;
pub(crate) mod io_mode;
pub(crate) mod membership;
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod propose;
pub(crate) mod quiescence;
pub(crate) mod read;
pub(crate) mod replica;
pub(crate) mod role_watch;
pub(crate) mod server;
pub(crate) mod snapshot;
pub(crate) mod supervisor;
pub(crate) mod tie_break;
pub(crate) mod types;
pub(crate) mod wire;
