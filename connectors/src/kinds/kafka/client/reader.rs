//! Takes records from the consumer and converts them, on the consumer's thread.

use std::collections::HashMap;
use std::ffi::CStr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{ptr, slice};

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset};
use rdkafka_sys::{rd_kafka_header_get_all, rd_kafka_message_headers};
use tokio::sync::mpsc;

use super::damage::{DamagedPartitions, failed_partition};
use super::decompress::unreadable_batch;
use super::events::{Events, is_connection_error};
use super::retention::{Consumed, log_start};
use super::{LOOKUP_TIMEOUT, POLL_INTERVAL};
use crate::contract::{Incoming, Unavailable};
use crate::kinds::kafka::Headers;
use crate::kinds::kafka::decoder::{Decoder, FetchedRecord, property_text};
use crate::kinds::kafka::position::{PartitionPosition, checksum};

const MAX_BATCH_MESSAGES: usize = 1_024;
const MAX_BATCH_BYTES: usize = 1 << 20;
const RETENTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An assigned partition, and a new position in it.
pub(super) type Progress = (usize, PartitionPosition);
/// The positions of the partitions whose first record has not arrived.
pub(super) type Unverified = Arc<Mutex<HashMap<i32, PartitionPosition>>>;

#[derive(Default)]
pub(super) struct Batch {
    /// Applies at once.
    pub(super) verified: Vec<Progress>,
    pub(super) messages: Vec<Incoming>,
    /// `progress[i]` applies when `messages[i]` is acknowledged.
    pub(super) progress: Vec<Progress>,
    /// Set while a partition waits for a damaged batch.
    pub(super) outage: Option<Unavailable>,
    bytes: usize,
}

/// How a record compares with the position from which the connection has started.
enum Arrival {
    New,
    /// It precedes that position, and was fetched only to verify it.
    Repeated,
    /// The source had read another record there, so it continues at this position.
    Mismatch(PartitionPosition),
}

pub(super) struct Reader {
    decoder: Decoder,
    unverified: Unverified,
    /// The first offset that has not been read, of each partition that is not `unverified`.
    offsets: HashMap<i32, i64>,
    consumed: Consumed,
    retention_checked_at: Instant,
    damaged: DamagedPartitions,
    /// While this is full the reader waits, and the consumer stops fetching.
    batches: mpsc::Sender<Result<Batch, Unavailable>>,
}

impl Reader {
    pub(super) fn new(
        topic: String,
        decoder: Decoder,
        unverified: Unverified,
        batches: mpsc::Sender<Result<Batch, Unavailable>>,
    ) -> Self {
        Self {
            decoder,
            unverified,
            offsets: HashMap::new(),
            consumed: Consumed::default(),
            retention_checked_at: Instant::now(),
            damaged: DamagedPartitions::new(topic),
            batches,
        }
    }

    pub(super) fn poll(&mut self, consumer: &BaseConsumer<Events>) {
        let previous_outage = self.damaged.outage();
        let mut batch = Batch::default();
        let result = self.fill(consumer, &mut batch);
        batch.outage = self.damaged.outage();
        let has_progress = !batch.messages.is_empty() || !batch.verified.is_empty();
        // Sending fails only once the source has been dropped.
        if has_progress || batch.outage != previous_outage {
            let _ = self.batches.blocking_send(Ok(batch));
        }
        if let Err(error) = result {
            let _ = self.batches.blocking_send(Err(error.into()));
        }
    }

    fn fill(
        &mut self,
        consumer: &BaseConsumer<Events>,
        batch: &mut Batch,
    ) -> Result<(), KafkaError> {
        self.damaged.retry_due(consumer)?;
        let mut wait = POLL_INTERVAL;
        while batch.messages.len() < MAX_BATCH_MESSAGES
            && batch.bytes < MAX_BATCH_BYTES
            && let Some(polled) = consumer.poll(wait)
        {
            wait = Duration::ZERO;
            match polled {
                Ok(record) => self.add(consumer, &record, batch)?,
                Err(KafkaError::MessageConsumption(Code::BadMessage)) => {
                    self.on_damage(consumer)?;
                }
                // `decompress` has put off a batch until the next fetch.
                Err(KafkaError::MessageConsumption(Code::BadCompression)) => {}
                // `Events` reports an outage. The other brokers' partitions go on until then.
                Err(KafkaError::MessageConsumption(Code::AllBrokersDown)) => {}
                Err(KafkaError::MessageConsumption(code)) if is_connection_error(code) => {}
                Err(KafkaError::MessageConsumption(Code::GroupAuthorizationFailed)) => {
                    let reason = "this user may not commit offsets to the consumer group";
                    consumer.context().warn("COMMITFAIL", reason);
                }
                Err(error) => return Err(error),
            }
        }
        if self.retention_checked_at.elapsed() >= RETENTION_CHECK_INTERVAL {
            self.check_retention(consumer, batch)?;
        }
        Ok(())
    }

    /// Reports deleted offsets in partitions that deliver no later record to reveal the gap.
    fn check_retention(
        &mut self,
        consumer: &BaseConsumer<Events>,
        batch: &mut Batch,
    ) -> Result<(), KafkaError> {
        self.retention_checked_at = Instant::now();
        let positions = consumer.position()?;
        for position in positions.elements() {
            let partition = position.partition();
            let Some(start) = log_start(consumer, position.topic(), partition) else {
                continue;
            };
            self.add_loss(consumer, partition, start, batch);
            self.skip_deleted_markers(partition, start, batch);
            if let Offset::Offset(offset) = position.offset() {
                self.consumed.set(partition, offset);
            }
        }
        Ok(())
    }

    /// Moves the position past the deleted markers and aborted records that the consumer has passed,
    /// because the next connection could not tell them from lost records. Doing so before they are
    /// deleted would give up the checksum, which reveals a rewritten log.
    fn skip_deleted_markers(&mut self, partition: i32, start: i64, batch: &mut Batch) {
        let is_behind = self.unread(partition).is_some_and(|unread| unread < start);
        if !is_behind || self.lost(partition, start).is_some() {
            return;
        }
        // The new position applies at once, so it must not pass an unacknowledged message.
        let number = partition as usize;
        if batch.progress.iter().any(|(other, _)| *other == number) {
            return;
        }
        let position = self.continue_at(partition, start);
        batch.verified.push((number, position));
    }

    /// The first offset that has not been read.
    fn unread(&self, partition: i32) -> Option<i64> {
        if let Some(stored) = self.unverified.lock().get(&partition) {
            return Some(stored.offset);
        }
        self.offsets.get(&partition).copied()
    }

    /// The offsets before `start` that the consumer has not passed.
    fn lost(&self, partition: i32, start: i64) -> Option<Range<i64>> {
        let unread = self.unread(partition)?;
        self.consumed.lost(partition, unread, start)
    }

    /// Moves the position to `start`, before which Kafka has no record that could verify it.
    fn continue_at(&mut self, partition: i32, start: i64) -> PartitionPosition {
        self.unverified.lock().remove(&partition);
        self.offsets.insert(partition, start);
        PartitionPosition {
            offset: start,
            checksum: None,
        }
    }

    /// Reports the unread offsets before `start`, if any, and moves the position past them.
    fn add_loss(
        &mut self,
        consumer: &BaseConsumer<Events>,
        partition: i32,
        start: i64,
        batch: &mut Batch,
    ) {
        let Some(lost) = self.lost(partition, start) else {
            return;
        };
        let incoming = self.decoder.lost(partition, lost);
        if let Incoming::Lost { reason, .. } = &incoming {
            consumer.context().warn("RETENTION", reason);
        }
        let position = self.continue_at(partition, start);
        batch.messages.push(incoming);
        batch.progress.push((partition as usize, position));
    }

    /// Looks for the cause if `record` does not follow the previous one.
    fn check_sequence(
        &mut self,
        consumer: &BaseConsumer<Events>,
        record: &BorrowedMessage<'_>,
        batch: &mut Batch,
    ) {
        let partition = record.partition();
        let offset = record.offset();
        let Some(unread) = self.unread(partition) else {
            return;
        };
        if offset > unread {
            if let Some(start) = log_start(consumer, record.topic(), partition) {
                self.add_loss(consumer, partition, start.min(offset), batch);
            }
        } else if offset.saturating_add(1) < unread {
            let reason = format!(
                "partition {partition} ended before offset {unread}; continuing at {offset}"
            );
            consumer.context().warn("TRUNCATION", &reason);
        }
    }

    fn on_damage(&mut self, consumer: &BaseConsumer<Events>) -> Result<(), KafkaError> {
        let error = || KafkaError::MessageConsumption(Code::BadMessage);
        let partition = failed_partition().ok_or_else(error)?;
        let stored = self.unverified.lock().remove(&partition);
        if let Some(stored) = stored {
            // The batch may end before the position, and then only the verification needs it.
            self.offsets.insert(partition, stored.offset);
            return self.damaged.seek(consumer, partition, stored.offset);
        }
        let offset = *self.offsets.get(&partition).ok_or_else(error)?;
        self.damaged.hold(consumer, partition, offset)
    }

    fn add(
        &mut self,
        consumer: &BaseConsumer<Events>,
        record: &BorrowedMessage<'_>,
        batch: &mut Batch,
    ) -> Result<(), KafkaError> {
        self.check_sequence(consumer, record, batch);
        let partition = record.partition();
        let unreadable = unreadable_batch(record);
        let position = PartitionPosition {
            offset: record.offset().saturating_add(1),
            checksum: unreadable
                .is_none()
                .then(|| checksum(record.key(), record.payload())),
        };
        self.damaged.on_record(partition);
        let start = || log_start(consumer, record.topic(), partition);
        match self.advance(partition, position, start) {
            Arrival::New => {}
            Arrival::Repeated => {
                batch.verified.push((partition as usize, position));
                return Ok(());
            }
            Arrival::Mismatch(earliest) => {
                let topic = record.topic();
                tracing::warn!(
                    topic,
                    partition,
                    "Kafka has other records than a source has read; continuing with the earliest"
                );
                consumer.seek(topic, partition, Offset::Beginning, LOOKUP_TIMEOUT)?;
                batch.verified.push((partition as usize, earliest));
                return Ok(());
            }
        }
        let incoming = self.convert(record, unreadable);
        if let Incoming::Message(message) | Incoming::Invalid { message, .. } = &incoming {
            batch.bytes += message.topic.len() + message.payload.len() + message.properties.len();
        }
        batch.messages.push(incoming);
        batch.progress.push((partition as usize, position));
        Ok(())
    }

    /// Takes the `position` after a record. `start` yields the log start offset.
    fn advance(
        &mut self,
        partition: i32,
        position: PartitionPosition,
        start: impl FnOnce() -> Option<i64>,
    ) -> Arrival {
        self.offsets.insert(partition, position.offset);
        let stored = self.unverified.lock().remove(&partition);
        let Some(stored) = stored.filter(|stored| stored.offset == position.offset) else {
            return Arrival::New;
        };
        let checksums = stored.checksum.zip(position.checksum);
        if checksums.is_none_or(|(expected, actual)| expected == actual) {
            return Arrival::Repeated;
        }
        // From 0, the offsets before the log start would be reported as lost.
        Arrival::Mismatch(self.continue_at(partition, start().unwrap_or(0)))
    }

    fn convert(&self, record: &BorrowedMessage<'_>, unreadable: Option<&str>) -> Incoming {
        let mut fetched = FetchedRecord {
            partition: record.partition(),
            offset: record.offset(),
            key: None,
            value: None,
            headers: Headers::new(),
        };
        if let Some(reason) = unreadable {
            return self.decoder.unreadable(&fetched, reason);
        }
        fetched.key = record.key();
        fetched.value = record.payload();
        match headers(record) {
            Some(headers) => self.decoder.decode(&FetchedRecord { headers, ..fetched }),
            None => self
                .decoder
                .unreadable(&fetched, "its headers are malformed"),
        }
    }
}

/// A null value becomes an empty one. rdkafka's own accessor panics at a name that is not UTF-8.
fn headers(record: &BorrowedMessage<'_>) -> Option<Headers> {
    let mut headers = Headers::new();
    let mut list = ptr::null_mut();
    // SAFETY: The record is alive, and keeps ownership of the list.
    match Code::from(unsafe { rd_kafka_message_headers(record.ptr(), &mut list) }) {
        Code::NoError => {}
        Code::NoEnt => return Some(headers),
        _ => return None,
    }
    for index in 0.. {
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut size = 0;
        // SAFETY: The list is valid, and an index beyond its end is an error.
        let code =
            unsafe { rd_kafka_header_get_all(list, index, &mut name, &mut value, &mut size) };
        if Code::from(code) != Code::NoError {
            break;
        }
        // SAFETY: The name ends with NUL, and lives as long as the record.
        let name = unsafe { CStr::from_ptr(name) };
        let value = if value.is_null() {
            Vec::new()
        } else {
            // SAFETY: The value has `size` bytes, and lives as long as the record.
            unsafe { slice::from_raw_parts(value.cast::<u8>(), size) }.to_vec()
        };
        headers.insert(property_text(name.to_bytes()), value);
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{ConnectorSpec, Options};

    use super::*;
    use crate::settings::{Context, Settings};

    /// Partition 0 starts at `stored`.
    fn reader_at(stored: PartitionPosition) -> Reader {
        let spec = ConnectorSpec {
            url: String::from("kafka://localhost:9092/t"),
            ..ConnectorSpec::default()
        };
        let settings = Settings::new(&spec, &Options::default(), &[], Context::offline()).unwrap();
        let decoder = Decoder::new(&settings).unwrap();
        let unverified = Unverified::default();
        unverified.lock().insert(0, stored);
        let (sender, _) = mpsc::channel(1);
        Reader::new(String::from("t"), decoder, unverified, sender)
    }

    fn position(offset: i64, checksum: u32) -> PartitionPosition {
        PartitionPosition {
            offset,
            checksum: Some(checksum),
        }
    }

    #[test]
    fn rewind_after_a_checksum_mismatch_reports_no_loss() {
        let mut reader = reader_at(position(9, 1));
        let Arrival::Mismatch(earliest) = reader.advance(0, position(9, 2), || Some(5)) else {
            panic!("the mismatch was not noticed");
        };
        assert_eq!(reader.lost(0, 5), None);
        assert_eq!(reader.lost(0, 7), Some(5..7));
        // The next connection starts from this.
        assert_eq!((earliest.offset, earliest.checksum), (5, None));
    }

    #[test]
    fn position_passes_markers_only_once_they_are_consumed_and_deleted() {
        let mut reader = reader_at(position(5, 1));
        let mut batch = Batch::default();
        // Offset 5 is a marker.
        reader.consumed.set(0, 6);
        reader.skip_deleted_markers(0, 5, &mut batch);
        assert!(batch.verified.is_empty(), "the marker still exists");
        reader.skip_deleted_markers(0, 7, &mut batch);
        assert!(batch.verified.is_empty(), "offset 6 is lost");
        batch.progress.push((0, position(5, 1)));
        reader.skip_deleted_markers(0, 6, &mut batch);
        assert!(batch.verified.is_empty(), "a message is unacknowledged");

        batch.progress.clear();
        reader.skip_deleted_markers(0, 6, &mut batch);
        let [(0, stored)] = batch.verified[..] else {
            panic!("the position has not moved");
        };
        assert_eq!((stored.offset, stored.checksum), (6, None));
        assert_eq!(reader_at(stored).lost(0, 6), None);
    }
}
