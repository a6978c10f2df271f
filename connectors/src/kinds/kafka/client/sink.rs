//! The sink. A request proceeds in *rounds*: it hands its unsettled messages to the producer, and
//! waits for all their reports. One round is enough unless the producer is new, or fails, or the
//! topics need batches of different sizes, and therefore different producers.
//!
//! Idempotence covers only the producer's own retries. A message is therefore never handed over
//! while it has a record without a report, even if the worker has given up on that request.
//!
//! A request does not wait for a stalled partition. It *defers* the publishers that need it, settles
//! the messages of the others, and then fails.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use murmur2::{KAFKA_SEED, murmur2};
use parking_lot::Mutex;
use quorate_model::ids::Offset;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::Instant;

use super::missing_topic;
use super::producer::{MAX_BATCH_BYTES, MAX_QUEUED_RECORDS, PendingReport, Producer, Report};
use super::progress::{STALL_TIME, StoredCount};
use crate::contract::{
    Attempt, Delivery, Fault, Limits, Order, Outcome, SendError, Sending, Sink, Unavailable,
    encode_all,
};
use crate::kinds::kafka::SinkConfig;
use crate::kinds::kafka::encoder::{Encoder, Record};

const LIMITS: Limits = Limits {
    messages: 2_048,
    messages_per_publisher: 2_048,
    requests: 64,
    order: Order::PerPublisher,
    // The records are still in the producer, so they must not become dead letters.
    timeout_fault: Fault::Unavailable,
};
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);
/// For each topic.
const MAX_REFUSALS: usize = 256;
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(100);

/// A message's offset, and the index of one of its outputs.
type Position = (Offset, Option<u32>);

struct KafkaSink<'a> {
    config: SinkConfig<'a>,
    /// By batch size.
    producers: tokio::sync::Mutex<BTreeMap<usize, Arc<Producer>>>,
    /// By topic, of those that have rejected a batch as too large. A size never grows.
    batch_bytes: Mutex<HashMap<String, usize>>,
    /// The reports that ended requests have left for their retries. A purged message has no retry,
    /// so the oldest entries go when there are more than a producer can hold.
    unclaimed: Mutex<BTreeMap<Position, PendingReport>>,
    /// By topic, of those that exist.
    refusals: Mutex<HashMap<String, Vec<Refusal>>>,
    stored: StoredCount,
}

/// A recent rejection that also applies to other records. Sending those would fail the producer
/// again, and so delay all publishers.
struct Refusal {
    code: Code,
    /// Those of the rejected record. The sizes are zero if the topic takes no record at all.
    publisher: u64,
    size: usize,
    compressed_size: usize,
    expires: Instant,
}

impl Refusal {
    fn applies(&self, publisher: u64, size: usize, compressed_size: impl Fn() -> usize) -> bool {
        // A publisher can make the estimate far smaller than what Kafka has received, so it counts
        // only against that publisher.
        let least_compressed_size = if publisher == self.publisher {
            self.compressed_size
        } else {
            self.size
        };
        Instant::now() < self.expires
            && size >= self.size
            && compressed_size() >= least_compressed_size
    }
}

struct Request<'a> {
    sink: &'a KafkaSink<'a>,
    encoder: &'a Encoder,
    entries: Vec<Entry<'a>>,
    /// The publishers with a message for a stalled partition. They leave when the round ends.
    deferred: HashSet<u64>,
    /// Why the first of them was deferred.
    stall: Option<SendError>,
}

struct Entry<'a> {
    delivery: &'a Delivery<'a>,
    topic: Cow<'a, str>,
    /// Set while a producer has the record.
    report: Option<PendingReport>,
    /// The partition, if it did not know the producer when the record was handed over.
    introduces_to: Option<i32>,
}

pub(in crate::kinds::kafka) fn new_sink(config: SinkConfig<'_>) -> Box<dyn Sink + '_> {
    Box::new(KafkaSink {
        config,
        producers: tokio::sync::Mutex::default(),
        batch_bytes: Mutex::default(),
        unclaimed: Mutex::default(),
        refusals: Mutex::default(),
        stored: StoredCount::default(),
    })
}

impl Sink for KafkaSink<'_> {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn may_deny_by_rejecting(&self) -> bool {
        true
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async move {
            let edition = self.config.settings.current_edition();
            let fixed = self.config.encoders[edition].fixed_topic();
            let batch_bytes = fixed.map_or(MAX_BATCH_BYTES, |topic| self.batch_bytes(topic));
            let producer = self.producer(batch_bytes).await?;
            let listed = producer.topics(fixed.as_slice(), fixed).await;
            self.drop_if_refused(&producer).await;
            let listing = listed?;
            match fixed.filter(|topic| !listing.contains_key(*topic)) {
                Some(topic) => Err(Unavailable::new(missing_topic(topic))),
                None => Ok(()),
            }
        })
    }

    fn send<'a>(&'a self, deliveries: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async move {
            let Some(first) = deliveries.first() else {
                return Ok(());
            };
            let mut request = Request::new(self, &self.config.encoders[first.edition], deliveries);
            while let Some(batch_bytes) = request.largest_batch_bytes() {
                let producer = self.producer(batch_bytes).await?;
                let result = request.run_round(&producer).await;
                self.drop_if_refused(&producer).await;
                result?;
            }
            request.stall.take().map_or(Ok(()), Err)
        })
    }
}

impl KafkaSink<'_> {
    /// Such a producer has taken the rest of the node's connections, and cannot use them.
    async fn drop_if_refused(&self, producer: &Arc<Producer>) {
        if producer.is_refused().await {
            let mut producers = self.producers.lock().await;
            producers.retain(|_, other| !Arc::ptr_eq(other, producer));
        }
    }

    async fn producer(&self, batch_bytes: usize) -> Result<Arc<Producer>, Unavailable> {
        let mut producers = self.producers.lock().await;
        let mut failures = Vec::new();
        producers.retain(|_, producer| {
            let Some(failure) = producer.failure() else {
                return true;
            };
            failures.push(failure);
            false
        });
        for (code, reason) in failures {
            // A rejection is reported by the request that has the record.
            if code != Code::GaplessGuarantee {
                return Err(Unavailable::new(reason));
            }
        }
        if let Some(producer) = producers.get(&batch_bytes) {
            return Ok(Arc::clone(producer));
        }
        let stored = Arc::clone(&self.stored);
        let producer = Arc::new(Producer::start(&self.config, batch_bytes, stored).await?);
        producers.insert(batch_bytes, Arc::clone(&producer));
        Ok(producer)
    }

    fn batch_bytes(&self, topic: &str) -> usize {
        let sizes = self.batch_bytes.lock();
        sizes.get(topic).copied().unwrap_or(MAX_BATCH_BYTES)
    }

    fn shrink_batches(&self, topic: &str, bytes: usize) {
        let mut sizes = self.batch_bytes.lock();
        let size = sizes.entry(topic.to_owned()).or_insert(bytes);
        *size = bytes.min(*size);
    }

    /// Settles those of `entries` that Kafka has stored, and leaves the missing reports to a retry.
    fn abandon<'e>(&self, entries: impl Iterator<Item = Entry<'e>>) {
        let mut unclaimed = self.unclaimed.lock();
        for entry in entries {
            let Some(mut report) = entry.report else {
                continue;
            };
            match report.try_take() {
                Some(Report::Stored) => entry.delivery.settle(Outcome::Delivered),
                Some(_) => {}
                None => drop(unclaimed.insert(position(entry.delivery), report)),
            }
        }
        while unclaimed.len() > MAX_QUEUED_RECORDS {
            unclaimed.pop_first();
        }
    }

    /// An estimate, with a fast codec that compresses about as well as the sink's.
    fn compressed_size(&self, record: &Record) -> usize {
        let bytes = record.parts().collect::<Vec<_>>().concat();
        let compressed = match self.config.compression {
            "lz4" | "snappy" => Some(lz4_flex::block::compress(&bytes)),
            "zstd" | "gzip" => zstd::bulk::compress(&bytes, zstd::DEFAULT_COMPRESSION_LEVEL).ok(),
            _ => None,
        };
        compressed.map_or(bytes.len(), |compressed| compressed.len().min(bytes.len()))
    }

    /// `oversized` is the record, if Kafka has rejected it for its size.
    fn remember_refusal(&self, entry: &Entry<'_>, code: Code, oversized: Option<&Record>) {
        let now = Instant::now();
        let new = Refusal {
            code,
            publisher: entry.delivery.message.publisher(),
            size: oversized.map_or(0, Record::size),
            compressed_size: oversized.map_or(0, |record| self.compressed_size(record)),
            expires: now + REFUSAL_MEMORY,
        };
        let mut refusals = self.refusals.lock();
        let known = refusals.entry(entry.topic.to_string()).or_default();
        known.retain(|refusal| now < refusal.expires);
        let covers = |old: &Refusal| old.applies(new.publisher, new.size, || new.compressed_size);
        if known.len() < MAX_REFUSALS && !known.iter().any(covers) {
            known.push(new);
        }
    }
}

impl<'a> Request<'a> {
    fn new(sink: &'a KafkaSink<'a>, encoder: &'a Encoder, deliveries: &[&'a Delivery<'a>]) -> Self {
        let mut entries = Vec::with_capacity(deliveries.len());
        // Records are encoded one at a time, as the producer's bounded queue takes them.
        let topics = encode_all(deliveries, |delivery| encoder.topic(delivery), |_| 0);
        for (delivery, topic) in topics {
            entries.push(Entry {
                delivery,
                topic,
                report: sink.unclaimed.lock().remove(&position(delivery)),
                introduces_to: None,
            });
        }
        Self {
            sink,
            encoder,
            entries,
            deferred: HashSet::new(),
            stall: None,
        }
    }

    /// `None` once no message is left. Topics with small batches are slow, so they go last.
    fn largest_batch_bytes(&self) -> Option<usize> {
        let topics = self.entries.iter().map(|entry| &*entry.topic);
        topics.map(|topic| self.sink.batch_bytes(topic)).max()
    }

    async fn run_round(&mut self, producer: &Producer) -> Result<(), SendError> {
        let mut enqueued = Ok(());
        if self.entries.iter().all(|entry| entry.report.is_none()) {
            enqueued = self.enqueue(producer).await;
        }
        let reports = self.await_reports(producer);
        producer.events().unless_still_down(reports).await??;
        self.entries.retain(|entry| !entry.delivery.is_settled());
        let deferred = self.entries.extract_if(.., |entry| {
            self.deferred.contains(&entry.delivery.message.publisher())
        });
        self.sink.abandon(deferred);
        enqueued
    }

    fn defer(&mut self, producer: &Producer, index: usize, partition: i32) {
        let entry = &self.entries[index];
        self.deferred.insert(entry.delivery.message.publisher());
        if self.stall.is_some() {
            return;
        }
        let reason = format!(
            "partition {partition} of Kafka topic `{}` has stored no record for over {STALL_TIME:?}; \
             check its leader and in-sync replicas",
            entry.topic
        );
        self.stall = Some(match producer.events().check_connection() {
            Ok(()) => SendError::new(Fault::Full, reason),
            Err(outage) => outage.into(),
        });
    }

    async fn enqueue(&mut self, producer: &Producer) -> Result<(), SendError> {
        let mut topics: Vec<&str> = self.entries.iter().map(|entry| &*entry.topic).collect();
        topics.dedup();
        let fixed = self.encoder.fixed_topic();
        let listing = producer.topics(&topics, fixed).await?;
        // Each of these partitions gets only one record in this round.
        let mut introductions = HashSet::new();
        for index in 0..self.entries.len() {
            let entry = &self.entries[index];
            let is_deferred = self.deferred.contains(&entry.delivery.message.publisher());
            if is_deferred || self.sink.batch_bytes(&entry.topic) != producer.batch_bytes {
                continue;
            }
            let Some((topic, listed)) = listing.get_key_value(&*entry.topic) else {
                self.on_unusable_topic(entry, missing_topic(&entry.topic))?;
                continue;
            };
            let record = match self.encode(entry, listed.max_bytes) {
                Ok(record) => record,
                Err(outcome) => {
                    entry.delivery.settle(outcome);
                    continue;
                }
            };
            let partition = partition_of(&record.key, listed.partitions);
            if introductions.contains(&(topic, partition)) {
                continue;
            }
            let progress = producer.progress(topic, partition);
            if progress.is_stalled() {
                // Further records would fill the queue that all partitions share.
                self.defer(producer, index, partition);
                continue;
            }
            let is_first = !producer.is_known_to(topic, partition);
            if is_first {
                introductions.insert((topic, partition));
            }
            match producer.enqueue(topic, progress, &record, listed.max_bytes) {
                Ok(report) => self.entries[index].report = Some(report),
                // No later message may overtake this one.
                Err(report) => return self.on_report(producer, index, report).await,
            }
            self.entries[index].introduces_to = is_first.then_some(partition);
        }
        Ok(())
    }

    /// Rejects a record that Kafka is known to reject.
    fn encode(&self, entry: &Entry<'_>, max_bytes: Option<usize>) -> Result<Record, Outcome> {
        let record = self.encoder.encode(entry.delivery, &entry.topic)?;
        match self.known_rejection(entry, &record, max_bytes) {
            Some(code) => Err(Outcome::Rejected(rejection(code))),
            None => Ok(record),
        }
    }

    fn known_rejection(
        &self,
        entry: &Entry<'_>,
        record: &Record,
        max_bytes: Option<usize>,
    ) -> Option<Code> {
        let size = record.size();
        let compressed_size = LazyCell::new(|| self.sink.compressed_size(record));
        if max_bytes.is_some_and(|max| size >= max && *compressed_size >= max) {
            return Some(Code::MessageSizeTooLarge);
        }
        let publisher = entry.delivery.message.publisher();
        let refusals = self.sink.refusals.lock();
        let mut known = refusals.get(&*entry.topic)?.iter();
        let refusal =
            known.find(|refusal| refusal.applies(publisher, size, || *compressed_size))?;
        Some(refusal.code)
    }

    async fn await_reports(&mut self, producer: &Producer) -> Result<(), SendError> {
        let mut result = Ok(());
        for index in 0..self.entries.len() {
            let Some(pending) = &mut self.entries[index].report else {
                continue;
            };
            let partition = pending.progress.partition;
            let Some(report) = pending.take_unless_stalled().await else {
                self.defer(producer, index, partition);
                continue;
            };
            self.entries[index].report = None;
            result = result.and(self.on_report(producer, index, report).await);
        }
        result
    }

    async fn on_report(
        &self,
        producer: &Producer,
        index: usize,
        report: Report,
    ) -> Result<(), SendError> {
        let entry = &self.entries[index];
        match report {
            Report::Stored => {
                entry.delivery.settle(Outcome::Delivered);
                if let Some(partition) = entry.introduces_to {
                    producer.set_known_to(entry.topic.to_string(), partition);
                }
                Ok(())
            }
            Report::Displaced => Ok(()),
            Report::NeedsBatchBytes(bytes) => {
                self.sink.shrink_batches(&entry.topic, bytes);
                Ok(())
            }
            Report::Failed(
                Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicOrPartition,
            ) => {
                producer.forget_topics().await;
                Err(Unavailable::new(missing_topic(&entry.topic)).into())
            }
            Report::Failed(code) => {
                let is_denial = matches!(
                    code,
                    Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed
                );
                let result = self.on_failure(entry, code);
                result.map_err(|error| SendError { is_denial, ..error })
            }
        }
    }

    fn on_failure(&self, entry: &Entry<'_>, code: Code) -> Result<(), SendError> {
        match code {
            Code::InvalidRecord | Code::InvalidTimestamp => {}
            Code::MessageSizeTooLarge => {
                if let Ok(record) = self.encoder.encode(entry.delivery, &entry.topic) {
                    self.sink.remember_refusal(entry, code, Some(&record));
                }
            }
            Code::TopicAuthorizationFailed | Code::InvalidTopic => {
                self.on_unusable_topic(entry, rejection(code))?;
                self.sink.remember_refusal(entry, code, None);
                return Ok(());
            }
            Code::QueueFull => {
                let mut error = SendError::new(Fault::Overloaded, "Kafka does not keep up");
                error.retry_after = FULL_QUEUE_PAUSE;
                return Err(error);
            }
            _ => return Err(SendError::new(Fault::Unavailable, rejection(code))),
        }
        entry.delivery.settle(Outcome::Rejected(rejection(code)));
        Ok(())
    }

    /// That is the target's fault only if all new messages go to this topic.
    fn on_unusable_topic(&self, entry: &Entry<'_>, reason: String) -> Result<(), SendError> {
        let config = &self.sink.config;
        let current = &config.encoders[config.settings.current_edition()];
        if current.fixed_topic() == Some(&*entry.topic) {
            return Err(SendError::new(Fault::Unavailable, reason));
        }
        entry.delivery.settle(Outcome::Rejected(reason));
        Ok(())
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.sink.abandon(self.entries.drain(..));
    }
}

const fn position(delivery: &Delivery<'_>) -> Position {
    (delivery.offset, delivery.element)
}

fn rejection(code: Code) -> String {
    format!("Kafka rejected the record: {code}")
}

/// As in the Java client.
fn partition_of(key: &[u8], partition_count: u32) -> i32 {
    let positive = murmur2(key, KAFKA_SEED) & 0x7fff_ffff;
    (positive % partition_count) as i32
}
