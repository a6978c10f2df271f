//! Alarms that make brokers refuse the messages for which the message log has no room. Cores raise
//! and clear them, and every node has them in its view.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::NodeId;
use crate::table::Schema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum LogAlarm {
    /// The core's disk is nearly full. The alarm ends with the core's membership.
    FullDisk(NodeId),
    /// Sessions still need the messages that fill the shard's part of `sessions.max_log_bytes`.
    FullShard(u8),
}

/// The raised alarms. Each concerns a member or an existing shard, which bounds their number.
pub(crate) struct LogAlarms;

impl Schema for LogAlarms {
    const TAG: u8 = 52;
    type Key = LogAlarm;
    type Value = ();

    fn hash(alarm: &LogAlarm, (): &(), hasher: &mut RowHasher) {
        let (tag, subject) = match *alarm {
            LogAlarm::FullDisk(node) => (0, node.get()),
            LogAlarm::FullShard(shard) => (1, u64::from(shard)),
        };
        hasher.write_u64(tag);
        hasher.write_u64(subject);
    }

    fn row_bytes(_: &LogAlarm, (): &()) -> usize {
        16
    }
}
