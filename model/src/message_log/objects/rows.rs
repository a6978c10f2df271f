//! The rows that the object shard keeps for an object, and for each of its pending messages.

use std::fmt;
use std::ops::{Add, Sub};
use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{ObjectId, Offset, Revision, StreamOffset, Timestamp};
use crate::message_log::UnreleasedId;
use crate::table::Schema;
use crate::text::Text;

/// A number of messages, and the sum of their [`message_size`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Amount {
    pub messages: u64,
    pub bytes: u64,
}

/// A place between two messages of an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectCursor {
    /// The next message has this offset in the shard, or a higher one.
    pub offset: Offset,
    /// All earlier messages that the object has ever had. Their number is the *ordinal* of the next.
    pub passed: Amount,
    /// When the next message was appended. A lower bound if it did not exist yet.
    pub time: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Progress {
    /// `cursor.passed <= appended`.
    pub cursor: ObjectCursor,
    pub appended: Amount,
    /// The messages that the size limit has removed, and those that the age limit has.
    pub dropped: u64,
    pub expired: u64,
    /// For each restore, the ordinal of the first later message, and its stream offset. Both ascend.
    /// Before the first restore, a stream offset equals its ordinal.
    pub(super) jumps: Vec<(u64, StreamOffset)>,
}

/// A message before its object's cursor, or in a gap, that has not been acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Pending {
    pub time: Timestamp,
    pub bytes: u32,
    /// The hash of the publisher. For a delayed message, that of the principal that pays for it.
    pub key: u64,
    /// The earliest time of the next attempt. `Timestamp::NEVER` for a dead letter.
    pub due: Timestamp,
    pub failed_attempts: u32,
    pub last_failure: Option<Failure>,
}

/// Why an attempt to deliver a message has failed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Failure {
    TimedOut,
    /// With this MQTT reason code.
    Rejected(u8),
    Disconnected,
    TooLarge,
    NotAuthorized,
    /// Its Message Expiry Interval has passed, so no further attempt can succeed.
    Expired,
    /// A sink could not deliver it, or a source could not publish it, for this reason.
    Sink(#[rkyv(with = Text)] Arc<str>),
}

/// What a message counts towards its object's size limit.
pub const fn message_size(topic: &str, record: &[u8]) -> u32 {
    (topic.len() + record.len()) as u32
}

impl Amount {
    pub const fn one(bytes: u32) -> Self {
        Self {
            messages: 1,
            bytes: bytes as u64,
        }
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

impl Progress {
    /// The messages from the cursor on, including those in gaps. The first is in none.
    pub fn after_cursor(&self) -> Amount {
        self.appended - self.cursor.passed
    }

    pub fn first_offset(&self) -> StreamOffset {
        self.stream_offset(self.cursor.passed.messages)
    }

    pub fn next_offset(&self) -> StreamOffset {
        self.stream_offset(self.appended.messages)
    }

    pub fn stream_offset(&self, ordinal: u64) -> StreamOffset {
        let jump = self.jumps.iter().rfind(|(first, _)| *first <= ordinal);
        let (first, offset) = jump.copied().unwrap_or_default();
        StreamOffset::new(offset.get() + (ordinal - first))
    }

    /// The ordinal of the first message with this offset or a higher one.
    pub fn ordinal(&self, offset: StreamOffset) -> u64 {
        let passed = self.jumps.partition_point(|(_, start)| *start <= offset);
        let (first, start) = self.jumps[..passed].last().copied().unwrap_or_default();
        let ordinal = first.saturating_add(offset.get() - start.get());
        match self.jumps.get(passed) {
            Some((next_first, _)) => ordinal.min(*next_first),
            None => ordinal,
        }
    }
}

impl Pending {
    /// A message that has not been attempted, and may be from `due` on.
    pub const fn new(time: Timestamp, bytes: u32, key: u64, due: Timestamp) -> Self {
        Self {
            time,
            bytes,
            key,
            due,
            failed_attempts: 0,
            last_failure: None,
        }
    }

    pub(super) fn retried_at(self, due: Timestamp) -> Self {
        Self {
            due,
            failed_attempts: 0,
            ..self
        }
    }

    pub fn is_dead_letter(&self) -> bool {
        self.due == Timestamp::NEVER
    }
}

/// MQTT's Topic Filter Invalid, which no PUBACK can carry.
const OUTSIDE_FILTER_CODE: u8 = 0x8F;

impl Failure {
    /// Limits the reason of a sink's dead letter, of which every core keeps up to 100,000 per sink.
    pub const MAX_REASON_BYTES: usize = 256;
    /// The consumer's filter does not match a message from before a change of the queue's topics.
    pub const OUTSIDE_FILTER: Self = Self::Rejected(OUTSIDE_FILTER_CODE);
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Rejected(OUTSIDE_FILTER_CODE) => "the consumer's filter does not match the topic",
            Self::Rejected(code) => {
                return write!(formatter, "rejected with reason code 0x{code:02X}");
            }
            Self::Sink(reason) => reason,
            Self::Expired => "its message expiry interval has passed",
            Self::TimedOut => "not acknowledged in time",
            Self::Disconnected => "the consumer disconnected",
            Self::TooLarge => "larger than the consumer's maximum packet size",
            Self::NotAuthorized => "the consumer may not receive the topic",
        })
    }
}

pub(super) struct ProgressRows;

pub(super) struct PendingRows;
/// The partitions that take no more messages.
pub(super) struct Seals;
/// The revision as of which each unreleased QoS 2 message was routed, unless that is 0.
pub(super) struct Routings;

impl Schema for Seals {
    const TAG: u8 = 86;
    type Key = ObjectId;
    type Value = ();

    fn hash(id: &ObjectId, (): &(), hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
    }

    fn row_bytes(_: &ObjectId, (): &()) -> usize {
        16
    }
}

impl Schema for Routings {
    const TAG: u8 = 87;
    type Key = UnreleasedId;
    type Value = Revision;

    fn hash(id: &UnreleasedId, revision: &Revision, hasher: &mut RowHasher) {
        hasher.write_u64(id.session.get());
        hasher.write_u64(id.packet_id.into());
        hasher.write_u64(revision.get());
    }

    fn row_bytes(_: &UnreleasedId, _: &Revision) -> usize {
        32
    }
}

impl Schema for ProgressRows {
    const TAG: u8 = 93;
    type Key = ObjectId;
    type Value = Progress;

    fn hash(id: &ObjectId, progress: &Progress, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_u64(progress.cursor.offset.get());
        hasher.write_u64(progress.cursor.time.get());
        for amount in [progress.cursor.passed, progress.appended] {
            hasher.write_u64(amount.messages);
            hasher.write_u64(amount.bytes);
        }
        hasher.write_u64(progress.dropped);
        hasher.write_u64(progress.expired);
        for (ordinal, offset) in &progress.jumps {
            hasher.write_u64(*ordinal);
            hasher.write_u64(offset.get());
        }
    }

    fn row_bytes(_: &ObjectId, progress: &Progress) -> usize {
        96 + 16 * progress.jumps.len()
    }
}

impl Schema for PendingRows {
    const TAG: u8 = 94;
    type Key = (ObjectId, Offset);
    type Value = Pending;

    fn hash((id, offset): &Self::Key, pending: &Pending, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_u64(offset.get());
        hasher.write_u64(pending.time.get());
        hasher.write_u64(u64::from(pending.bytes));
        hasher.write_u64(pending.key);
        hasher.write_u64(pending.due.get());
        hasher.write_u64(u64::from(pending.failed_attempts));
        hasher.write_option(pending.last_failure.as_ref().map(|failure| match failure {
            Failure::Rejected(code) => u64::from(*code),
            Failure::TimedOut => 256,
            Failure::Disconnected => 257,
            Failure::TooLarge => 258,
            Failure::NotAuthorized => 259,
            Failure::Expired => 260,
            Failure::Sink(_) => 261,
        }));
        if let Some(Failure::Sink(reason)) = &pending.last_failure {
            hasher.write_str(reason);
        }
    }

    fn row_bytes(_: &Self::Key, pending: &Pending) -> usize {
        match &pending.last_failure {
            Some(Failure::Sink(reason)) => 96 + reason.len(),
            _ => 96,
        }
    }
}
