//! The sink and source on librdkafka.
//!
//! - `sink`: settles a request's messages, across timeouts and failed producers.
//! - `producer`: one idempotent producer, and what it knows about the topics.
//! - `progress`: notices a partition that takes no records.
//! - `size_limits`: asks how large a topic's batches may be.
//! - `source`: assigns the partitions, and keeps the position.
//! - `monitor`: finds a source's unreachable and new partitions, on connections of its own.
//! - `topic_id`: tells a topic from an earlier one of the same name.
//! - `reader`: takes records from the consumer, on its thread.
//! - `damage`: holds back a partition whose next batch fails its CRC.
//! - `retention`: finds the offsets that Kafka deleted before they were read.
//! - `decompress`: bounds the memory of compressed batches.
//! - `brokers`: keeps a client's brokers within the node's budget of connections.
//! - `thread`: keeps librdkafka's blocking calls off the runtime.
//! - `events`: receives its errors, logs and requests for tokens.

mod brokers;
mod damage;
mod decompress;
mod events;
mod monitor;
mod producer;
mod progress;
mod reader;
mod retention;
mod sink;
mod size_limits;
mod source;
mod thread;
mod topic_id;

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;

pub(super) use self::sink::new_sink;
pub(super) use self::source::connect_source;
use super::connection::Connection;

/// How often a client's metadata is refreshed.
const METADATA_INTERVAL: Duration = Duration::from_secs(30);
/// A lookup cannot be cancelled, so a client can outlive its worker by this long.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an idle client's thread checks whether it is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn client_config(connection: &Connection) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set_log_level(RDKafkaLogLevel::Warning)
        .set("log.thread.name", "false")
        .set("client.id", "quorate")
        .set("enable.metrics.push", "false")
        .set("socket.keepalive.enable", "true")
        .set("socket.nagle.disable", "true")
        .set("reconnect.backoff.max.ms", "1000");
    for (name, value) in &connection.properties {
        config.set(*name, value);
    }
    config
}

fn missing_topic(topic: &str) -> String {
    format!("Kafka has no topic `{topic}`, or this user may not see it")
}
