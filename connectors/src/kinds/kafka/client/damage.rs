//! Holds back the partitions whose next batch fails its CRC, so that the others go on.
//!
//! Such a batch is never skipped, because another replica or another fetch may have it intact.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::{Offset, TopicPartitionList};
use rdkafka_sys as sys;

use super::LOOKUP_TIMEOUT;
use super::events::Events;
use crate::contract::Unavailable;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A retry that yields neither a record nor an error for this long has succeeded, as when Kafka has
/// deleted the end of the log.
const QUIET_TIME: Duration = Duration::from_secs(10);

thread_local! {
    static FAILED_PARTITION: Cell<Option<i32>> = const { Cell::new(None) };
}

pub(super) struct DamagedPartitions {
    topic: String,
    by_number: BTreeMap<i32, Damage>,
}

struct Damage {
    /// Where the partition continues.
    offset: i64,
    state: State,
}

/// Each with its start.
#[derive(Clone, Copy)]
enum State {
    Paused(Instant),
    Retrying(Instant),
}

impl DamagedPartitions {
    pub(super) const fn new(topic: String) -> Self {
        Self {
            topic,
            by_number: BTreeMap::new(),
        }
    }

    /// Also discards what the consumer has fetched from that partition.
    pub(super) fn seek(
        &self,
        consumer: &BaseConsumer<Events>,
        partition: i32,
        offset: i64,
    ) -> KafkaResult<()> {
        let offset = Offset::Offset(offset);
        consumer.seek(&self.topic, partition, offset, LOOKUP_TIMEOUT)
    }

    /// Pauses the partition until its retry, which starts at `offset`.
    pub(super) fn hold(
        &mut self,
        consumer: &BaseConsumer<Events>,
        partition: i32,
        offset: i64,
    ) -> KafkaResult<()> {
        consumer.pause(&list_of(&self.topic, partition))?;
        // librdkafka may have gone on behind the batch.
        self.seek(consumer, partition, offset)?;
        let state = State::Paused(Instant::now());
        self.by_number.insert(partition, Damage { offset, state });
        Ok(())
    }

    pub(super) fn retry_due(&mut self, consumer: &BaseConsumer<Events>) -> KafkaResult<()> {
        self.by_number.retain(|_, damage| match damage.state {
            State::Paused(_) => true,
            State::Retrying(since) => since.elapsed() < QUIET_TIME,
        });
        for (partition, damage) in &mut self.by_number {
            if let State::Paused(since) = damage.state
                && since.elapsed() >= RETRY_INTERVAL
            {
                consumer.resume(&list_of(&self.topic, *partition))?;
                damage.state = State::Retrying(Instant::now());
            }
        }
        Ok(())
    }

    /// A paused partition yields no record, so its retry has succeeded.
    pub(super) fn on_record(&mut self, partition: i32) {
        self.by_number.remove(&partition);
    }

    pub(super) fn outage(&self) -> Option<Unavailable> {
        let (partition, Damage { offset, .. }) = self.by_number.first_key_value()?;
        Some(Unavailable::new(format!(
            "partition {partition} waits at offset {offset} for a batch that fails its CRC; repair \
             it in Kafka, or delete the records up to its end"
        )))
    }
}

fn list_of(topic: &str, partition: i32) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition(topic, partition);
    list
}

/// The partition, if any, of the latest error that this thread has polled.
pub(super) fn failed_partition() -> Option<i32> {
    FAILED_PARTITION.take()
}

/// rdkafka keeps only an error's code, so `node/build.rs` has the linker redirect its call here.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_rd_kafka_event_error(event: *mut sys::rd_kafka_event_t) -> c_int {
    unsafe extern "C" {
        fn __real_rd_kafka_event_error(event: *mut sys::rd_kafka_event_t) -> c_int;
    }
    // SAFETY: rdkafka passes a live event. Its partition is null, or a copy that the caller owns.
    unsafe {
        let copy = sys::rd_kafka_event_topic_partition(event);
        if copy.is_null() {
            FAILED_PARTITION.set(None);
        } else {
            FAILED_PARTITION.set(Some((*copy).partition));
            sys::rd_kafka_topic_partition_destroy(copy);
        }
        __real_rd_kafka_event_error(event)
    }
}
