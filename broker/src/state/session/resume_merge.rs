//! Orders the offline messages of a persistent session that has just reconnected.
//!
//! The shards of the message log are ordered independently. The messages are buffered until every
//! shard has responded to a read, then delivered in timestamp order. This is best effort: a
//! deadline or a size limit ends the wait early. The order within a shard is always preserved.

use std::sync::Arc;

use quorate_model::ids::{Offset, Timestamp};
use quorate_mqtt::message::{Message, MessageRef};
use quorate_mqtt::session::LogPosition;
use quorate_mqtt::time::MonotonicTime;

use super::target::Target;

/// Once this much is buffered, it is delivered without waiting for the remaining shards.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// A message's position in the log and the time at which it was appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStamp {
    pub(crate) position: LogPosition,
    pub(crate) time: Timestamp,
}

#[derive(Debug)]
pub(crate) struct ResumeMerge {
    /// When to stop waiting for the remaining shards.
    pub(crate) deadline: MonotonicTime,
    shards: Vec<ShardProgress>,
    messages: Vec<MergedMessage>,
    /// The memory that `messages` use.
    bytes: usize,
}

/// How much of one shard has been collected.
#[derive(Clone, Copy, Debug, Default)]
struct ShardProgress {
    /// All messages before this offset have been collected. `None` until the shard has responded.
    end: Option<Offset>,
    /// The highest timestamp collected from the shard.
    last_time: Timestamp,
}

/// A buffered message and how to deliver it.
#[derive(Debug)]
pub(crate) struct MergedMessage {
    pub(crate) stamp: LogStamp,
    pub(crate) message: Arc<Message>,
    pub(crate) target: Target,
}

impl ResumeMerge {
    pub(crate) fn new(shards: usize, deadline: MonotonicTime) -> Self {
        Self {
            deadline,
            shards: vec![ShardProgress::default(); shards],
            messages: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns the offset up to which `shard` has been collected, or `default` if it has not
    /// responded.
    pub(crate) fn end_or(&self, shard: usize, default: Offset) -> Offset {
        self.shards[shard].end.unwrap_or(default)
    }

    pub(crate) fn end(&self, shard: usize) -> Option<Offset> {
        self.shards[shard].end
    }

    /// Records that all of the session's messages in `shard` before `end` have been collected.
    pub(crate) fn set_end(&mut self, shard: usize, end: Offset) {
        self.shards[shard].end = Some(end);
    }

    pub(crate) fn add(&mut self, message: &MessageRef<'_>, stamp: LogStamp, target: Target) {
        let LogStamp { position, time } = stamp;
        let message = message.to_shared();
        let shard = &mut self.shards[usize::from(position.shard)];
        shard.end = Some(position.offset.next());
        // Keep timestamps monotonic within a shard, so that sorting cannot reorder it.
        shard.last_time = shard.last_time.max(time);
        self.bytes += message.memory_size();
        let time = shard.last_time;
        self.messages.push(MergedMessage {
            stamp: LogStamp { position, time },
            message,
            target,
        });
    }

    /// Rewinds a shard to a message that could not be delivered, so that it is read again.
    pub(crate) fn rewind_to(&mut self, position: LogPosition) {
        let end = &mut self.shards[usize::from(position.shard)].end;
        *end = end.map(|end| end.min(position.offset));
    }

    /// Returns whether all shards have responded or the buffer is full.
    pub(crate) fn is_complete(&self) -> bool {
        self.bytes >= MAX_BUFFERED_BYTES || self.shards.iter().all(|shard| shard.end.is_some())
    }

    /// Removes and returns the buffered messages, oldest first.
    pub(crate) fn take_messages(&mut self) -> Vec<MergedMessage> {
        let mut messages = std::mem::take(&mut self.messages);
        messages.sort_by_key(|merged| (merged.stamp.time, merged.stamp.position));
        messages
    }
}
