//! The [`Schema`] of the tables with which a shard deduplicates requests and QoS 2 messages.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Epoch, Incarnation, NodeId, Sequence, SessionId};
use crate::message_log::{ShardReply, UnreleasedId};
use crate::table::Schema;

/// The last applied request of each node.
pub(crate) struct ShardRequests;
/// The IDs of QoS 2 messages that await PUBREL.
pub(crate) struct Unreleased;
/// The highest epoch seen for each publishing session.
pub(crate) struct Publishers;

/// The last request of a node that the shard has applied, with its replies.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct LastRequest {
    pub incarnation: Incarnation,
    pub sequence: Sequence,
    pub replies: Vec<ShardReply>,
}

impl Schema for ShardRequests {
    const TAG: u8 = 64;
    type Key = NodeId;
    type Value = LastRequest;

    fn hash(node: &NodeId, last: &LastRequest, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_u64(last.incarnation.get());
        hasher.write_u64(last.sequence.get());
        hasher.write_u64(last.replies.len() as u64);
        for reply in &last.replies {
            match reply {
                ShardReply::Resolved { count, next } => {
                    hasher.write_u64(3);
                    hasher.write_u64(u64::from(*count));
                    hasher.write_u64(next.get());
                }
                ShardReply::LookedUp { is_stored } => {
                    hasher.write_u64(4);
                    hasher.write_u64(u64::from(*is_stored));
                }
                ShardReply::Sealed { end } => {
                    hasher.write_u64(5);
                    hasher.write_u64(end.get());
                }
                ShardReply::RoutedAt { revision } => {
                    hasher.write_u64(6);
                    hasher.write_u64(revision.get());
                }
                ShardReply::NoIdsLeft => hasher.write_u64(7),
                ShardReply::Done => hasher.write_u64(0),
                ShardReply::Appended { end } => {
                    hasher.write_u64(1);
                    hasher.write_u64(end.get());
                }
                ShardReply::MalformedMessage { position } => {
                    hasher.write_u64(2);
                    hasher.write_u64(*position);
                }
            }
        }
    }

    fn row_bytes(_: &NodeId, last: &LastRequest) -> usize {
        32 + 16 * last.replies.len()
    }
}

impl Schema for Unreleased {
    const TAG: u8 = 14;
    type Key = UnreleasedId;
    type Value = ();

    fn hash(id: &UnreleasedId, (): &(), hasher: &mut RowHasher) {
        hasher.write_u64(id.session.get());
        hasher.write_u64(u64::from(id.packet_id));
    }

    fn row_bytes(_: &UnreleasedId, (): &()) -> usize {
        16
    }
}

impl Schema for Publishers {
    const TAG: u8 = 15;
    type Key = SessionId;
    type Value = Epoch;

    fn hash(session: &SessionId, epoch: &Epoch, hasher: &mut RowHasher) {
        hasher.write_u64(session.get());
        hasher.write_u64(epoch.revision().get());
    }

    fn row_bytes(_: &SessionId, _: &Epoch) -> usize {
        16
    }
}
