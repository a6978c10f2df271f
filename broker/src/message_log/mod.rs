//! The broker's client for the *message log*, which stores messages for persistent sessions. It is
//! distinct from the Raft log of the cluster state, and is split into *shards*, each replicated on
//! the core nodes (the Raft members).
//!
//! - `writer` batches appends to a shard.
//! - `tail` follows the end of a shard on behalf of all up-to-date sessions.
//! - `catch_up` batches the reads of sessions that lag behind.
//! - `group_consumer` fetches and acknowledges messages for shared subscriptions.
//! - `echoes` tracks messages that a session publishes to itself.
//! - `driver` sends the requests and passes the responses to the reactors (broker threads).

mod catch_up;
mod driver;
mod echoes;
mod group_consumer;
mod tail;
mod writer;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) use catch_up::{CatchUpCursor, CatchUpQueue};
pub(crate) use echoes::Echoes;
pub(crate) use group_consumer::{GroupConsumer, MemberStatus};
use quorate_model::ids::Offset;
use quorate_model::message_log::LogLayout;
pub(crate) use quorate_model::message_log::Record;
use quorate_model::session::Cursor;
pub(crate) use tail::{FetchOutcome, FetchRequest, Tail, TailBatch};
pub(crate) use writer::{LogWaiter, LogWaiters, LogWriter};

use crate::control_plane::ControlPlane;

/// The message log state shared by all reactors of this node.
#[derive(Debug, Default)]
pub(crate) struct MessageLog {
    shards: OnceLock<Box<[LogShard]>>,
    /// Set, and never cleared, once the cluster may have subscriptions served from the log. Until
    /// then, publishing skips the check for them.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct LogShard {
    pub(crate) writer: LogWriter,
    pub(crate) tail: Tail,
    appended: AtomicU64,
}

impl LogShard {
    /// The offset after the last message that this node has appended.
    pub(crate) fn appended(&self) -> Offset {
        Offset::new(self.appended.load(Ordering::Acquire))
    }
}

impl MessageLog {
    /// Returns the shards, creating their local state on first use. `None` while this node's view
    /// (its copy of the cluster state) has no message log.
    pub(crate) fn open(&self, control: &dyn ControlPlane) -> Option<&[LogShard]> {
        if let Some(shards) = self.shards.get() {
            return Some(shards);
        }
        let mut shard_count = 0;
        control.view(&mut |view| {
            shard_count = LogLayout::from_view(view).map_or(0, |layout| layout.shards);
        });
        let create_shards = || (0..shard_count).map(|_| LogShard::default()).collect();
        (shard_count > 0).then(|| &**self.shards.get_or_init(create_shards))
    }

    /// Returns the shards; empty until `open` has succeeded.
    pub(crate) fn shards(&self) -> &[LogShard] {
        self.shards.get().map_or(&[], |shards| shards)
    }

    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Returns a cursor (a session's read position) at the end of each shard, which is where a new
    /// session starts. `None` while any shard's end is unknown.
    pub(crate) fn end_cursors(&self) -> Option<Vec<Cursor>> {
        let shards = (0..).zip(self.shards());
        let end_cursors = shards.map(|(shard, log_shard)| {
            let next = log_shard.tail.end()?;
            // `next` is the first unconsumed offset, and `sent` the first offset never sent to the
            // client. `received` lists the QoS 2 messages for which the client has sent PUBREC.
            Some(Cursor {
                shard,
                next,
                sent: next,
                received: Vec::new(),
            })
        });
        end_cursors.collect()
    }

    /// Returns whether no write is queued or in flight.
    pub(crate) fn is_flushed(&self) -> bool {
        self.shards().iter().all(|shard| shard.writer.is_empty())
    }
}
