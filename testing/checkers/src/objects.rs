//! Streams, queues and sinks (*objects*) as a history records them, and what the `stream` and
//! `queue` workloads of the harness and the simulator have in common.
//!
//! Objects are created before the load. A session subscribes to at most one, which identifies the
//! object of each delivery.

use serde::{Deserialize, Serialize};

use crate::history::{Event, Micros, ReceivedMessage};
use crate::properties::SECOND;
use crate::rng::Rng;

/// The settings of every queue.
pub const MAX_ATTEMPTS: u32 = 3;
/// Large, so that a fault finds each worker with many jobs.
pub const PREFETCH: u16 = 32;
pub const ACK_TIMEOUT_MS: u64 = 1_000;
pub const BACKOFF_MS: u64 = 50;

/// The size limit of a flooded object. All but its flood must stay below a quarter of this.
pub const FLOODED_MAX_BYTES: u64 = 128_000;

/// Workers reject a *poison* message at every attempt.
const POISON_PERCENT: u64 = 2;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Object {
    pub name: String,
    pub filter: String,
    pub kind: Kind,
    /// Set if one publisher is meant to overfill it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flood: Option<Overflow>,
}

/// What a flooded object does at [`FLOODED_MAX_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overflow {
    DropOldest,
    Refuse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Has `max_bytes` only if the run is meant to reach that limit.
    Stream {
        max_bytes: Option<u64>,
    },
    Queue {
        is_ordered: bool,
    },
    /// Posts to the harness's webhook receiver.
    Sink {
        batch_size: u64,
    },
}

/// What a stream or queue adds to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Stream { offset: u64 },
    Queue(Attempt),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attempt {
    /// The `message-id` property.
    pub stable_id: u64,
    /// Starts at 1.
    pub number: u64,
    pub reaction: Reaction,
}

/// How a client responds to a delivery. It does so at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reaction {
    Acknowledge,
    /// Sends a PUBACK with an error code.
    Reject,
    Ignore,
}

/// One message of a request that a sink sent to the webhook receiver.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SinkDelivery {
    pub sink: String,
    /// The message ID in the payload.
    pub id: String,
    /// The ID that the sink gave the message.
    pub stable_id: String,
    pub topic: String,
    pub outcome: SinkOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SinkOutcome {
    /// Status 2xx.
    Accepted,
    /// An error because of this message, which may thus become a dead letter.
    Rejected,
    /// The sink must retry. This includes the other messages of a rejected batch.
    Failed,
}

/// What a queue or sink holds at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueDump {
    pub queue: String,
    /// The number of messages other than dead letters.
    pub waiting: u64,
    /// The message IDs in their payloads.
    pub dead_letters: Vec<String>,
}

/// The parts of `$stream/NAME[@START][/FILTER]` or `$queue/NAME[/FILTER]`.
#[derive(Debug, Clone, Copy)]
pub struct ObjectFilter<'a> {
    pub name: &'a str,
    /// The offset at which a reader starts. `None` stands for `latest`.
    pub start: Option<u64>,
    pub topics: &'a str,
}

impl Object {
    /// `events` keeps every message, and `recent` only the latest few.
    pub fn streams() -> [Self; 2] {
        let stream = |name, max_bytes| Self::new(name, Kind::Stream { max_bytes });
        [stream("events", None), stream("recent", Some(30_000))]
    }

    pub fn queues() -> [Self; 2] {
        let queue = |name, is_ordered| Self::new(name, Kind::Queue { is_ordered });
        [queue("tasks", false), queue("steps", true)]
    }

    pub fn sinks() -> [Self; 2] {
        let sink = |name, batch_size| Self::new(name, Kind::Sink { batch_size });
        [sink("hooks", 1), sink("batches", 16)]
    }

    pub fn flooded() -> [Self; 3] {
        let flooded = |name, kind, overflow| Self {
            flood: Some(overflow),
            ..Self::new(name, kind)
        };
        let stream = Kind::Stream { max_bytes: None };
        let queue = Kind::Queue { is_ordered: false };
        [
            flooded("history", stream, Overflow::DropOldest),
            flooded("alerts", queue, Overflow::DropOldest),
            flooded("orders", queue, Overflow::Refuse),
        ]
    }

    fn new(name: &str, kind: Kind) -> Self {
        Self {
            name: name.to_owned(),
            filter: format!("{name}/#"),
            kind,
            flood: None,
        }
    }

    /// Whether `topic` carries this object's flood, which is `NAME/flood`.
    pub(crate) fn is_flooded_on(&self, topic: &str) -> bool {
        self.flood.is_some() && topic.strip_prefix(self.name.as_str()) == Some("/flood")
    }

    pub(crate) fn may_drop(&self, topic: &str) -> bool {
        self.flood == Some(Overflow::DropOldest) && self.is_flooded_on(topic)
    }

    pub(crate) fn may_refuse(&self, topic: &str) -> bool {
        self.flood == Some(Overflow::Refuse) && self.is_flooded_on(topic)
    }

    pub const fn is_sink(&self) -> bool {
        matches!(self.kind, Kind::Sink { .. })
    }

    pub const fn is_queue(&self) -> bool {
        matches!(self.kind, Kind::Queue { .. })
    }
}

impl Source {
    /// Reads the user properties of a PUBLISH. Returns `None` if it does not come from an object.
    pub fn parse<'a>(properties: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let mut stable_id = None;
        let mut number = None;
        for (name, value) in properties {
            match name {
                "stream-offset" => return value.parse().ok().map(|offset| Self::Stream { offset }),
                "message-id" => stable_id = value.parse().ok(),
                "attempt" => number = value.parse().ok(),
                _ => {}
            }
        }
        Some(Self::Queue(Attempt::new(stable_id?, number?)))
    }
}

impl Attempt {
    fn new(stable_id: u64, number: u64) -> Self {
        let is_poison = Rng::new(stable_id).percent(POISON_PERCENT);
        let reaction = match Rng::derive(stable_id, &[number]).below(100) {
            _ if is_poison => Reaction::Reject,
            0 => Reaction::Ignore,
            1..=6 => Reaction::Reject,
            _ => Reaction::Acknowledge,
        };
        Self {
            stable_id,
            number,
            reaction,
        }
    }
}

impl Reaction {
    pub const fn to(source: Option<Source>) -> Self {
        match source {
            Some(Source::Queue(attempt)) => attempt.reaction,
            _ => Self::Acknowledge,
        }
    }
}

impl Event {
    pub const fn received(message: ReceivedMessage, source: Option<Source>) -> Self {
        match source {
            Some(source) => Self::ReceivedFromObject { message, source },
            None => Self::Received(message),
        }
    }
}

impl<'a> ObjectFilter<'a> {
    /// Returns `None` for an ordinary filter.
    pub fn parse(filter: &'a str) -> Option<Self> {
        let (prefix, rest) = filter.split_once('/')?;
        if !matches!(prefix, "$stream" | "$queue") {
            return None;
        }
        let (level, topics) = rest.split_once('/').unwrap_or((rest, "#"));
        let (name, start) = match level.split_once('@') {
            Some((name, "earliest")) => (name, Some(0)),
            Some((name, start)) => (name, start.parse().ok()),
            None => (level, None),
        };
        Some(Self {
            name,
            start,
            topics,
        })
    }
}

/// The topic to which a delivery says that its message was published.
pub fn published_topic<'a>(
    delivered: &'a str,
    mut properties: impl Iterator<Item = (&'a str, &'a str)>,
) -> &'a str {
    if ObjectFilter::parse(delivered).is_none() {
        return delivered;
    }
    if let Some(original) = delivered.splitn(3, '/').nth(2) {
        return original;
    }
    let property = properties.find(|(name, _)| *name == "original-topic");
    property.map_or(delivered, |(_, original)| original)
}

/// Splits `$delayed/SECONDS/TOPIC` into the delay and the topic.
pub(crate) fn split_delayed(topic: &str) -> Option<(Micros, &str)> {
    let (seconds, topic) = topic.strip_prefix("$delayed/")?.split_once('/')?;
    let seconds: Micros = seconds.parse().ok()?;
    Some((seconds * SECOND, topic))
}
