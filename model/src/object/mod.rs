//! *Objects*: the streams, queues, sinks and sources that operators create. The delayed messages
//! belong to one more, which is built in.
//!
//! This module defines them. Their messages and progress are in the object shards of the message
//! log. See `docs/design/streams-and-queues.md`.
//!
//! - `definition`: names and settings.
//! - `connector`: the settings and secrets of sinks and sources.
//! - `sink`: the settings that only sinks have, and their earlier editions.
//! - `payload_schema`: the Protobuf schemas that their rules use.
//! - `births`: the Sparkplug births that they have read.
//! - `catalog`: the objects in the view, and the commands that change them.
//! - `topic_index`: finds the objects that capture a topic.
//! - `partition`: how an object is divided among the object shards.
//! - `shard_catalog`: the partitions of one shard.
//! - `placement`: which node runs a sink or source.
//! - `publisher`: which publishers hold their messages.
//! - `streak`: recognises a consumer that fails every job.
//! - `syntax`: the topics with which MQTT clients use them.
//! - `v3`: the objects of cluster version 3.

pub(crate) mod births;
pub(crate) mod catalog;
pub(crate) mod connector;
mod definition;
mod partition;
mod payload_schema;
mod placement;
mod publisher;
mod shard_catalog;
mod sink;
mod streak;
mod syntax;
mod topic_index;
mod v3;

pub use births::{
    Birth, BirthBatch, BirthCursor, BirthHistory, BirthKey, BirthMark, BirthPage, BirthPayer,
    BirthTables, BirthVersion, NodeEvent, NodeEventKind, SharedBytes,
};
pub use catalog::{
    Catalog, CatalogChange, CatalogCommand, CatalogRejection, Definitions, Fill, MAX_CONNECTORS,
    MAX_OBJECTS, MAX_SINKS_PER_STREAM, ObjectStatus,
};
pub use connector::{ConnectorSpec, ConnectorState, MAX_CONNECTOR_BYTES, Options};
pub use definition::{
    ConsumerSettings, DeliveryPolicy, InvalidName, InvalidSpec, MIN_SIZE_LIMIT, Mode, Object,
    ObjectKind, ObjectName, ObjectSpec, Overflow, QueueSpec,
};
pub use partition::{
    HeldPublishers, MAX_PARTITIONS, ObjectShard, Partition, PartitionOffset, Partitioning, Phase,
    fair_limit,
};
pub use payload_schema::{
    MAX_SCHEMA_BYTES, MAX_SCHEMAS, MAX_TOTAL_SCHEMA_BYTES, PayloadSchema, SchemaId, SchemaRegistry,
};
pub use placement::{ConnectorPlacement, HANDOVER_MS, NO_KAFKA_SUFFIX, Relocation};
pub use publisher::{Holding, ObjectUsage, Part, Publisher};
pub use shard_catalog::ShardCatalog;
pub use sink::{Edition, SinkSpec, StreamInput};
pub use streak::FailureStreak;
pub use syntax::{
    ATTEMPT_PROPERTY, DelayedTopic, DeliveryTopic, ID_PROPERTY, OFFSET_PROPERTY,
    ORIGINAL_TOPIC_PROPERTY, ObjectFilter, StreamStart, SyntaxError, TIME_PROPERTY,
    published_topic, stored_filter, subscribed_filter,
};
