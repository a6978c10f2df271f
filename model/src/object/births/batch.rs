//! What a sink's worker reports about the Sparkplug messages that it has read.

use rkyv::{Archive, Deserialize, Serialize};

use super::rows::{BirthMark, BirthPayer, ROW_OVERHEAD_BYTES};
use crate::ids::{ObjectId, Offset, Timestamp};

/// Describes the messages of one partition from `from` up to `to`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BirthBatch {
    pub partition: ObjectId,
    /// The worker's fencing token.
    pub rewinds: u32,
    /// The partitions with lower numbers belong to earlier generations.
    pub first_of_generation: u8,
    /// The batch is ignored unless the partition's mark is here, so each message counts once.
    pub from: Offset,
    pub to: BirthMark,
    /// That of the last message.
    pub time: Timestamp,
    /// In the order of their offsets.
    pub events: Vec<NodeEvent>,
}

/// A birth, a death, or a run of other messages, of one edge node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeEvent {
    /// The topic of the node's `NBIRTH`.
    pub node: String,
    /// These four are those of the first message. `missed` is as in [`BirthMark`].
    pub offset: Offset,
    pub time: Timestamp,
    pub missed: u64,
    pub seq: Option<u8>,
    pub kind: NodeEventKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum NodeEventKind {
    NodeBirth {
        birth: Birth,
        session: u64,
    },
    DeviceBirth(Birth),
    /// `session` is a hash of the client ID and `bdSeq`, which tells a late will from a current one.
    Death {
        session: u64,
    },
    /// Messages between which none was missed. Either all are in the chain of the first, or no
    /// birth is in force for any of them.
    Data {
        /// The topics of the births that they need.
        births: Vec<String>,
        last_seq: Option<u8>,
        /// One of them has the successor of the previous one's `seq`.
        advances: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Birth {
    pub topic: String,
    /// The names, aliases and types, in a format of the worker. Empty if there are none.
    pub metrics: Vec<u8>,
    /// Stands for `metrics`: the hash of one of the topic's versions in this partition.
    pub repeats: Option<u64>,
    pub payer: BirthPayer,
}

impl Birth {
    pub const MAX_TOPIC_BYTES: usize = 1_024;
    pub const MAX_METRICS_BYTES: usize = 1 << 20;
}

impl NodeEvent {
    pub const fn birth_mut(&mut self) -> Option<&mut Birth> {
        match &mut self.kind {
            NodeEventKind::NodeBirth { birth, .. } | NodeEventKind::DeviceBirth(birth) => {
                Some(birth)
            }
            NodeEventKind::Death { .. } | NodeEventKind::Data { .. } => None,
        }
    }

    pub fn bytes(&self) -> usize {
        let of_kind = match &self.kind {
            NodeEventKind::NodeBirth { birth, .. } | NodeEventKind::DeviceBirth(birth) => {
                birth.topic.len() + birth.metrics.len()
            }
            NodeEventKind::Death { .. } => 0,
            NodeEventKind::Data { births, .. } => births.iter().map(|topic| 32 + topic.len()).sum(),
        };
        2 * ROW_OVERHEAD_BYTES + self.node.len() + of_kind
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        let fits = |topic: &String| topic.len() <= Birth::MAX_TOPIC_BYTES;
        let kind_fits = match &self.kind {
            NodeEventKind::NodeBirth { birth, .. } | NodeEventKind::DeviceBirth(birth) => {
                fits(&birth.topic) && birth.metrics.len() <= Birth::MAX_METRICS_BYTES
            }
            NodeEventKind::Death { .. } => true,
            NodeEventKind::Data { births, .. } => births.iter().all(fits),
        };
        fits(&self.node) && kind_fits
    }
}
