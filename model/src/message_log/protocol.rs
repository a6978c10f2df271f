//! The RPC messages with which brokers write to and read from the message log.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::{self, Format, FrameError};
use crate::ids::{NodeId, Offset, Revision};
use crate::limits::MAX_ENTRY_BYTES;
use crate::message_log::objects::{ObjectRequest, ObjectResponse};
use crate::message_log::{
    Assignment, BacklogQuery, CatchUpBatch, CatchUpRead, GroupFetchRequest, ShardBacklogs,
    ShardSize, ShardSurvey, SurveyQuery,
};
use crate::protocol::feed::FeedRefusal;
use crate::stored_message::MessageBatch;

const REQUEST_FORMAT: Format = Format::new(*b"QLRQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QLAN", 1);

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogRequest {
    /// An encoded [`Request`](crate::state::command::Request) for the leader of the shard.
    Propose {
        shard: u8,
        request: Vec<u8>,
        urgency: Urgency,
    },
    /// Reads the messages for the requesting node. As a subscription, it is repeated by the core,
    /// each time from where the previous response has ended.
    Read(LogRead),
    /// Fetches messages for the node's members of a shared subscription.
    FetchGroup(GroupFetchRequest),
    CatchUp(CatchUpRead),
    Objects {
        shard: u8,
        request: ObjectRequest,
    },
    /// Only cores may send this request and the following ones.
    Size {
        shard: u8,
    },
    Survey(SurveyQuery),
    Backlogs(BacklogQuery),
}

/// A *tail read*: waits for new messages that match a node's persistent sessions, or are addressed
/// to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogRead {
    pub shard: u8,
    pub from: Offset,
    /// The cluster state revision that the core must have applied first, so that it knows the
    /// subscriptions to filter by.
    pub min_revision: Revision,
}

impl LogRead {
    /// A value for `from` that asks only for the shard's end offset, without any messages.
    pub const END: Offset = Offset::MAX;
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogResponse {
    /// The response to `Propose`: an encoded [`ShardOutcome`](crate::message_log::ShardOutcome).
    Proposed {
        outcome: Vec<u8>,
    },
    /// The response to `Read`.
    Messages(TailMessages),
    /// The reasons are shared with the feed.
    Refused(FeedRefusal),
    /// The response to `FetchGroup`: the messages that the node is to deliver.
    Assigned(Assignment),
    CaughtUp(CatchUpBatch),
    Size(ShardSize),
    Survey(ShardSurvey),
    Backlogs(ShardBacklogs),
    Objects(ObjectResponse),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TailMessages {
    pub batch: MessageBatch,
    /// The node has fallen so far behind that messages addressed to it may have been removed.
    pub may_lack_addressed: bool,
}

impl From<MessageBatch> for TailMessages {
    fn from(batch: MessageBatch) -> Self {
        Self {
            batch,
            may_lack_addressed: false,
        }
    }
}

/// A response, with a hint where to send the next request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogReply {
    /// The shard's leader, unless the responding core knows of none or may be out of touch.
    pub leader: Option<NodeId>,
    pub response: LogResponse,
}

/// Whether a write may wait for others, with which it then shares a Raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Urgency {
    /// A caller cannot continue without the outcome.
    Immediate,
    /// Sent at a tick of the group commit, at which other nodes send theirs too.
    Lingering,
}

impl LogRequest {
    pub const fn shard(&self) -> u8 {
        match self {
            Self::Propose { shard, .. }
            | Self::Read(LogRead { shard, .. })
            | Self::CatchUp(CatchUpRead { shard, .. })
            | Self::Objects { shard, .. }
            | Self::Size { shard }
            | Self::Survey(SurveyQuery { shard, .. })
            | Self::Backlogs(BacklogQuery { shard, .. }) => *shard,
            Self::FetchGroup(request) => request.fetch.shard,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        frame::encode(REQUEST_FORMAT, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        // Leave room for a `Propose` that wraps a request of the maximum size.
        frame::check_size(REQUEST_FORMAT, bytes, 2 * MAX_ENTRY_BYTES)?;
        frame::decode(REQUEST_FORMAT, bytes)
    }
}

impl LogReply {
    /// Whether `core`, which has sent this reply to a subscription, pushes another. Only the shard's
    /// leader does, because any other core learns late what is committed, or may be cut off.
    pub fn is_continued_by(&self, core: NodeId) -> bool {
        self.leader == Some(core) && !matches!(self.response, LogResponse::Refused(_))
    }

    pub fn encode(&self) -> Vec<u8> {
        let message_bytes = match &self.response {
            LogResponse::Messages(tail) => tail.batch.bytes(),
            LogResponse::Objects(ObjectResponse::Read(read)) => read.batch.bytes(),
            _ => 0,
        };
        // A quarter more leaves room for the stream offsets.
        let capacity = size_of::<Self>() + message_bytes + message_bytes / 4;
        frame::encode_with_capacity(RESPONSE_FORMAT, self, capacity)
    }

    /// Applies no size limit: responses come from a core, which bounds them itself.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(RESPONSE_FORMAT, bytes)
    }
}
