//! Finds the offsets that Kafka deleted before the source read them.
//!
//! A gap between two records is no sign of that: compaction and transactions leave gaps too. Only
//! the log start offset is, which every fetch response has since Kafka 0.11.

use std::collections::HashMap;
use std::ffi::CString;
use std::ops::Range;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka_sys::rd_kafka_get_watermark_offsets;

use super::events::Events;

/// The consumer's position in each partition at its latest check. Unlike the source's position, it
/// is past the transaction markers and aborted records that follow the last record.
#[derive(Default)]
pub(super) struct Consumed(HashMap<i32, i64>);

impl Consumed {
    /// Call this only after [`Self::lost`]: an offset reset moves the consumer past the loss too.
    pub(super) fn set(&mut self, partition: i32, offset: i64) {
        self.0.insert(partition, offset);
    }

    /// `unread` is the source's position.
    pub(super) fn lost(&self, partition: i32, unread: i64, log_start: i64) -> Option<Range<i64>> {
        let consumed = self.0.get(&partition).copied().unwrap_or_default();
        let first = unread.max(consumed);
        (first < log_start).then_some(first..log_start)
    }
}

/// From the latest fetch response, so this makes no request. The consumer fetches only into an empty
/// queue, so no record before this offset is still waiting there.
pub(super) fn log_start(
    consumer: &BaseConsumer<Events>,
    topic: &str,
    partition: i32,
) -> Option<i64> {
    let topic = CString::new(topic).ok()?;
    let client = consumer.client().native_ptr();
    let mut low = -1;
    let mut high = -1;
    // SAFETY: `consumer` keeps the client alive, and the other pointers are to local variables.
    // A failed call leaves `low` negative.
    let _ = unsafe {
        rd_kafka_get_watermark_offsets(client, topic.as_ptr(), partition, &mut low, &mut high)
    };
    (low >= 0).then_some(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_offsets_that_were_not_consumed_are_lost() {
        let mut consumed = Consumed::default();
        assert_eq!(consumed.lost(0, 5, 0), None);
        assert_eq!(consumed.lost(0, 5, 5), None);
        assert_eq!(consumed.lost(0, 5, 6), Some(5..6));
        // Offset 5 was a transaction marker.
        consumed.set(0, 6);
        assert_eq!(consumed.lost(0, 5, 6), None);
        assert_eq!(consumed.lost(0, 5, 9), Some(6..9));
        assert_eq!(consumed.lost(0, 9, 9), None);
        assert_eq!(consumed.lost(1, 5, 6), Some(5..6));
    }
}
