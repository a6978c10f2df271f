//! When retained messages were last stored or cleared. That orders an update which has lingered on
//! its node against the writes that committed meanwhile.

use crate::digest::RowHasher;
use crate::ids::Timestamp;
use crate::stable_hash::stable_hash;
use crate::table::Schema;
use crate::topic::name::TopicName;

/// Topics share rows, which bounds the table. A row decides only about a topic that another client
/// has written, in a commit that the updating node had not yet seen.
const BUCKETS: u64 = 4_096;

pub(crate) fn bucket(topic: &TopicName) -> u16 {
    (stable_hash(0, topic.as_str().as_bytes()) % BUCKETS) as u16
}

/// The time of the latest write in each bucket, from cluster version 4.
pub(crate) struct RetainedWrites;

impl Schema for RetainedWrites {
    const TAG: u8 = 184;
    type Key = u16;
    type Value = Timestamp;

    fn hash(bucket: &u16, time: &Timestamp, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(*bucket));
        hasher.write_u64(time.get());
    }

    fn row_bytes(_: &u16, _: &Timestamp) -> usize {
        16
    }
}
