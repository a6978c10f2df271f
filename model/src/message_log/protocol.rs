//! What nodes and cores tell each other about the message log.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Offset, Revision, Timestamp};
use crate::limits::MAX_ENTRY_BYTES;
use crate::message_log::{
    Assignment, GroupFetchRequest, MessageWriter, StoredMessage, read_messages,
};
use crate::protocol::feed::FeedRefusal;
use crate::protocol::frame::{self, Format, FrameError};
use crate::session::client_id::ClientId;

const REQUEST: Format = Format::new(*b"QLRQ", 1);
const ANSWER: Format = Format::new(*b"QLAN", 1);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogRequest {
    /// An encoded [`Request`](crate::state::command::Request) for the leader of the shard.
    Propose { shard: u8, request: Vec<u8> },
    /// What has come that clients of this node want?
    Read(LogRead),
    /// What is there for the members that a group has at this node?
    Take(GroupFetchRequest),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogRead {
    pub shard: u8,
    /// From this message on.
    pub from: Offset,
    /// What the cluster had decided by then counts.
    pub known: Revision,
    /// For a catch-up read: the sessions to read for, each with its offset, in ascending order of
    /// offset. If empty, this is a tail read: a long poll on behalf of all sessions of the node.
    pub sessions: Vec<(ClientId, Offset)>,
    /// Nothing is held back.
    pub is_urgent: bool,
}

impl LogRead {
    /// Where the shard ends, whatever is in it.
    pub const END: Offset = Offset::LAST;
    /// The maximum number of sessions in a catch-up read.
    pub const MAX_SESSIONS: usize = 2_048;
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogResponse {
    /// An encoded [`RequestOutcome`](crate::state::reply::RequestOutcome).
    Proposed {
        outcome: Vec<u8>,
    },
    Portion(MessageBatch),
    Refused(FeedRefusal),
    Dealt(Assignment),
}

/// Some messages of a shard, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessageBatch {
    /// Where to go on.
    pub next: Offset,
    /// Ascending indexes into [`LogRead::sessions`] of the sessions that this response does not
    /// cover. Their offsets must not advance.
    pub skipped: Vec<u32>,
    /// Of each message, its number, how far the view of its publisher's node was, and its time.
    marks: Vec<(Offset, Revision, Timestamp)>,
    /// As a [`MessageWriter`] has put them together.
    messages: Vec<u8>,
}

/// A message that was read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedMessage<'a> {
    pub number: Offset,
    /// Who subscribed later is not meant.
    pub view: Revision,
    /// When it came, by the cluster's time.
    pub time: Timestamp,
    pub topic: &'a str,
    pub rest: &'a [u8],
}

/// Puts a portion together.
#[derive(Clone, Debug, Default)]
pub struct MessageBatchWriter {
    marks: Vec<(Offset, Revision, Timestamp)>,
    messages: MessageWriter,
}

impl MessageBatch {
    pub fn nothing(next: Offset) -> Self {
        MessageBatchWriter::default().finish(next)
    }

    /// Ends early where it cannot be read.
    pub fn messages(&self) -> impl Iterator<Item = FetchedMessage<'_>> {
        let messages = read_messages(&self.messages).map_while(Result::ok);
        let marked = self.marks.iter().zip(messages);
        marked.map(|((number, view, time), message)| FetchedMessage {
            number: *number,
            view: *view,
            time: *time,
            topic: message.topic,
            rest: message.rest,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }
}

impl MessageBatchWriter {
    pub fn add(&mut self, found: &FetchedMessage<'_>) {
        self.marks.push((found.number, found.view, found.time));
        self.messages.add(&StoredMessage {
            id: None,
            topic: found.topic,
            rest: found.rest,
        });
    }

    /// In bytes.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub fn finish(self, next: Offset) -> MessageBatch {
        MessageBatch {
            next,
            skipped: Vec::new(),
            marks: self.marks,
            messages: self.messages.into_bytes(),
        }
    }
}

impl LogRequest {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(REQUEST, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::check_size(REQUEST, bytes, 2 * MAX_ENTRY_BYTES)?;
        frame::open(REQUEST, bytes)
    }
}

impl LogResponse {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(ANSWER, self)
    }

    /// Answers come from a core, and are as large as it found right.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(ANSWER, bytes)
    }
}
