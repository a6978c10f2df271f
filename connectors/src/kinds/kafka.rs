//! The Kafka sink and source. The client needs one connection for each partition, and always
//! produces with `acks=all`.
//!
//! The sink has one request in flight per partition, which keeps the order without idempotence. The
//! source needs no consumer group, because its position holds the offsets.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use data_encoding::BASE64;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use murmur2::{KAFKA_SEED, murmur2};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::stable_hash;
use quorate_model::text::{self, has_discouraged_characters};
use quorate_mqtt::codec::{UserProperties, parse_properties, write_properties};
use quorate_mqtt::packet::PublishProperties;
use quorate_rules::{Template, Value};
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::contract::{
    Attempt, Delivery, Incoming, IncomingMessage, Kind, MESSAGE_ID, Open, OpenedSink, OpenedSource,
    Outcome, Sink, Source, Unavailable, encode_all,
};
use crate::loop_guard::{BRIDGE_USERS, History, LOOP_GUARD, LoopGuard};
use crate::settings::{
    Context, Input, InvalidSetting, OptionSpec, PASSWORD, Settings, TIMEOUT, USERNAME,
};
use crate::sockets::SocketPermit;

const SASL: OptionSpec = OptionSpec::new(
    "sasl",
    "Mechanism for the user name: plain, scram-sha-256 or scram-sha-512",
)
.or("plain");
const SINK_TOPIC: OptionSpec = OptionSpec::new(
    "topic_template",
    "Template for the Kafka topic, instead of the URL's",
);
const KEY: OptionSpec =
    OptionSpec::new("key", "Template for the key, which selects the partition").or("${clientid}");
const BODY: OptionSpec = OptionSpec::new(
    "body",
    "Template for the value, such as ${payload}, instead of JSON",
);
const HEADER: OptionSpec =
    OptionSpec::new("header", "Further header, as NAME: TEMPLATE").input(Input::List);
const COMPRESSION: OptionSpec =
    OptionSpec::new("compression", "none, gzip, snappy, lz4 or zstd").or("lz4");
const SOURCE_TOPIC: OptionSpec = OptionSpec::new(
    "topic_template",
    "Template for the MQTT topic, of topic, key, value, headers, partition and offset",
)
.or("${topic}");
const START: OptionSpec =
    OptionSpec::new("start", "Where a new source starts: latest or earliest").or("latest");
const COMPACTED: OptionSpec = OptionSpec::new(
    "compacted",
    "The topic is compacted, so pass any offset for which Kafka returns no record",
)
.switch("false");

pub(super) const SINK: Kind = Kind {
    name: "Kafka",
    schemes: &["kafka", "kafkas"],
    example_url: "kafka://HOST:9092/TOPIC",
    own_options: &[
        SINK_TOPIC,
        KEY,
        BODY,
        HEADER,
        COMPRESSION,
        SASL,
        LOOP_GUARD,
        BRIDGE_USERS,
    ],
    open: Open::Sink(open_sink),
};

pub(super) const SOURCE: Kind = Kind {
    own_options: &[SOURCE_TOPIC, START, COMPACTED, SASL, LOOP_GUARD],
    open: Open::Source(open_source),
    ..SINK
};

const RECORD_FIELDS: [&str; 6] = ["topic", "key", "value", "headers", "partition", "offset"];
/// How often new partitions are looked for.
const METADATA_INTERVAL: Duration = Duration::from_secs(30);
/// How long a topic counts as missing before it is looked up again.
const MISSING_TOPIC_MEMORY: Duration = Duration::from_secs(2);
/// Below a broker's default `message.max.bytes`.
const MAX_REQUEST_BYTES: usize = 900 * 1024;
const MAX_SINK_CONNECTIONS: usize = 256;
const FETCH_BYTES: i32 = 256 * 1024;
/// A broker returns the first record batch whole, however small the limit is.
const SINGLE_BATCH_BYTES: i32 = 2;
/// Reaches from a batch whose last records have been compacted away into the next ones.
const GAP_FETCH_BYTES: i32 = 4 << 20;
const FETCH_WAIT: Duration = Duration::from_secs(5);
const EMPTY_FETCH_PAUSE: Duration = Duration::from_millis(250);
const MAX_SOURCE_BATCH: usize = 1_024;

/// A connection to the cluster, and what it has said about its topics.
struct Cluster<'a> {
    context: &'a Context,
    client: Client,
    partition_counts: BTreeMap<String, u32>,
    refreshed_at: Instant,
    _permit: SocketPermit,
}

struct Partition {
    client: PartitionClient,
    permit: SocketPermit,
    /// Set when a fetch meets the marker that ends a transaction.
    reads_single_batches: bool,
}

fn bootstrap_addresses(settings: &Settings) -> Vec<String> {
    let addresses = settings.url.addresses(9092);
    addresses
        .map(|(host, port)| format!("{host}:{port}"))
        .collect()
}

fn client_builder(settings: &Settings) -> Result<ClientBuilder, InvalidSetting> {
    // The client's own retries cover a change of leader. The worker retries for longer.
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_millis(400),
        base: 2.0,
        deadline: Some(Duration::from_secs(1)),
    };
    let mut builder = ClientBuilder::new(bootstrap_addresses(settings))
        .client_id("quorate")
        .backoff_config(backoff);
    if let Some(tls) = settings.tls("kafkas")? {
        builder = builder.tls_config(tls);
    }
    let mechanism: fn(Credentials) -> SaslConfig = settings.choice(
        SASL,
        &[
            ("plain", SaslConfig::Plain as fn(_) -> _),
            ("scram-sha-256", SaslConfig::ScramSha256),
            ("scram-sha-512", SaslConfig::ScramSha512),
        ],
    )?;
    if let Some(user) = settings.get(USERNAME) {
        let credentials = Credentials::new(user.to_owned(), settings.text(PASSWORD).to_owned());
        builder = builder.sasl_config(mechanism(credentials));
    }
    Ok(builder)
}

fn loop_guard(settings: &Settings) -> Result<Option<LoopGuard>, InvalidSetting> {
    let address = bootstrap_addresses(settings).join(",");
    let guard = LoopGuard::new(
        &settings.context,
        &address,
        None,
        settings.get(BRIDGE_USERS),
    );
    Ok(settings.is_on(LOOP_GUARD)?.then_some(guard))
}

fn is_valid_topic(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed) && name != "." && name != ".."
}

fn invalid_topic() -> InvalidSetting {
    InvalidSetting::new("the URL must end with a Kafka topic, of letters, digits, `.`, `_` and `-`")
}

fn missing_topic(topic: &str) -> String {
    format!("Kafka has no topic `{topic}`, or this user may not see it")
}

const fn protocol_error(error: &Error) -> Option<ProtocolError> {
    match error {
        Error::ServerError { protocol_error, .. } => Some(*protocol_error),
        _ => None,
    }
}

impl<'a> Cluster<'a> {
    async fn connect(builder: ClientBuilder, context: &'a Context) -> Result<Self, Unavailable> {
        let mut cluster = Self {
            context,
            _permit: context.sockets.acquire()?,
            client: builder.build().await?,
            partition_counts: BTreeMap::new(),
            refreshed_at: Instant::now(),
        };
        cluster.refresh().await?;
        Ok(cluster)
    }

    async fn refresh(&mut self) -> Result<(), Unavailable> {
        self.partition_counts.clear();
        for topic in self.client.list_topics().await? {
            self.partition_counts
                .insert(topic.name, topic.partitions.len() as u32);
        }
        self.refreshed_at = Instant::now();
        Ok(())
    }

    /// `None` if the topic does not exist.
    async fn partition_count(&mut self, topic: &str) -> Result<Option<u32>, Unavailable> {
        let is_known = self.partition_counts.contains_key(topic);
        let max_age = if is_known {
            METADATA_INTERVAL
        } else {
            MISSING_TOPIC_MEMORY
        };
        if self.refreshed_at.elapsed() >= max_age {
            self.refresh().await?;
        }
        match self.partition_counts.get(topic).copied() {
            Some(0) => Err(Unavailable::new(format!(
                "topic `{topic}` has no partitions yet"
            ))),
            count => Ok(count),
        }
    }

    async fn require_topic(&mut self, topic: &str) -> Result<u32, Unavailable> {
        let count = self.partition_count(topic).await?;
        count.ok_or_else(|| Unavailable::new(missing_topic(topic)))
    }

    /// Asking for a topic's leader creates the topic, if the brokers are configured to do that.
    async fn request_creation(&mut self, topic: &str) -> Result<(), Unavailable> {
        let _permit = self.context.sockets.acquire()?;
        let _ = self
            .client
            .partition_client(topic, 0, UnknownTopicHandling::Retry)
            .await;
        self.refresh().await
    }

    async fn open_partition(
        &self,
        topic: &str,
        number: i32,
        permit: SocketPermit,
    ) -> Result<Partition, Unavailable> {
        let client = self
            .client
            .partition_client(topic, number, UnknownTopicHandling::Error)
            .await?;
        Ok(Partition {
            client,
            permit,
            reads_single_batches: false,
        })
    }
}

type PartitionId = (String, i32);

struct KafkaSink<'a> {
    cluster: Cluster<'a>,
    format: RecordFormat,
    partitions: BTreeMap<PartitionId, Partition>,
}

struct RecordFormat {
    topic: Template,
    key: Template,
    value: Option<Template>,
    headers: Vec<(String, Template)>,
    guard: Option<LoopGuard>,
    compression: Compression,
}

fn open_sink(settings: &Settings) -> OpenedSink<'_> {
    let builder = client_builder(settings)?;
    let format = RecordFormat::new(settings)?;
    Ok(Box::pin(async move {
        let mut cluster = Cluster::connect(builder, &settings.context).await?;
        if let Some(topic) = format.topic.as_literal() {
            if cluster.partition_count(topic).await?.is_none() {
                cluster.request_creation(topic).await?;
            }
            cluster.require_topic(topic).await?;
        }
        let sink: Box<dyn Sink> = Box::new(KafkaSink {
            cluster,
            format,
            partitions: BTreeMap::new(),
        });
        Ok(sink)
    }))
}

impl RecordFormat {
    fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let in_url = settings.url.resource();
        let topic =
            settings.parse_template(SINK_TOPIC, settings.get(SINK_TOPIC).unwrap_or(&in_url))?;
        if topic
            .as_literal()
            .is_some_and(|topic| !is_valid_topic(topic))
        {
            return Err(invalid_topic());
        }
        let mut headers = Vec::new();
        for (name, value) in settings.headers(HEADER)? {
            headers.push((name.to_owned(), settings.parse_template(HEADER, value)?));
        }
        let compression = settings.choice(
            COMPRESSION,
            &[
                ("none", Compression::NoCompression),
                ("gzip", Compression::Gzip),
                ("snappy", Compression::Snappy),
                ("lz4", Compression::Lz4),
                ("zstd", Compression::Zstd),
            ],
        )?;
        Ok(Self {
            topic,
            compression,
            key: settings.parse_template(KEY, settings.text(KEY))?,
            value: settings.template(BODY)?,
            headers,
            guard: loop_guard(settings)?,
        })
    }

    fn topic_and_key(&self, delivery: &Delivery<'_>) -> Result<(String, Vec<u8>), Outcome> {
        let topic = delivery.render_text(&self.topic)?;
        if !is_valid_topic(&topic) {
            return Err(Outcome::Rejected(format!("invalid Kafka topic {topic:?}")));
        }
        // An echo is skipped even if it has no key. Only a message with properties can be one.
        if !delivery.message.record.properties.is_empty() {
            self.property_headers(delivery, &topic)?;
        }
        Ok((topic, delivery.render(&self.key)?))
    }

    /// Removes and encodes at most `max_records` from the front of `unsent`. Settles any that cannot
    /// be encoded.
    fn next_request<'a>(
        &self,
        unsent: &mut Unsent<'a>,
        topic: &str,
        max_records: usize,
    ) -> Request<'a> {
        let mut request = Request::default();
        let mut bytes = 0;
        while request.records.len() < max_records
            && let Some(delivery) = unsent.pop_front()
        {
            let record = match self.encode(delivery, topic) {
                Ok(record) => record,
                Err(outcome) => {
                    delivery.settle(outcome);
                    continue;
                }
            };
            bytes += record.approximate_size();
            if bytes > MAX_REQUEST_BYTES && !request.records.is_empty() {
                unsent.push_front(delivery);
                break;
            }
            request.deliveries.push(delivery);
            request.records.push(record);
        }
        request
    }

    /// The user properties, with the trail extended. Fails if the loop guard excludes the message.
    fn property_headers(
        &self,
        delivery: &Delivery<'_>,
        topic: &str,
    ) -> Result<BTreeMap<String, Vec<u8>>, Outcome> {
        let message = delivery.message;
        let mut headers = BTreeMap::new();
        let mut buffer = Vec::new();
        let properties =
            parse_properties(message.record.properties, &mut buffer).unwrap_or_default();
        for (name, value) in properties.user_properties.iter() {
            headers.insert(name.to_owned(), value.as_bytes().to_vec());
        }
        if let Some(guard) = &self.guard {
            let author = message.record.author;
            let marks = guard.outbound(history_of(&headers), author, message.topic, topic)?;
            for (name, value) in marks {
                headers.insert(name.to_owned(), value.into_bytes());
            }
        }
        Ok(headers)
    }

    fn encode(&self, delivery: &Delivery<'_>, topic: &str) -> Result<Record, Outcome> {
        let message = delivery.message;
        let mut headers = self.property_headers(delivery, topic)?;
        headers.insert(MESSAGE_ID.to_owned(), message.id.as_bytes().to_vec());
        headers.insert(
            String::from("mqtt-topic"),
            message.topic.as_bytes().to_vec(),
        );
        for (name, template) in &self.headers {
            headers.insert(name.clone(), delivery.render(template)?);
        }
        let value = match &self.value {
            Some(template) => delivery.render(template)?,
            None => delivery.json(),
        };
        Ok(Record {
            key: Some(delivery.render(&self.key)?),
            value: Some(value),
            headers,
            timestamp: DateTime::from_timestamp_millis(message.received_ms as i64)
                .unwrap_or_default(),
        })
    }
}

fn history_of(headers: &BTreeMap<String, Vec<u8>>) -> History<'_> {
    History::new(|name| str::from_utf8(headers.get(name)?).ok())
}

/// As in the Java client.
fn partition_of(key: &[u8], partition_count: u32) -> i32 {
    let positive = murmur2(key, KAFKA_SEED) & 0x7fff_ffff;
    (positive % partition_count) as i32
}

type Unsent<'a> = VecDeque<&'a Delivery<'a>>;
type ByPartition<'a> = BTreeMap<PartitionId, Unsent<'a>>;

/// One produce request for one partition. `records[i]` is the encoding of `deliveries[i]`.
#[derive(Default)]
struct Request<'a> {
    deliveries: Vec<&'a Delivery<'a>>,
    records: Vec<Record>,
}

impl Sink for KafkaSink<'_> {
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        Box::pin(async move {
            let mut remaining = self.divide(batch).await?;
            while !remaining.is_empty() {
                self.open_partitions(&remaining).await?;
                let mut sends = Vec::new();
                for (id, partition) in &self.partitions {
                    if let Some(unsent) = remaining.remove(id) {
                        sends.push(partition.produce(unsent, &self.format));
                    }
                }
                for result in join_all(sends).await {
                    result?;
                }
            }
            Ok(())
        })
    }
}

impl KafkaSink<'_> {
    /// A missing topic is a message's fault only if the message has chosen it.
    async fn divide<'a>(
        &mut self,
        batch: &[&'a Delivery<'a>],
    ) -> Result<ByPartition<'a>, Unavailable> {
        let mut by_partition = ByPartition::new();
        let addressed = encode_all(batch, |delivery| self.format.topic_and_key(delivery));
        for (delivery, (topic, key)) in addressed {
            match self.cluster.partition_count(&topic).await? {
                Some(count) => {
                    let number = partition_of(&key, count);
                    by_partition
                        .entry((topic, number))
                        .or_default()
                        .push_back(delivery);
                }
                None if self.format.topic.as_literal().is_some() => {
                    return Err(Unavailable::new(missing_topic(&topic)));
                }
                None => delivery.settle(Outcome::Rejected(missing_topic(&topic))),
            }
        }
        Ok(by_partition)
    }

    /// Connects to at least one of the `wanted` partitions, and to as many as there are sockets for.
    async fn open_partitions(&mut self, wanted: &ByPartition<'_>) -> Result<(), Unavailable> {
        let mut opening = Vec::new();
        for (topic, number) in wanted.keys() {
            if self.partitions.contains_key(&(topic.clone(), *number)) {
                continue;
            }
            let Some(permit) = self.free_socket(wanted, opening.len())? else {
                break;
            };
            opening.push((topic, *number, permit));
        }
        let mut attempts = Vec::new();
        for (topic, number, permit) in opening {
            attempts.push(self.cluster.open_partition(topic, number, permit));
        }
        for result in join_all(attempts).await {
            let partition = result?;
            let id = (
                partition.client.topic().to_owned(),
                partition.client.partition(),
            );
            self.partitions.insert(id, partition);
        }
        Ok(())
    }

    /// Closes a connection that is not `wanted` if there is no other way. `opening` connections have
    /// their permits already.
    fn free_socket(
        &mut self,
        wanted: &ByPartition<'_>,
        opening: usize,
    ) -> Result<Option<SocketPermit>, Unavailable> {
        let sockets = &self.cluster.context.sockets;
        let count = self.partitions.len() + opening;
        if count == 0 {
            return Ok(Some(sockets.acquire()?));
        }
        if count < MAX_SINK_CONNECTIONS
            && let Some(permit) = sockets.acquire_spare()
        {
            return Ok(Some(permit));
        }
        let unwanted = self
            .partitions
            .keys()
            .find(|id| !wanted.contains_key(id))
            .cloned();
        let closed = unwanted.and_then(|id| self.partitions.remove(&id));
        Ok(closed.map(|partition| partition.permit))
    }
}

impl Partition {
    /// The client consumes the records, so those of a rejected request are encoded again. That is
    /// cheaper than keeping copies. Requests shrink until the record at fault is alone.
    async fn produce(
        &self,
        mut unsent: Unsent<'_>,
        format: &RecordFormat,
    ) -> Result<(), Unavailable> {
        let has_fixed_topic = format.topic.as_literal().is_some();
        let mut max_records = usize::MAX;
        while !unsent.is_empty() {
            let Request {
                deliveries,
                records,
            } = format.next_request(&mut unsent, self.client.topic(), max_records);
            let outcome = match self.client.produce(records, format.compression).await {
                Ok(_) => Outcome::Delivered,
                Err(error) => Outcome::Rejected(rejection(&error, has_fixed_topic).ok_or(error)?),
            };
            if outcome == Outcome::Delivered {
                max_records = max_records.saturating_mul(2);
            } else if deliveries.len() > 1 {
                max_records = deliveries.len() / 2;
                for delivery in deliveries.into_iter().rev() {
                    unsent.push_front(delivery);
                }
                continue;
            }
            for delivery in deliveries {
                delivery.settle(outcome.clone());
            }
        }
        Ok(())
    }

    /// The checksum of the record at `offset - 1`, if Kafka has one there.
    async fn checksum_before(&self, offset: i64) -> Result<Option<u32>, Error> {
        if offset <= 0 {
            return Ok(None);
        }
        let wanted = offset - 1;
        let records = match self
            .client
            .fetch_records(wanted, 1..SINGLE_BATCH_BYTES, 0)
            .await
        {
            Ok((records, _)) => records,
            Err(error) if is_out_of_range(&error) || is_transaction_marker(&error) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let found = records.iter().find(|record| record.offset == wanted);
        Ok(found.map(|found| checksum(&found.record)))
    }

    /// Returns where to read from: at `stored`, unless that belongs to another cluster or to a former
    /// topic of this name. Without a stored position, reading begins at `start`.
    async fn resume(
        &self,
        stored: Option<PartitionPosition>,
        start: OffsetAt,
    ) -> Result<PartitionPosition, Error> {
        let Some(stored) = stored else {
            return self.position_at(start).await;
        };
        if let Some(expected) = stored.checksum
            && let Some(actual) = self.checksum_before(stored.offset).await?
            && actual != expected
        {
            tracing::warn!(
                topic = self.client.topic(),
                partition = self.client.partition(),
                "Kafka has other records than a source has read; continuing with the earliest"
            );
            return self.position_at(OffsetAt::Earliest).await;
        }
        Ok(stored)
    }

    async fn position_at(&self, start: OffsetAt) -> Result<PartitionPosition, Error> {
        let offset = self.client.get_offset(start).await?;
        // An unreadable record before the start must not stop the source.
        let checksum = self.checksum_before(offset).await.unwrap_or_default();
        Ok(PartitionPosition { offset, checksum })
    }

    /// Waits for the records from `offset` on, and returns the partition with them.
    ///
    /// The client fails on any response with a transaction marker. Such a partition is therefore read
    /// one batch at a time, so that a failure means a marker alone, which takes one offset.
    ///
    /// The client also hides where a batch ends. A gap that compaction has left there looks like an empty
    /// response, as from slow tiered storage, so only `is_compacted` makes it safe to step over.
    async fn fetch(
        mut self,
        mut offset: i64,
        is_compacted: bool,
        limit: Duration,
    ) -> Result<Fetched, Unavailable> {
        let mut max_bytes = if self.reads_single_batches {
            SINGLE_BATCH_BYTES
        } else {
            FETCH_BYTES
        };
        // No open transaction holds back an offset below this one.
        let mut stable_end = offset;
        loop {
            let started = Instant::now();
            let request =
                self.client
                    .fetch_records(offset, 1..max_bytes, FETCH_WAIT.as_millis() as i32);
            match timeout(FETCH_WAIT + limit, request).await? {
                Ok((records, _)) if !records.is_empty() => {
                    return Ok(Fetched {
                        partition: self,
                        records: records.into(),
                    });
                }
                // A broker that has nothing to send waits for the whole time.
                Ok(_) if offset < stable_end && started.elapsed() < FETCH_WAIT => {
                    if !is_compacted {
                        let reason =
                            "Kafka returns no record; if the topic is compacted, set `compacted`";
                        return Err(self.unreadable(offset, reason));
                    }
                    offset += 1;
                }
                Ok((_, end)) if offset < end => {
                    stable_end = timeout(limit, self.client.get_offset(OffsetAt::Latest)).await??;
                    if offset < stable_end {
                        max_bytes = GAP_FETCH_BYTES;
                    } else {
                        sleep(EMPTY_FETCH_PAUSE).await;
                    }
                }
                Ok(_) => {}
                Err(error) if is_transaction_marker(&error) => {
                    if max_bytes == SINGLE_BATCH_BYTES {
                        offset += 1;
                    }
                    max_bytes = SINGLE_BATCH_BYTES;
                    self.reads_single_batches = true;
                }
                Err(error) if is_out_of_range(&error) => {
                    let earliest =
                        timeout(limit, self.client.get_offset(OffsetAt::Earliest)).await??;
                    tracing::warn!(
                        topic = self.client.topic(),
                        partition = self.client.partition(),
                        offset,
                        earliest,
                        "Kafka no longer has a source's offset; continuing with the earliest"
                    );
                    offset = earliest;
                    stable_end = earliest;
                    sleep(EMPTY_FETCH_PAUSE).await;
                }
                Err(error) => return Err(self.unreadable(offset, &Unavailable::from(error).reason)),
            }
        }
    }

    fn unreadable(&self, offset: i64, reason: &str) -> Unavailable {
        let number = self.client.partition();
        Unavailable::new(format!(
            "cannot read partition {number} from offset {offset}: {reason}"
        ))
    }
}

/// Leaves out the timestamp, which compaction can rewrite.
fn checksum(record: &Record) -> u32 {
    let of_key = stable_hash(0, record.key.as_deref().unwrap_or_default());
    stable_hash(of_key, record.value.as_deref().unwrap_or_default()) as u32
}

fn is_out_of_range(error: &Error) -> bool {
    protocol_error(error) == Some(ProtocolError::OffsetOutOfRange)
}

fn is_transaction_marker(error: &Error) -> bool {
    matches!(error, Error::Request(_)) && error.to_string().contains("Unknown control batch record")
}

/// The reason for a dead letter, if the error blames a record.
fn rejection(error: &Error, has_fixed_topic: bool) -> Option<String> {
    use ProtocolError::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    let code = protocol_error(error)?;
    let blames_record = matches!(
        code,
        MessageTooLarge | RecordListTooLarge | InvalidRecord | InvalidTimestamp
    );
    let blames_chosen_topic = !has_fixed_topic && code == ProtocolError::TopicAuthorizationFailed;
    (blames_record || blames_chosen_topic).then(|| format!("Kafka rejected the record: {code}"))
}

struct KafkaSource<'a> {
    cluster: Cluster<'a>,
    mqtt_topic: Template,
    guard: Option<LoopGuard>,
    timeout: Duration,
    is_compacted: bool,
    position: Position,
    /// Each partition is either here or in `current`.
    fetches: FuturesUnordered<Attempt<'static, Fetched>>,
    current: Option<Fetched>,
    open_partitions: usize,
}

struct Fetched {
    partition: Partition,
    /// The records that have not been acknowledged. Never empty.
    records: VecDeque<RecordAndOffset>,
}

#[derive(Default, Serialize, Deserialize)]
struct Position {
    topic: String,
    partitions: Vec<PartitionPosition>,
}

/// The short names leave room for about 2,000 partitions in a stored position.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct PartitionPosition {
    /// The first offset that is not acknowledged.
    #[serde(rename = "o")]
    offset: i64,
    /// That of the record before `offset`, if known.
    #[serde(rename = "c")]
    checksum: Option<u32>,
}

impl Position {
    /// Starting anew from an unreadable position could skip records.
    fn parse(stored: &str) -> Result<Self, InvalidSetting> {
        if stored.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(stored).map_err(|_| {
            InvalidSetting::new("the stored position is from another kind of source or an earlier build; delete the source and create it again")
        })
    }
}

fn open_source(settings: &Settings, position: String) -> OpenedSource<'_> {
    if !settings.topics.is_empty() {
        return Err(InvalidSetting::new(
            "a Kafka source takes no topic filters; `topic_template` sets the MQTT topic",
        ));
    }
    let topic = settings.url.resource();
    if !is_valid_topic(&topic) {
        return Err(invalid_topic());
    }
    let builder = client_builder(settings)?;
    let guard = loop_guard(settings)?;
    let timeout = settings.duration(TIMEOUT)?;
    let is_compacted = settings.is_on(COMPACTED)?;
    let mqtt_topic = Template::parse(settings.text(SOURCE_TOPIC), &RECORD_FIELDS);
    let mqtt_topic = mqtt_topic.map_err(|error| SOURCE_TOPIC.invalid(error))?;
    let mut start = settings.choice(
        START,
        &[
            ("latest", OffsetAt::Latest),
            ("earliest", OffsetAt::Earliest),
        ],
    )?;
    let mut position = Position::parse(&position)?;
    if position.topic == topic {
        // All records of a partition that has been added since are new.
        start = OffsetAt::Earliest;
    } else {
        position = Position {
            topic,
            partitions: Vec::new(),
        };
    }
    Ok(Box::pin(async move {
        let mut source = KafkaSource {
            cluster: Cluster::connect(builder, &settings.context).await?,
            mqtt_topic,
            guard,
            timeout,
            is_compacted,
            position,
            fetches: FuturesUnordered::new(),
            current: None,
            open_partitions: 0,
        };
        source.open_new_partitions(start).await?;
        let source: Box<dyn Source> = Box::new(source);
        Ok(source)
    }))
}

impl KafkaSource<'_> {
    /// A partition without a stored offset begins at `start`.
    async fn open_new_partitions(&mut self, start: OffsetAt) -> Result<(), Unavailable> {
        let count = self.cluster.require_topic(&self.position.topic).await? as usize;
        let mut attempts = Vec::new();
        for number in self.open_partitions..count {
            let permit = self.cluster.context.sockets.acquire()?;
            let opening = self
                .cluster
                .open_partition(&self.position.topic, number as i32, permit);
            let stored = self.position.partitions.get(number).copied();
            attempts.push(async move {
                let partition = opening.await?;
                let position = partition.resume(stored, start).await?;
                Ok::<_, Unavailable>((partition, position))
            });
        }
        for result in join_all(attempts).await {
            let (partition, position) = result?;
            match self.position.partitions.get_mut(self.open_partitions) {
                Some(stored) => *stored = position,
                None => self.position.partitions.push(position),
            }
            self.open_partitions += 1;
            self.start_fetch(partition);
        }
        Ok(())
    }

    fn start_fetch(&self, partition: Partition) {
        let offset = self.position.partitions[partition.client.partition() as usize].offset;
        self.fetches.push(Box::pin(partition.fetch(
            offset,
            self.is_compacted,
            self.timeout,
        )));
    }

    fn convert(
        &self,
        partition: i32,
        RecordAndOffset { record, offset }: &RecordAndOffset,
    ) -> Incoming {
        let id = format!("{}-{partition}-{offset}", self.position.topic);
        let topic = match self.render_topic(record, partition, *offset) {
            Ok(topic) => topic,
            Err(reason) => return Incoming::Invalid(format!("record {id}: {reason}")),
        };
        let mut pairs = BTreeMap::from([(MESSAGE_ID.to_owned(), id.clone())]);
        for (name, value) in &record.headers {
            pairs.insert(property_text(name.as_bytes()), property_text(value));
        }
        if let Some(key) = &record.key {
            pairs.insert(String::from("kafka-key"), property_text(key));
        }
        if let Some(guard) = &self.guard {
            let history = history_of(&record.headers);
            let Some(marks) = guard.inbound(history, &self.position.topic, &topic) else {
                return Incoming::Skipped;
            };
            for (name, value) in marks {
                pairs.insert(name.to_owned(), value);
            }
        }
        if let Err(error) = pairs
            .keys()
            .chain(pairs.values())
            .try_for_each(|part| text::check(part))
        {
            return Incoming::Invalid(format!("record {id}: in its key or a header, {error}"));
        }
        let mut buffer = Vec::new();
        let pairs = pairs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let properties = PublishProperties {
            user_properties: UserProperties::build(pairs, &mut buffer),
            ..PublishProperties::default()
        };
        let mut encoded = Vec::new();
        write_properties(&properties, &mut encoded);
        Incoming::Message(IncomingMessage {
            topic,
            payload: record.value.clone().unwrap_or_default(),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: encoded,
            expiry_s: None,
        })
    }

    fn render_topic(&self, record: &Record, partition: i32, offset: i64) -> Result<String, String> {
        let headers = record
            .headers
            .iter()
            .map(|(name, value)| (name.as_str().into(), Value::from_bytes(value)));
        let fields = Value::Object(vec![
            ("topic".into(), self.position.topic.as_str().into()),
            (
                "key".into(),
                record
                    .key
                    .as_deref()
                    .map_or(Value::Missing, Value::from_bytes),
            ),
            (
                "value".into(),
                record
                    .value
                    .as_deref()
                    .map_or(Value::Missing, Value::from_bytes),
            ),
            ("headers".into(), Value::Object(headers.collect())),
            ("partition".into(), i64::from(partition).into()),
            ("offset".into(), offset.into()),
        ]);
        let topic = self
            .mqtt_topic
            .render(&[&fields])
            .map_err(|error| error.to_string())?;
        String::from_utf8(topic).map_err(|_| String::from("the MQTT topic is not UTF-8"))
    }
}

/// What MQTT cannot carry as text is encoded as Base64.
fn property_text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !has_discouraged_characters(text) => text.to_owned(),
        _ => BASE64.encode(bytes),
    }
}

impl Source for KafkaSource<'_> {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        Box::pin(async move {
            timeout(self.timeout, self.open_new_partitions(OffsetAt::Earliest)).await??;
            if self.current.is_none()
                && let Ok(Some(fetched)) = timeout(METADATA_INTERVAL, self.fetches.next()).await
            {
                self.current = Some(fetched?);
            }
            let Some(Fetched { partition, records }) = &self.current else {
                return Ok(Vec::new());
            };
            let batch = records.iter().take(MAX_SOURCE_BATCH);
            Ok(batch
                .map(|record| self.convert(partition.client.partition(), record))
                .collect())
        })
    }

    fn acknowledge(&mut self, count: usize) {
        let Some(mut fetched) = self.current.take() else {
            return;
        };
        let number = fetched.partition.client.partition() as usize;
        let last = fetched.records.drain(..count).next_back();
        if let Some(last) = last {
            self.position.partitions[number] = PartitionPosition {
                offset: last.offset.saturating_add(1),
                checksum: Some(checksum(&last.record)),
            };
        }
        if fetched.records.is_empty() {
            self.start_fetch(fetched.partition);
        } else {
            self.current = Some(fetched);
        }
    }

    fn position(&self) -> String {
        // Serialisation cannot fail: the fields are a string and numbers.
        serde_json::to_string(&self.position).unwrap_or_default()
    }
}
