//! The commands that nodes propose to a shard of the message log, and their replies.

use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::Format;
use crate::ids::{NodeId, ObjectId, Offset, Revision, SessionId, Timestamp};
use crate::message_log::objects::ObjectCommand;
use crate::message_log::{Compaction, PublishId};
use crate::protocol::wire::RaftCommand;
use crate::state::reply::RequestOutcome;

/// One requested change to a shard.
///
/// The size of the largest variant and the order of the variants are part of the format: add new
/// ones at the end.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardCommand {
    /// Appends messages encoded by a [`MessageWriter`](crate::message_log::MessageWriter).
    Append {
        /// The revision that the origin had applied. Subscriptions made later do not receive the
        /// messages. In an object shard, it has selected the generations of their partitions.
        view_revision: Revision,
        messages: Vec<u8>,
    },
    /// Forgets the IDs by which the shard deduplicates these QoS 2 messages, since their publishers
    /// will not resend them.
    ReleaseIds { ids: Vec<PublishId> },
    /// Marks the messages below `before` as no longer needed, and drops the deduplication state of
    /// the given nodes and sessions.
    Trim {
        before: Offset,
        removed_nodes: Vec<NodeId>,
        ended_sessions: Vec<SessionId>,
    },
    /// Compacts a range of offsets, keeping only the messages that sessions still need.
    Compact(Box<Compaction>),
    /// Records that the lost backlogs of the consumers that ended up to this revision have been
    /// counted, so that a later leader does not count them again. It precedes the `Trim` that
    /// forgets such a session.
    MarkCounted { through: Revision },
    /// Changes which messages a stream or queue holds.
    Object(ObjectId, Box<ObjectCommand>),
    /// Asks whether the shard has stored the QoS 2 message with this ID. It also records the ID's
    /// epoch, so that no former owner's append can change the answer.
    LookUpId { id: PublishId },
    /// Says when the origin accepted the oldest packet behind the QoS 2 IDs in this request. See
    /// `MAX_PUBLISH_ID_AGE_MS`.
    ReceivedAt { time: Timestamp },
    /// Ends a session shard that a resize has replaced. It stores no further message.
    Seal,
}

const _: () = assert!(size_of::<ArchivedShardCommand>() <= 32);

/// The result of one [`ShardCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardReply {
    Done,
    /// `end` is an exclusive upper bound on the offsets of the appended messages.
    Appended {
        end: Offset,
    },
    /// The message at byte `position` is malformed, so all messages of the `Append` are discarded.
    MalformedMessage {
        position: u64,
    },
    /// `ObjectCommand::Resolve` has changed `count` messages, and visited those before `next`.
    Resolved {
        count: u32,
        next: Offset,
    },
    /// The reply to `LookUpId`.
    LookedUp {
        is_stored: bool,
    },
    /// The reply to `Seal`, and to an `Append` with a message that a sealed shard or partition lacks.
    Sealed {
        end: Offset,
    },
    /// The reply to `LookUpId` for a message of objects that was routed as of this revision, which is
    /// not 0.
    RoutedAt {
        revision: Revision,
    },
    /// The reply to `LookUpId` in a sealed shard that has no ID of that session, and so never will.
    NoIdsLeft,
}

/// The result of one request to a shard: a reply for each command, in order.
pub type ShardOutcome = RequestOutcome<Vec<ShardReply>>;

impl RaftCommand for ShardCommand {
    type Replies = Vec<ShardReply>;

    const BATCH: Format = Format::new(*b"QLBA", 1);
    const REQUEST: Format = Format::new(*b"QLWR", 1);
    const OUTCOME: Format = Format::new(*b"QLOU", 1);
}
