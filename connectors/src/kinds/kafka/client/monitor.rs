//! Watches a source's topic in the background. librdkafka waits silently for a partition's leader,
//! as long as any other broker is up.
//!
//! The monitor has a client of its own. On the consumer's connections, a request would wait behind
//! a slow or throttled fetch, and its timeout would close the connection and discard that fetch.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::metadata::MetadataPartition;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use super::events::Events;
use super::thread::Polled;
use super::topic_id::topic_id;
use super::{LOOKUP_TIMEOUT, POLL_INTERVAL, client_config, missing_topic};
use crate::contract::Unavailable;
use crate::kinds::kafka::connection::Connection;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Monitor {
    client: Polled<BaseConsumer<Events>>,
    topic: String,
    check: Check,
    /// The partitions that have yielded records since the latest check started.
    active: BTreeSet<usize>,
}

enum Check {
    Due(Instant),
    Running(oneshot::Receiver<Option<Findings>>),
}

/// The counts are 0 if Kafka has not told them.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) brokers: usize,
    pub(super) partitions: usize,
    pub(super) topic_id: Option<String>,
    pub(super) outage: Option<Unavailable>,
}

impl Monitor {
    pub(super) async fn start(connection: &Connection, topic: String) -> Result<Self, Unavailable> {
        let mut properties = client_config(connection);
        // See `topic_id`.
        properties.set_log_level(RDKafkaLogLevel::Critical);
        let events = Events::new(connection)?;
        let create = move || properties.create_with_context(events);
        // `Events` has already seen the errors that this returns.
        let poll = |client: &BaseConsumer<Events>| drop(client.poll(POLL_INTERVAL));
        let client = Polled::start(create, poll).await?;
        Ok(Self {
            client,
            topic,
            check: Check::Due(Instant::now()),
            active: BTreeSet::new(),
        })
    }

    pub(super) fn reserve_sockets(&self, brokers: usize) -> Result<(), Unavailable> {
        self.client.context().reserve_sockets(brokers)
    }

    pub(super) async fn fetch_topic_id(&self) -> Result<Option<String>, Unavailable> {
        let topic = self.topic.clone();
        let lookup = self.client.call(move |client| {
            // Waits for the first connection, which may take longer than `topic_id` allows.
            client.fetch_metadata(Some(&topic), LOOKUP_TIMEOUT).ok()?;
            topic_id(client.client(), &topic)
        })?;
        Ok(lookup.await?)
    }

    pub(super) fn on_record(&mut self, partition: usize) {
        self.active.insert(partition);
    }

    /// Starts or finishes a check, without waiting.
    pub(super) fn poll(&mut self) -> Result<Option<Findings>, Unavailable> {
        let findings = match &mut self.check {
            Check::Due(due) => {
                if *due <= Instant::now() {
                    let topic = self.topic.clone();
                    let active = std::mem::take(&mut self.active);
                    let running = self
                        .client
                        .call(move |client| check_topic(client, &topic, &active))?;
                    self.check = Check::Running(running);
                }
                return Ok(None);
            }
            Check::Running(running) => match running.try_recv() {
                Err(TryRecvError::Empty) => return Ok(None),
                result => result?,
            },
        };
        self.check = Check::Due(Instant::now() + CHECK_INTERVAL);
        Ok(findings)
    }
}

/// Blocks. `None` if Kafka does not respond although records arrive, as on a congested link.
fn check_topic(
    client: &BaseConsumer<Events>,
    topic: &str,
    active: &BTreeSet<usize>,
) -> Option<Findings> {
    let metadata = match client.fetch_metadata(Some(topic), TIMEOUT) {
        Ok(metadata) => metadata,
        Err(_) if !active.is_empty() => return None,
        Err(error) => {
            return Some(Findings {
                outage: Some(client.context().explain(error)),
                ..Findings::default()
            });
        }
    };
    let listed = metadata.topics().first();
    let partitions = listed.map(|listed| listed.partitions()).unwrap_or_default();
    Some(Findings {
        brokers: metadata.brokers().len(),
        partitions: partitions.len(),
        topic_id: topic_id(client.client(), topic),
        outage: check_leaders(client, topic, partitions, active).err(),
    })
}

/// Blocks. Asks each leader without an active partition for an offset, until one fails.
fn check_leaders(
    client: &BaseConsumer<Events>,
    topic: &str,
    partitions: &[MetadataPartition],
    active: &BTreeSet<usize>,
) -> Result<(), Unavailable> {
    if partitions.is_empty() {
        return Err(Unavailable::new(missing_topic(topic)));
    }
    let mut checked: BTreeSet<i32> = partitions
        .iter()
        .filter(|partition| active.contains(&(partition.id() as usize)))
        .map(MetadataPartition::leader)
        .collect();
    for partition in partitions {
        let number = partition.id();
        let leader = partition.leader();
        if leader < 0 {
            return Err(Unavailable::new(format!(
                "partition {number} has no leader"
            )));
        }
        if checked.insert(leader)
            && let Err(error) = client.fetch_watermarks(topic, number, TIMEOUT)
        {
            // rdkafka's accessor for the host panics at a name that is not UTF-8.
            return Err(Unavailable::new(format!(
                "cannot reach broker {leader}, the leader of partition {number}: {error}"
            )));
        }
    }
    Ok(())
}
