//! Serves *tail reads*, with which each node follows the end of a shard.
//!
//! ```text
//! entry ──> wake_readers ──> RoutedCache: matches each message once
//!                `─────────> ParkedReads: wakes the reads of the nodes that it has matched
//! ```
//!
//! An entry thus costs nothing for a node that reads none of its messages. See
//! `docs/design/durable-delivery.md`.

mod parked;
mod routed;

use std::time::Duration;

use quorate_model::ids::{NodeId, Offset, Revision};
use quorate_model::message_log::{LogRead, MessageBatch, MessageBatchWriter};
use quorate_model::protocol::feed::{FeedRefusal, HEARTBEAT_INTERVAL};
use quorate_raft_store::StoreError;
use tokio::time::Instant;

pub(crate) use parked::ParkedReads;
pub(crate) use routed::RoutedCache;

use crate::message_log::Shard;
use crate::state::core::Core;

/// How long a request waits for new messages, or for this core to catch up with its caller.
pub(crate) const MAX_WAIT: Duration = Duration::from_millis(500);
/// How long one request may scan for matching messages before it returns the offset it has reached.
const SCAN_TIME_LIMIT: Duration = Duration::from_millis(50);
/// Approximate size limit of a response.
const MAX_READ_BYTES: usize = 1 << 20;

/// Returns the next messages for the sessions of `node` or addressed to it, or none at the
/// [`idle_deadline`] or when the shard gets another leader.
pub(super) async fn read(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    read: &LogRead,
) -> Result<MessageBatch, FeedRefusal> {
    // A read from `END` asks only for the shard's end offset.
    if read.from == LogRead::END {
        return Ok(MessageBatch::empty(shard.end_offset()));
    }
    let deadline = idle_deadline(core);
    let group = shard.replica.group();
    let leader = group.leader().unwrap_or(core.node());
    // Wait until this core has applied the reader's subscriptions, or messages would be skipped.
    let entry_count = read.min_revision.get().saturating_add(1);
    let caught_up = core.replica().wait_applied(entry_count);
    if tokio::time::timeout_at(deadline, caught_up).await != Ok(true) {
        return Ok(MessageBatch::empty(read.from));
    }
    // Route lookups omit this node's own routes, so its own broker gets every message and does the
    // filtering itself.
    let reader = if node == core.node() {
        Reader::Local
    } else {
        Reader::Node(node, read.min_revision)
    };
    // A former leader learns late what is committed. The leader hint in its reply redirects the node.
    tokio::select! {
        biased;
        batch = reader.poll(shard, core, read.from, deadline) => batch,
        () = group.wait_for_other_leader(leader) => Ok(MessageBatch::empty(read.from)),
    }
}

/// When a request without messages gets its response: with the last heartbeat of the feed that is
/// within `MAX_WAIT`, for which the core and the node are awake anyway.
pub(super) fn idle_deadline(core: &Core) -> Instant {
    let latest_ms = core.replica().entry_time().get() + MAX_WAIT.as_millis() as u64;
    let since_heartbeat_ms = latest_ms % HEARTBEAT_INTERVAL.as_millis() as u64;
    Instant::now() + MAX_WAIT - Duration::from_millis(since_heartbeat_ms)
}

/// Like [`read`], but returns the messages regardless of their topics.
pub(super) async fn read_all(
    shard: &Shard,
    core: &Core,
    from: Offset,
) -> Result<MessageBatch, FeedRefusal> {
    let deadline = Instant::now() + MAX_WAIT;
    Reader::All.poll(shard, core, from, deadline).await
}

/// Routes the shard's new messages while reads are parked, and wakes those that have some.
pub(crate) async fn wake_readers(core: Core, shard: Shard) {
    let parked = &shard.parked_reads;
    let mut shard_applied = shard.replica.watch_applied();
    let mut state_applied = core.watch_applied();
    let mut was_sealed = false;
    loop {
        shard_applied.borrow_and_update();
        state_applied.borrow_and_update();
        if !was_sealed && shard.is_sealed() {
            was_sealed = true;
            parked.wake_all();
        }
        let Some((next, min_revision)) = parked.position() else {
            parked.arrived().await;
            continue;
        };
        let from = next.max(shard.trim_offset());
        let has_more = from < shard.end_offset();
        if has_more {
            match shard.routed.get(&shard, &core, from, min_revision).await {
                Ok(Some(batch)) => {
                    parked.advance(next..batch.end(), batch.revision(), batch.readers());
                    if batch.end() < shard.end_offset() {
                        tokio::task::yield_now().await;
                    }
                    continue;
                }
                Ok(None) => {}
                // The reads meet the error themselves, and report it.
                Err(_) => parked.wake_all(),
            }
        }
        tokio::select! {
            biased;
            () = parked.arrived() => {}
            Ok(()) = shard_applied.changed() => {}
            // The next message may have been routed at a revision that this core lacks.
            Ok(()) = state_applied.changed(), if has_more => {}
        }
    }
}

/// Which messages a tail read returns.
#[derive(Clone, Copy)]
enum Reader {
    All,
    /// All whose publishers' revisions this core has applied.
    Local,
    /// Those addressed to a node, and those for its sessions, by its routes as of a revision or later.
    Node(NodeId, Revision),
}

impl Reader {
    /// Reads from offset `from` until there are messages or the deadline passes.
    async fn poll(
        self,
        shard: &Shard,
        core: &Core,
        mut from: Offset,
        deadline: Instant,
    ) -> Result<MessageBatch, FeedRefusal> {
        let mut shard_applied = shard.replica.watch_applied();
        let mut state_applied = core.watch_applied();
        let start = from;
        loop {
            shard_applied.borrow_and_update();
            state_applied.borrow_and_update();
            let batch = self.read(shard, core, from).await;
            let batch = batch.map_err(FeedRefusal::unavailable)?;
            if !batch.is_empty() {
                return Ok(batch);
            }
            // Skip trimmed offsets here, because a read of a fully trimmed shard does not advance.
            let next = batch.next.max(shard.trim_offset());
            let has_advanced = next > from;
            from = from.max(next);
            let has_more = from < shard.end_offset();
            if from > start && !has_more && shard.is_sealed() {
                // The node's next generation of shards waits for it to get here.
                return Ok(MessageBatch::empty(from));
            } else if has_advanced && has_more {
                // A long run of unwanted messages must not starve other tasks.
                tokio::task::yield_now().await;
            } else if let Self::Node(node, min_revision) = self {
                from = shard
                    .parked_reads
                    .wait(node, from, min_revision, deadline)
                    .await;
            } else {
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(deadline) => {}
                    Ok(()) = shard_applied.changed() => {}
                    // The next message may have been routed at a revision that this core lacks.
                    Ok(()) = state_applied.changed(), if has_more => {}
                }
            }
            if Instant::now() >= deadline {
                return Ok(MessageBatch::empty(from));
            }
        }
    }

    /// Reads a bounded part of the shard. The batch ends at `from` if there is nothing to read yet.
    async fn read(
        self,
        shard: &Shard,
        core: &Core,
        from: Offset,
    ) -> Result<MessageBatch, StoreError> {
        let revision = match self {
            Self::All => Revision::new(u64::MAX),
            Self::Local => core.read_local(|state| state.revision()),
            Self::Node(node, min_revision) => {
                return read_routed(shard, core, node, min_revision, from).await;
            }
        };
        match shard.read(from, MAX_READ_BYTES).await? {
            Some(entries) => entries.collect(revision, MAX_READ_BYTES),
            None => Ok(MessageBatch::empty(from)),
        }
    }
}

async fn read_routed(
    shard: &Shard,
    core: &Core,
    node: NodeId,
    min_revision: Revision,
    mut from: Offset,
) -> Result<MessageBatch, StoreError> {
    let mut selected = MessageBatchWriter::default();
    let end = shard.end_offset();
    let deadline = Instant::now() + SCAN_TIME_LIMIT;
    while from < end && Instant::now() < deadline {
        let Some(routed) = shard.routed.get(shard, core, from, min_revision).await? else {
            break;
        };
        for message in routed
            .read_by(node)
            .filter(|message| message.offset >= from)
        {
            if selected.len() >= MAX_READ_BYTES {
                return Ok(selected.finish(message.offset));
            }
            selected.add(&message);
        }
        from = routed.end();
    }
    Ok(selected.finish(from))
}
