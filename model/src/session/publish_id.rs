//! The IDs by which the message log and the brokers recognise a repeated QoS 2 publish.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{Epoch, SessionId};

/// Identifies a QoS 2 message whose publisher has not yet sent PUBREL. Until then, another message
/// with the same ID is a duplicate.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize,
)]
pub struct UnreleasedId {
    /// The publisher's session.
    pub session: SessionId,
    pub packet_id: u16,
}

/// An [`UnreleasedId`] with the epoch of the node that submits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PublishId {
    pub unreleased: UnreleasedId,
    /// The epoch under which that node owns the publishing client. Commands with an older epoch are
    /// ignored: the client may since have resent and released the message through another node.
    pub epoch: Epoch,
}
