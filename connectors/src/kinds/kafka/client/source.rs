//! The source. Its position in Quorate decides where it reads. It joins no consumer group, and
//! commits its offsets to one only so that Kafka's tools can show them.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::{Offset, TopicPartitionList};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::events::Events;
use super::monitor::{Findings, Monitor};
use super::reader::{Batch, Progress, Reader, Unverified};
use super::thread::Polled;
use super::{LOOKUP_TIMEOUT, METADATA_INTERVAL, client_config, missing_topic};
use crate::contract::{Attempt, Incoming, Source, Unavailable};
use crate::kinds::kafka::position::{PartitionPosition, Position};
use crate::kinds::kafka::{SourceConfig, Start};

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// A record whose timestamp is further in the future than this has a wrong one.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

struct KafkaSource {
    consumer: Polled<BaseConsumer<Events>>,
    batches: mpsc::Receiver<Result<Batch, Unavailable>>,
    unverified: Unverified,
    position: Position,
    /// One for each message of the current batch that is not acknowledged.
    unacknowledged: VecDeque<Progress>,
    /// Partitions `0..assigned` are being read. At most `position.partitions.len()`.
    assigned: usize,
    listed_at: Instant,
    commit_due: Option<Instant>,
    monitor: Monitor,
    /// From the latest check.
    partial_outage: Option<Unavailable>,
    /// From the latest batch.
    damage: Option<Unavailable>,
}

pub(in crate::kinds::kafka) fn connect_source(
    config: SourceConfig<'_>,
) -> Attempt<'_, Box<dyn Source + '_>> {
    Box::pin(async move {
        let mut properties = client_config(&config.connection);
        properties
            .set("group.id", &config.group)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("isolation.level", "read_committed")
            .set("auto.offset.reset", "earliest")
            .set("check.crcs", "true")
            // How long a commit waits for the group's coordinator.
            .set("session.timeout.ms", "6000")
            // Fetches only into an empty queue, because its limit in bytes counts only the values.
            .set("queued.min.messages", "1")
            .set("fetch.queue.backoff.ms", "10")
            .set("fetch.max.bytes", "1048576")
            .set("fetch.wait.max.ms", "100")
            .set("fetch.error.backoff.ms", "100");
        let events = Events::new(&config.connection)?;
        let create = move || properties.create_with_context(events);
        let topic = config.position.topic.clone();
        let monitor = Monitor::start(&config.connection, topic.clone()).await?;
        let (sender, batches) = mpsc::channel(1);
        let unverified = Unverified::default();
        let mut reader = Reader::new(topic, config.decoder, unverified.clone(), sender);
        let mut source = KafkaSource {
            consumer: Polled::start(create, move |consumer| reader.poll(consumer)).await?,
            batches,
            unverified,
            position: config.position,
            unacknowledged: VecDeque::new(),
            assigned: 0,
            listed_at: Instant::now(),
            commit_due: None,
            monitor,
            partial_outage: None,
            damage: None,
        };
        let count = source.list_partitions(config.start).await?;
        if !config.context.is_connection_test {
            source.assign(count).await?;
        }
        let source: Box<dyn Source> = Box::new(source);
        Ok(source)
    })
}

impl KafkaSource {
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&BaseConsumer<Events>) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let events = self.consumer.context();
        let result = events.unless_down(self.consumer.call(call)?).await??;
        result.map_err(|error| events.explain(error))
    }

    /// Returns their number. Those without a position get one at `start`.
    async fn list_partitions(&mut self, start: Start) -> Result<usize, Unavailable> {
        let topic = self.position.topic.clone();
        let lookup = self.call(move |client| client.fetch_metadata(Some(&topic), LOOKUP_TIMEOUT));
        let metadata = lookup.await?;
        self.listed_at = Instant::now();
        self.reserve_sockets(metadata.brokers().len())?;
        let count = metadata
            .topics()
            .first()
            .map_or(0, |topic| topic.partitions().len());
        if count == 0 {
            return Err(Unavailable::new(missing_topic(&self.position.topic)));
        }
        let topic_id = self.monitor.fetch_topic_id().await?;
        self.check_topic_id(topic_id)?;
        if count > self.position.partitions.len() {
            self.extend_position(count, start).await?;
        }
        Ok(count)
    }

    fn reserve_sockets(&self, brokers: usize) -> Result<(), Unavailable> {
        self.consumer.context().reserve_sockets(brokers)?;
        self.monitor.reserve_sockets(brokers)
    }

    /// Lets the consumer learn of new leaders. Does not wait for the response, which may be queued
    /// behind a slow fetch. Unlike a request for offsets, this one closes no connection early.
    fn refresh_metadata(&mut self) -> Result<(), Unavailable> {
        self.listed_at = Instant::now();
        let topic = self.position.topic.clone();
        let lookup = self
            .consumer
            .call(move |client| client.fetch_metadata(Some(&topic), LOOKUP_TIMEOUT));
        lookup.map(drop)
    }

    /// Forgets the offsets if they belong to an earlier topic of the same name.
    fn check_topic_id(&mut self, id: Option<String>) -> Result<(), Unavailable> {
        let Some(id) = id else {
            return Ok(());
        };
        let stored = self.position.topic_id.as_ref();
        if stored.is_some_and(|stored| *stored != id) {
            let topic = self.position.topic.as_str();
            if self.assigned > 0 {
                // The next connection starts over, without the records that this one has fetched.
                return Err(Unavailable::new(format!(
                    "the Kafka topic `{topic}` has been replaced"
                )));
            }
            tracing::warn!(
                topic,
                "a source's Kafka topic has been replaced; continuing with the earliest record"
            );
            self.position.partitions.clear();
        }
        self.position.topic_id = Some(id);
        Ok(())
    }

    async fn extend_position(&mut self, count: usize, start: Start) -> Result<(), Unavailable> {
        let offsets = match start {
            Start::Earliest => self.look_up(count, Offset::Beginning).await?,
            Start::Latest(None) => self.look_up(count, Offset::End).await?,
            Start::Latest(Some(origin)) => self.ends_at(count, origin).await?,
        };
        for offset in offsets {
            let number = self.position.partitions.len();
            let offset = offset.ok_or_else(|| unavailable_partition(number))?;
            let checksum = None;
            self.position
                .partitions
                .push(PartitionPosition { offset, checksum });
        }
        Ok(())
    }

    /// Like `look_up`, for the ends that the partitions had at `origin`.
    async fn ends_at(
        &self,
        count: usize,
        origin: Instant,
    ) -> Result<Vec<Option<i64>>, Unavailable> {
        // This comes first, so that it is not past a record that the next lookup has missed.
        let mut ends = self.look_up(count, Offset::End).await?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let at = |time: Duration| Offset::Offset(time.as_millis() as i64);
        let since = at(now.saturating_sub(origin.elapsed()));
        let first_new = self.look_up(count, since).await?;
        let first_wrong = self.look_up(count, at(now + MAX_CLOCK_SKEW)).await?;
        for ((end, new), wrong) in ends.iter_mut().zip(first_new).zip(first_wrong) {
            // One old record with a wrong timestamp must not replay all that follow it.
            if new.is_some() && new != wrong {
                *end = new.min(*end);
            }
        }
        Ok(ends)
    }

    /// For each partition up to `count` that has no position, its first offset at or after `time`.
    async fn look_up(&self, count: usize, time: Offset) -> Result<Vec<Option<i64>>, Unavailable> {
        let topic = &self.position.topic;
        let added = self.position.partitions.len()..count;
        let mut times = TopicPartitionList::new();
        for number in added.clone() {
            times.add_partition_offset(topic, number as i32, time)?;
        }
        let lookup = self.call(move |client| client.offsets_for_times(times, LOOKUP_TIMEOUT));
        let response = lookup.await?;
        let mut offsets = Vec::new();
        for number in added {
            let found = response.find_partition(topic, number as i32);
            let found = found.filter(|partition| partition.error().is_ok());
            let partition = found.ok_or_else(|| unavailable_partition(number))?;
            offsets.push(partition.offset().to_raw().filter(|offset| *offset >= 0));
        }
        Ok(offsets)
    }

    /// Starts reading the partitions up to `count`, each at the record before its position.
    async fn assign(&mut self, count: usize) -> Result<(), Unavailable> {
        self.commit_due = Some(Instant::now());
        if count <= self.assigned {
            return Ok(());
        }
        let mut added = TopicPartitionList::new();
        for number in self.assigned..count {
            let position = self.position.partitions[number];
            let before = Offset::Offset(position.offset.max(1) - 1);
            added.add_partition_offset(&self.position.topic, number as i32, before)?;
            self.unverified.lock().insert(number as i32, position);
        }
        self.call(move |client| client.incremental_assign(&added))
            .await?;
        self.assigned = count;
        Ok(())
    }

    /// Does not wait for Kafka. A failure is logged, and does not stop the source.
    fn commit(&mut self) -> Result<(), Unavailable> {
        if self.commit_due.take().is_none() {
            return Ok(());
        }
        let mut offsets = TopicPartitionList::new();
        for (number, position) in (0..).zip(&self.position.partitions[..self.assigned]) {
            let offset = Offset::Offset(position.offset);
            offsets.add_partition_offset(&self.position.topic, number, offset)?;
        }
        Ok(self.consumer.commit(&offsets, CommitMode::Async)?)
    }

    /// Returns whether `partial_outage` has changed.
    async fn on_findings(&mut self, findings: Findings) -> Result<bool, Unavailable> {
        self.reserve_sockets(findings.brokers)?;
        self.check_topic_id(findings.topic_id)?;
        if findings.partitions > self.assigned {
            let count = self.list_partitions(Start::Earliest).await?;
            self.assign(count).await?;
        }
        let has_changed = findings.outage != self.partial_outage;
        self.partial_outage = findings.outage;
        Ok(has_changed)
    }

    async fn next_batch(&mut self) -> Result<Batch, Unavailable> {
        loop {
            if self.listed_at.elapsed() >= METADATA_INTERVAL {
                self.refresh_metadata()?;
                // Renews the offsets, which Kafka would otherwise expire.
                self.commit_due = Some(Instant::now());
            }
            if self.commit_due.is_some_and(|due| due <= Instant::now()) {
                self.commit()?;
            }
            if let Some(findings) = self.monitor.poll()?
                && self.on_findings(findings).await?
            {
                return Ok(Batch::default());
            }
            let receiving = timeout(COMMIT_INTERVAL, self.batches.recv());
            if let Ok(batch) = self.consumer.context().unless_down(receiving).await? {
                let stopped = || Unavailable::new("the Kafka client has stopped");
                let mut batch = batch.ok_or_else(stopped)??;
                self.damage = batch.outage.take();
                return Ok(batch);
            }
        }
    }
}

fn unavailable_partition(number: usize) -> Unavailable {
    Unavailable::new(format!("partition {number} is unavailable"))
}

impl Source for KafkaSource {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        Box::pin(async move {
            let batch = self.next_batch().await?;
            for (partition, position) in batch.verified {
                self.position.partitions[partition] = position;
                self.commit_due
                    .get_or_insert(Instant::now() + COMMIT_INTERVAL);
            }
            for (partition, _) in &batch.progress {
                self.monitor.on_record(*partition);
            }
            self.unacknowledged = batch.progress.into();
            Ok(batch.messages)
        })
    }

    fn acknowledge(&mut self, count: usize) {
        for (partition, position) in self.unacknowledged.drain(..count) {
            self.position.partitions[partition] = position;
        }
        self.commit_due
            .get_or_insert(Instant::now() + COMMIT_INTERVAL);
    }

    fn partial_outage(&self) -> Option<&Unavailable> {
        self.partial_outage.as_ref().or(self.damage.as_ref())
    }

    fn position(&self) -> String {
        self.position.encode()
    }

    fn close(&mut self, _is_deleted: bool) -> Attempt<'_, ()> {
        Box::pin(async move { self.commit() })
    }
}
