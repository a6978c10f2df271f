//! An idempotent producer, which retries a record until Kafka stores or rejects it.
//!
//! Kafka rejects whole batches. If the producer went on after that, a publisher's later records
//! would overtake those that merely shared a batch with a bad one. It therefore *fails* at the
//! first rejection. Batches that are already on their way then have a gap in their sequence
//! numbers, so Kafka refuses them too, provided that the partition *knows* the producer from a
//! stored record.

use std::collections::{HashMap, HashSet};
use std::ffi::CStr;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::metadata::MetadataTopic;
use rdkafka::producer::{
    BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext, PurgeConfig,
};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, timeout};

use super::events::Events;
use super::progress::{Outstanding, Progress, StoredCount};
use super::size_limits::size_limits;
use super::thread::Polled;
use super::{LOOKUP_TIMEOUT, METADATA_INTERVAL, POLL_INTERVAL, client_config};
use crate::contract::Unavailable;
use crate::kinds::kafka::SinkConfig;
use crate::kinds::kafka::encoder::Record;

/// Below a broker's default `message.max.bytes`.
pub(super) const MAX_BATCH_BYTES: usize = 900 * 1024;
/// For topics that reject larger batches, in descending order. librdkafka has one size for all of a
/// producer's topics, so each size in use takes a producer.
const SMALLER_BATCH_BYTES: [usize; 5] = [240 * 1024, 60 * 1024, 15 * 1024, 3_840, 960];
const MAX_QUEUED_BYTES: usize = 64 << 20;
pub(super) const MAX_QUEUED_RECORDS: usize = 256 * 1024;
/// How long a topic counts as missing before it is looked up again.
const MISSING_TOPIC_MEMORY: Duration = Duration::from_secs(2);
const CREATION_ATTEMPTS: usize = 5;
const CREATION_PAUSE: Duration = Duration::from_millis(200);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

type Listing = HashMap<String, Topic>;

#[derive(Clone, Copy)]
pub(super) struct Topic {
    /// At least 1.
    pub(super) partitions: u32,
    /// `None` until the sink needs the topic, and `usize::MAX` if Kafka does not tell.
    pub(super) max_bytes: Option<usize>,
}

/// What has become of a record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Report {
    Stored,
    /// It is not at fault, or not known to be, and the next producer should send it.
    Displaced,
    /// Its batch was too large, and it may not have been alone. Its topic should try this size.
    NeedsBatchBytes(usize),
    Failed(Code),
}

/// A report that may not have arrived yet.
pub(super) struct PendingReport {
    receiver: oneshot::Receiver<Report>,
    pub(super) progress: Arc<Progress>,
}

pub(super) struct Producer {
    client: Polled<BaseProducer<Events>>,
    /// A record of at least this size is alone in its batch.
    pub(super) batch_bytes: usize,
    topics: tokio::sync::Mutex<Topics>,
    known_to: Mutex<HashMap<String, HashSet<i32>>>,
    /// By topic and partition.
    progress: Mutex<HashMap<String, HashMap<i32, Arc<Progress>>>>,
    stored: StoredCount,
}

#[derive(Default)]
struct Topics {
    listing: Arc<Listing>,
    listed_at: Option<Instant>,
    /// Outlasts a request that stops waiting, so that there is only one at a time.
    lookup: Option<oneshot::Receiver<Result<Listing, Unavailable>>>,
}

/// Accompanies a record through librdkafka.
pub(super) struct Receipt {
    report: oneshot::Sender<Report>,
    /// The batch size to try next. `None` for a record that is alone in its batch.
    smaller_batch_bytes: Option<usize>,
    outstanding: Outstanding,
}

impl Producer {
    pub(super) async fn start(
        config: &SinkConfig<'_>,
        batch_bytes: usize,
        stored: StoredCount,
    ) -> Result<Self, Unavailable> {
        let mut properties = client_config(&config.connection);
        properties
            .set("enable.idempotence", "true")
            .set("enable.gapless.guarantee", "true")
            .set("message.timeout.ms", "0")
            .set("compression.type", config.compression)
            .set("batch.size", batch_bytes.to_string())
            .set("message.max.bytes", MAX_QUEUED_BYTES.to_string())
            .set(
                "queue.buffering.max.kbytes",
                (MAX_QUEUED_BYTES / 1024).to_string(),
            )
            .set(
                "queue.buffering.max.messages",
                MAX_QUEUED_RECORDS.to_string(),
            )
            // How long the records for a deleted topic wait.
            .set("topic.metadata.propagation.max.ms", "2000");
        let events = Events::new(&config.connection)?;
        let create = move || properties.create_with_context(events);
        Ok(Self {
            client: Polled::start(create, poll).await?,
            batch_bytes,
            topics: tokio::sync::Mutex::default(),
            known_to: Mutex::default(),
            progress: Mutex::default(),
            stored,
        })
    }

    /// Batches shrink until they fit the topic, or the record at fault is alone.
    fn smaller_batch_bytes(&self, max_bytes: Option<usize>) -> usize {
        let too_large = self.batch_bytes.min(max_bytes.unwrap_or(usize::MAX));
        let mut sizes = SMALLER_BATCH_BYTES.into_iter();
        sizes.find(|size| *size < too_large).unwrap_or(1)
    }

    pub(super) fn events(&self) -> &Events {
        self.client.context()
    }

    pub(super) fn failure(&self) -> Option<(Code, String)> {
        self.client.client().fatal_error()
    }

    /// Whether the node's budget has kept it from starting. It then has no records.
    pub(super) async fn is_refused(&self) -> bool {
        self.events().was_refused() && self.topics.lock().await.listing.is_empty()
    }

    /// Lists all topics. Asking for one by name could create it, which only `fixed` may be.
    pub(super) async fn topics(
        &self,
        wanted: &[&str],
        fixed: Option<&str>,
    ) -> Result<Arc<Listing>, Unavailable> {
        let mut topics = self.topics.lock().await;
        let is_stale = topics.is_stale(wanted);
        if is_stale && topics.lookup.is_none() {
            let fixed = fixed.map(str::to_owned);
            let mut needed: HashSet<String> = wanted.iter().map(|name| name.to_string()).collect();
            let described = topics
                .listing
                .iter()
                .filter(|(_, topic)| topic.max_bytes.is_some());
            needed.extend(described.map(|(name, _)| name.clone()));
            let list = move |client: &_| describe_topics(client, fixed.as_deref(), &needed);
            topics.lookup = Some(self.client.call(list)?);
        }
        if is_stale && let Some(lookup) = &mut topics.lookup {
            let result = self.events().unless_still_down(lookup).await?;
            topics.lookup = None;
            topics.listing = Arc::new(result??);
            topics.listed_at = Some(Instant::now());
        }
        Ok(Arc::clone(&topics.listing))
    }

    pub(super) async fn forget_topics(&self) {
        self.known_to.lock().clear();
        self.topics.lock().await.listed_at = None;
    }

    pub(super) fn is_known_to(&self, topic: &str, partition: i32) -> bool {
        let known_to = self.known_to.lock();
        known_to
            .get(topic)
            .is_some_and(|partitions| partitions.contains(&partition))
    }

    pub(super) fn set_known_to(&self, topic: String, partition: i32) {
        self.known_to
            .lock()
            .entry(topic)
            .or_default()
            .insert(partition);
    }

    pub(super) fn progress(&self, topic: &str, partition: i32) -> Arc<Progress> {
        let mut topics = self.progress.lock();
        if let Some(progress) = topics.get(topic).and_then(|known| known.get(&partition)) {
            return Arc::clone(progress);
        }
        let progress = Arc::new(Progress::new(partition, Arc::clone(&self.stored)));
        let known = topics.entry(topic.to_owned()).or_default();
        known.insert(partition, Arc::clone(&progress));
        progress
    }

    /// `progress` is that of the record's partition.
    pub(super) fn enqueue(
        &self,
        topic: &str,
        progress: Arc<Progress>,
        record: &Record,
        max_bytes: Option<usize>,
    ) -> Result<PendingReport, Report> {
        let mut headers = OwnedHeaders::new_with_capacity(record.headers.len());
        for (key, value) in &record.headers {
            let value = Some(value);
            headers = headers.insert(Header { key, value });
        }
        let (report, receiver) = oneshot::channel();
        let may_share_batch = record.size() < self.batch_bytes;
        let receipt = Box::new(Receipt {
            report,
            smaller_batch_bytes: may_share_batch.then(|| self.smaller_batch_bytes(max_bytes)),
            outstanding: Outstanding::new(&progress),
        });
        let record = BaseRecord::with_opaque_to(topic, receipt)
            .partition(progress.partition)
            .key(&record.key)
            .payload(&record.value)
            .timestamp(record.timestamp_ms)
            .headers(headers);
        match self.client.send(record) {
            Ok(()) => Ok(PendingReport { receiver, progress }),
            Err((error, _)) => Err(Report::from_error(&error)),
        }
    }
}

impl PendingReport {
    /// Must not be called again once it has returned the report.
    pub(super) fn try_take(&mut self) -> Option<Report> {
        match self.receiver.try_recv() {
            Ok(report) => Some(report),
            Err(TryRecvError::Closed) => Some(Report::Displaced),
            Err(TryRecvError::Empty) => None,
        }
    }

    /// Like [`Self::try_take`], but waits unless the partition is stalled. Cancel safe.
    pub(super) async fn take_unless_stalled(&mut self) -> Option<Report> {
        loop {
            if let Some(report) = self.try_take() {
                return Some(report);
            }
            if self.progress.is_stalled() {
                return None;
            }
            if let Ok(result) = timeout(STALL_CHECK_INTERVAL, &mut self.receiver).await {
                return Some(result.unwrap_or(Report::Displaced));
            }
        }
    }
}

impl Topics {
    fn is_stale(&self, wanted: &[&str]) -> bool {
        let mut max_age = METADATA_INTERVAL;
        for name in wanted {
            match self.listing.get(*name) {
                Some(topic) if topic.max_bytes.is_none() => return true,
                Some(_) => {}
                None => max_age = MISSING_TOPIC_MEMORY,
            }
        }
        self.listed_at.is_none_or(|time| time.elapsed() >= max_age)
    }
}

impl Report {
    fn from_error(error: &KafkaError) -> Self {
        match error.rdkafka_error_code().unwrap_or(Code::Unknown) {
            Code::Fatal
            | Code::PurgeQueue
            | Code::PurgeInflight
            | Code::OutOfOrderSequenceNumber
            | Code::InvalidDifferentRecord => Self::Displaced,
            Code::MessageBatchTooLarge => Self::Failed(Code::MessageSizeTooLarge),
            code => Self::Failed(code),
        }
    }
}

impl ProducerContext for Events {
    type DeliveryOpaque = Box<Receipt>;

    fn delivery(&self, result: &DeliveryResult<'_>, receipt: Box<Receipt>) {
        let mut report = match result {
            Ok(_) => {
                self.on_response();
                receipt.outstanding.on_stored();
                Report::Stored
            }
            Err((error, _)) => Report::from_error(error),
        };
        if let Report::Failed(Code::MessageSizeTooLarge) = report
            && let Some(bytes) = receipt.smaller_batch_bytes
        {
            report = Report::NeedsBatchBytes(bytes);
        }
        let _ = receipt.report.send(report);
    }
}

fn poll(client: &BaseProducer<Events>) {
    client.poll(POLL_INTERVAL);
    if client.client().fatal_error().is_some() {
        // A record that has returned to the queue for a retry would otherwise never be reported.
        client.purge(PurgeConfig::default().queue().non_blocking());
    }
}

fn describe_topics(
    client: &BaseProducer<Events>,
    fixed: Option<&str>,
    needed: &HashSet<String>,
) -> Result<Listing, Unavailable> {
    let mut listing = list_topics(client, fixed)?;
    let existing = needed.iter().filter(|name| listing.contains_key(*name));
    let limits = size_limits(client.client(), existing);
    for name in needed {
        if let Some(topic) = listing.get_mut(name) {
            topic.max_bytes = Some(limits.get(name).copied().unwrap_or(usize::MAX));
        }
    }
    Ok(listing)
}

fn list_topics(client: &BaseProducer<Events>, fixed: Option<&str>) -> Result<Listing, Unavailable> {
    let mut listing = look_up(client, None)?;
    let Some(fixed) = fixed else {
        return Ok(listing);
    };
    for attempt in 0..CREATION_ATTEMPTS {
        if listing.contains_key(fixed) {
            break;
        }
        if attempt > 0 {
            std::thread::sleep(CREATION_PAUSE);
        }
        listing.extend(look_up(client, Some(fixed))?);
    }
    Ok(listing)
}

/// Leaves out a topic without partitions or a valid name.
fn look_up(client: &BaseProducer<Events>, topic: Option<&str>) -> Result<Listing, Unavailable> {
    let events = client.context();
    let metadata = client.client().fetch_metadata(topic, LOOKUP_TIMEOUT);
    let metadata = metadata.map_err(|error| events.explain(error))?;
    events.on_response();
    events.reserve_sockets(metadata.brokers().len())?;
    let mut listing = Listing::new();
    for topic in metadata.topics() {
        if !topic.partitions().is_empty()
            && let Some(name) = name_of(topic)
        {
            let listed = Topic {
                partitions: topic.partitions().len() as u32,
                max_bytes: None,
            };
            listing.insert(name.to_owned(), listed);
        }
    }
    Ok(listing)
}

/// rdkafka's own accessor panics at a name that is not UTF-8.
fn name_of(topic: &MetadataTopic) -> Option<&str> {
    let raw = ptr::from_ref(topic).cast::<rdkafka_sys::rd_kafka_metadata_topic>();
    // SAFETY: rdkafka makes the reference by the opposite cast.
    let name = unsafe { (*raw).topic };
    if name.is_null() {
        return None;
    }
    // SAFETY: The name ends with NUL, and lives as long as the topic.
    unsafe { CStr::from_ptr(name) }.to_str().ok()
}
