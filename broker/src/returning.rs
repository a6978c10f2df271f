//! What has come for a client while it was away is in several shards of the message log. It gets that
//! in the order in which it was published, as far as it comes soon.

use std::sync::Arc;

use quorate_model::ids::{Offset, Timestamp};
use quorate_mqtt::message::Message;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::session::LogPosition;

use crate::reactor::{Logged, Stamp};
use crate::routing::Target;

/// With more than that, they are handed out as they are.
const MOST_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct ResumeMerge {
    /// Nobody waits for longer.
    pub(crate) until: MonotonicTime,
    shards: Vec<Collected>,
    messages: Vec<MergedMessage>,
    bytes: usize,
}

/// How much of a shard has come.
#[derive(Clone, Copy, Debug, Default)]
struct Collected {
    /// All before that message. None if nothing has.
    until: Option<Offset>,
    /// Of the last message.
    time: Timestamp,
}

/// A message that its client gets in its turn.
#[derive(Debug)]
pub(crate) struct MergedMessage {
    pub(crate) stamp: Stamp,
    pub(crate) message: Arc<Message>,
    pub(crate) target: Target,
}

impl ResumeMerge {
    pub(crate) fn new(shards: usize, until: MonotonicTime) -> Self {
        Self {
            until,
            shards: vec![Collected::default(); shards],
            messages: Vec::new(),
            bytes: 0,
        }
    }

    /// The session has all before `next`. With this, up to where?
    pub(crate) fn reached(&self, shard: usize, next: Offset) -> Offset {
        self.shards[shard].until.unwrap_or(next)
    }

    pub(crate) fn has_reached(&self, shard: usize) -> Option<Offset> {
        self.shards[shard].until
    }

    /// There is nothing more for it before that message.
    pub(crate) fn reach(&mut self, shard: usize, until: Offset) {
        self.shards[shard].until = Some(until);
    }

    pub(crate) fn add(&mut self, logged: &Logged<'_>, target: Target) {
        let (Stamp { place, time }, message) = (logged.stamp, logged.message.keep());
        let shard = &mut self.shards[usize::from(place.shard)];
        shard.until = Some(place.number.next());
        // Within a shard, nothing may change places.
        shard.time = shard.time.max(time);
        self.bytes += message.weight();
        let time = shard.time;
        self.messages.push(MergedMessage {
            stamp: Stamp { place, time },
            message,
            target,
        });
    }

    /// It was not handed out, and comes again.
    pub(crate) fn give_back(&mut self, place: LogPosition) {
        let until = &mut self.shards[usize::from(place.shard)].until;
        *until = until.map(|until| until.min(place.number));
    }

    /// Whether there is nothing more to wait for.
    pub(crate) fn is_complete(&self) -> bool {
        self.bytes >= MOST_BYTES || self.shards.iter().all(|shard| shard.until.is_some())
    }

    /// The oldest first.
    pub(crate) fn take_messages(&mut self) -> Vec<MergedMessage> {
        let mut messages = std::mem::take(&mut self.messages);
        messages.sort_by_key(|it| (it.stamp.time, it.stamp.place));
        messages
    }
}
