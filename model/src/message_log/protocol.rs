//! The RPC messages with which brokers write to and read from the message log. Revisions here are
//! those of the cluster state, not indexes in the Raft log of a shard.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format, FrameError};
use crate::ids::{Offset, Revision, Timestamp};
use crate::limits::MAX_ENTRY_BYTES;
use crate::message_log::{
    Assignment, GroupFetchRequest, MessageWriter, StoredMessage, read_messages,
};
use crate::protocol::feed::FeedRefusal;
use crate::session::client_id::ClientId;

const REQUEST_FORMAT: Format = Format::new(*b"QLRQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QLAN", 1);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogRequest {
    /// An encoded [`Request`](crate::state::command::Request) for the leader of the shard.
    Propose { shard: u8, request: Vec<u8> },
    /// Reads messages that match the persistent sessions of the requesting node.
    Read(LogRead),
    /// Fetches messages for the node's members of a shared subscription.
    FetchGroup(GroupFetchRequest),
}

/// A request to read one shard on behalf of a node's persistent sessions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogRead {
    pub shard: u8,
    /// The offset at which a tail read starts. A catch-up read uses the offsets in `sessions`.
    pub from: Offset,
    /// The cluster state revision that the core must have applied first, so that it knows the
    /// subscriptions to filter by.
    pub min_revision: Revision,
    /// For a *catch-up read*, which serves sessions that have fallen behind: each session with its
    /// next offset, in ascending order of offset. If empty, this is a *tail read*: a long poll for
    /// new messages on behalf of all sessions of the node.
    pub sessions: Vec<(ClientId, Offset)>,
    /// Respond at once, even without messages, instead of long-polling.
    pub no_wait: bool,
}

impl LogRead {
    /// A value for `from` that asks only for the shard's end offset, without any messages.
    pub const END: Offset = Offset::MAX;
    /// The maximum number of sessions in a catch-up read.
    pub const MAX_SESSIONS: usize = 2_048;
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogResponse {
    /// The response to `Propose`: an encoded
    /// [`RequestOutcome`](crate::state::reply::RequestOutcome).
    Proposed { outcome: Vec<u8> },
    /// The response to `Read`.
    Messages(MessageBatch),
    /// The reasons are shared with the feed.
    Refused(FeedRefusal),
    /// The response to `FetchGroup`: the messages that the node is to deliver.
    Assigned(Assignment),
}

/// Messages read from one shard, in offset order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessageBatch {
    /// The offset at which the next read should start.
    pub next: Offset,
    /// Ascending indexes into [`LogRead::sessions`] of the sessions that this response does not
    /// cover, because the node does not own them or the read reached its limit on topic filters.
    /// Their offsets must not advance.
    pub skipped: Vec<u32>,
    /// The offset, view revision and time of each message; see [`FetchedMessage`].
    metadata: Vec<(Offset, Revision, Timestamp)>,
    /// The messages, as encoded by a [`MessageWriter`].
    messages: Vec<u8>,
}

/// A message read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedMessage<'a> {
    pub offset: Offset,
    /// The cluster state revision that the publisher's node had applied. Subscriptions made later
    /// do not receive the message.
    pub view_revision: Revision,
    /// When the message was appended, by the wall clock of the shard's leader.
    pub time: Timestamp,
    pub topic: &'a str,
    pub body: &'a [u8],
}

#[derive(Clone, Debug, Default)]
pub struct MessageBatchWriter {
    metadata: Vec<(Offset, Revision, Timestamp)>,
    messages: MessageWriter,
}

impl MessageBatch {
    pub fn empty(next: Offset) -> Self {
        MessageBatchWriter::default().finish(next)
    }

    /// Iterates over the messages, stopping early at a malformed one.
    pub fn messages(&self) -> impl Iterator<Item = FetchedMessage<'_>> {
        let messages = read_messages(&self.messages).map_while(Result::ok);
        let with_metadata = self.metadata.iter().zip(messages);
        with_metadata.map(|((offset, view_revision, time), message)| FetchedMessage {
            offset: *offset,
            view_revision: *view_revision,
            time: *time,
            topic: message.topic,
            body: message.body,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.metadata.is_empty()
    }
}

impl MessageBatchWriter {
    pub fn add(&mut self, message: &FetchedMessage<'_>) {
        self.metadata
            .push((message.offset, message.view_revision, message.time));
        self.messages.add(&StoredMessage {
            id: None,
            topic: message.topic,
            body: message.body,
        });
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
            skipped: Vec::new(),
            metadata: self.metadata,
            messages: self.messages.into_bytes(),
        }
    }
}

impl LogRequest {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(REQUEST_FORMAT, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        // Leave room for a `Propose` that wraps a request of the maximum size.
        frame::check_size(REQUEST_FORMAT, bytes, 2 * MAX_ENTRY_BYTES)?;
        frame::decode(REQUEST_FORMAT, bytes)
    }
}

impl LogResponse {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(RESPONSE_FORMAT, self)
    }

    /// Applies no size limit: responses come from a core, which bounds them itself.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(RESPONSE_FORMAT, bytes)
    }
}
