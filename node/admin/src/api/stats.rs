//! The cluster's recent activity: `/api/v1/cluster/stats`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Totals over all nodes, sampled at a fixed interval and kept for an hour.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Stats {
    /// Time between samples, in milliseconds.
    pub interval_ms: u64,
    /// The samples, oldest first.
    pub samples: Vec<Sample>,
}

/// The cluster's activity during one interval.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// End of the interval, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Number of nodes that responded, and that the sample therefore covers.
    pub nodes: u32,
    /// Number of connected clients.
    pub clients: u64,
    /// Number of subscriptions of the sessions that nodes hold in memory.
    pub subscriptions: u64,
    /// Number of persistent sessions.
    pub persistent_sessions: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// Number of messages that have waited 2 s or more for a persistent session or a shared group.
    /// Each counts once, however many of them it waits for.
    pub backlog: u64,
    /// Size of those messages, in bytes.
    pub backlog_bytes: u64,
    /// Size of the sessions' message log, in bytes. Includes consumed messages until they are freed.
    #[serde(default)]
    pub log_bytes: u64,
    /// Connections accepted per second.
    pub connect_rate: f64,
    /// Connections ended per second.
    pub disconnect_rate: f64,
    /// Messages published per second.
    pub publish_rate: f64,
    /// Messages delivered per second.
    pub delivery_rate: f64,
    /// Messages dropped per second, for any reason.
    pub drop_rate: f64,
    /// Time from a PUBLISH to its PUBACK or PUBREC; null if there were none.
    pub puback_latency: Option<Latency>,
    /// Time from a CONNECT to its CONNACK; null if there were none.
    pub connect_latency: Option<Latency>,
    /// Time to commit a Raft entry; null if there were none.
    pub commit_latency: Option<Latency>,
}

/// Percentiles of a latency, estimated from a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Latency {
    /// The median, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
}
