//! The alarms of the message log. Cores raise and clear them, and every node has them in its view.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::digest::RowHasher;
use crate::ids::NodeId;
use crate::session::reader_id::ReaderId;
use crate::table::Schema;
use crate::topic::filter::TopicFilter;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum LogAlarm {
    /// The core's disk is nearly full. The alarm ends with the core's membership.
    FullDisk(NodeId),
    /// The log is filling up, and this consumer is among the first that would pay for it.
    LargeBacklog(Box<LargeBacklog>),
    /// The refused filters get no more wills and client events either.
    NoReserve,
    /// The first object shard refuses messages, to leave the rest of the disk to sessions.
    NoDiskForObjects,
    /// Brokers refuse the messages for this route of the log, because a consumer that may lose
    /// none holds too many. The alarm ends with the route, unless `NoDiskForObjectsIn` is raised.
    RefusedFilter(TopicFilter),
    /// `NoDiskForObjects`, for any other object shard.
    NoDiskForObjectsIn(u8),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct LargeBacklog {
    pub consumer: ReaderId,
    pub user: Option<UserName>,
    /// Whether the consumer's publishers are being refused.
    pub is_refusing: bool,
}

/// The raised alarms. Each concerns a member or a route, or is one of a few others.
pub(crate) struct LogAlarms;

impl LogAlarm {
    /// `position` is that among the object shards.
    pub const fn no_disk_for_objects(position: u8) -> Self {
        match position {
            0 => Self::NoDiskForObjects,
            _ => Self::NoDiskForObjectsIn(position),
        }
    }

    pub const fn is_about_objects(&self) -> bool {
        matches!(self, Self::NoDiskForObjects | Self::NoDiskForObjectsIn(_))
    }

    /// The length of the names in the alarm.
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::FullDisk(_)
            | Self::NoReserve
            | Self::NoDiskForObjects
            | Self::NoDiskForObjectsIn(_) => 0,
            Self::LargeBacklog(backlog) => {
                let user = backlog.user.as_ref().map_or("", UserName::as_str);
                backlog.consumer.name().len() + user.len()
            }
            Self::RefusedFilter(filter) => filter.as_str().len(),
        }
    }
}

impl Schema for LogAlarms {
    const TAG: u8 = 52;
    type Key = LogAlarm;
    type Value = ();

    fn hash(alarm: &LogAlarm, (): &(), hasher: &mut RowHasher) {
        match alarm {
            LogAlarm::FullDisk(node) => {
                hasher.write_u64(0);
                hasher.write_u64(node.get());
            }
            LogAlarm::LargeBacklog(backlog) => {
                hasher.write_u64(1);
                hasher.write_str(backlog.consumer.name());
                hasher.write_u64(u64::from(backlog.consumer.is_group()));
                hasher.write_str(backlog.user.as_ref().map_or("", UserName::as_str));
                hasher.write_u64(u64::from(backlog.is_refusing));
            }
            LogAlarm::RefusedFilter(filter) => {
                hasher.write_u64(2);
                hasher.write_str(filter.as_str());
            }
            LogAlarm::NoReserve => hasher.write_u64(3),
            LogAlarm::NoDiskForObjects => hasher.write_u64(4),
            LogAlarm::NoDiskForObjectsIn(position) => {
                hasher.write_u64(5);
                hasher.write_u64(u64::from(*position));
            }
        }
    }

    fn row_bytes(alarm: &LogAlarm, (): &()) -> usize {
        64 + alarm.text_bytes()
    }
}
