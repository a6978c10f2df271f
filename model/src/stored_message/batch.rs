//! Messages together with the offsets and times that their shard has assigned to them.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Revision, Timestamp};
use crate::stored_message::{Addressees, LoggedFor, MessageWriter, StoredMessage, read_messages};

/// Messages read from one shard, in offset order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessageBatch {
    /// The offset at which the next read should start.
    pub next: Offset,
    /// The offset, view revision and time of each message; see [`FetchedMessage`].
    metadata: Vec<(Offset, Revision, Timestamp)>,
    /// The messages, as encoded by a [`MessageWriter`].
    messages: Vec<u8>,
}

/// States that, of the messages in `from..kept.next`, only those in `kept` are still needed.
/// A message that no session needs never becomes needed again, so a late compaction is still safe.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Compaction {
    pub from: Offset,
    pub kept: MessageBatch,
}

/// Identifies a message within its cluster. It is the same on every replica, survives compaction
/// and a restore from a backup, and is never given to another message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId {
    pub shard: u8,
    pub offset: Offset,
}

impl fmt::Display for MessageId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.shard, self.offset)
    }
}

/// A message read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedMessage<'a> {
    pub offset: Offset,
    /// The cluster state revision that the publisher's node had applied. Subscriptions made later
    /// do not receive the message.
    pub view_revision: Revision,
    /// When the message was appended, in cluster time.
    pub time: Timestamp,
    pub topic: &'a str,
    pub filters: LoggedFor<'a>,
    pub addressees: Addressees<'a>,
    pub body: &'a [u8],
}

#[derive(Clone, Debug, Default)]
pub struct MessageBatchWriter {
    metadata: Vec<(Offset, Revision, Timestamp)>,
    messages: MessageWriter,
}

impl<'a> FetchedMessage<'a> {
    pub const fn new(
        offset: Offset,
        view_revision: Revision,
        time: Timestamp,
        message: StoredMessage<'a>,
    ) -> Self {
        Self {
            offset,
            view_revision,
            time,
            topic: message.topic,
            filters: message.filters,
            addressees: message.addressees,
            body: message.body,
        }
    }

    /// The QoS 2 ID is needed only to append a message, and is left out.
    const fn stored(&self) -> StoredMessage<'a> {
        StoredMessage {
            id: None,
            topic: self.topic,
            filters: self.filters,
            addressees: self.addressees,
            body: self.body,
        }
    }

    /// What the message adds to [`MessageBatch::encoded_len`].
    pub const fn encoded_len(&self) -> usize {
        self.stored().encoded_len()
    }
}

impl MessageBatch {
    pub fn count(&self) -> usize {
        self.metadata.len()
    }

    /// The encoded size of the messages alone.
    pub fn encoded_len(&self) -> usize {
        self.messages.len()
    }

    /// The encoded size of the messages and their metadata.
    pub fn bytes(&self) -> usize {
        self.messages.len() + 24 * self.metadata.len()
    }

    /// Decodes the `index`th message, which starts at `position`: the value of
    /// [`MessageBatchWriter::len`] before it was added.
    pub fn get(&self, index: usize, position: usize) -> Option<FetchedMessage<'_>> {
        let message = read_messages(self.messages.get(position..)?).next()?.ok()?;
        let &(offset, view_revision, time) = self.metadata.get(index)?;
        Some(FetchedMessage::new(offset, view_revision, time, message))
    }

    pub fn empty(next: Offset) -> Self {
        MessageBatchWriter::default().finish(next)
    }

    /// Adds the batch that was read from this one's `next` offset.
    pub fn append(&mut self, following: Self) {
        self.next = self.next.max(following.next);
        self.metadata.extend(following.metadata);
        self.messages.extend(following.messages);
    }

    /// Iterates over the messages, stopping early at a malformed one.
    pub fn messages(&self) -> impl Iterator<Item = FetchedMessage<'_>> {
        let messages = read_messages(&self.messages).map_while(Result::ok);
        let with_metadata = self.metadata.iter().zip(messages);
        with_metadata.map(|(&(offset, view_revision, time), message)| {
            FetchedMessage::new(offset, view_revision, time, message)
        })
    }

    pub fn is_empty(&self) -> bool {
        self.metadata.is_empty()
    }
}

impl MessageBatchWriter {
    /// Allocates room for `count` more messages of `bytes` each.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.metadata.reserve(count);
        self.messages.reserve(count * bytes);
    }

    pub fn add(&mut self, message: &FetchedMessage<'_>) {
        self.metadata
            .push((message.offset, message.view_revision, message.time));
        self.messages.add(&message.stored());
    }

    pub fn count(&self) -> usize {
        self.metadata.len()
    }

    /// The encoded size of the messages, in bytes.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.metadata.is_empty()
    }

    pub fn finish(self, next: Offset) -> MessageBatch {
        MessageBatch {
            next,
            metadata: self.metadata,
            messages: self.messages.into_bytes(),
        }
    }
}
