//! The cluster's nodes, their links and the message log's shards: `/api/v1/cluster/topology`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::DrainStatus;
use super::{DiskAlarm, FaultTolerance, NodeState, Quorum};

/// The state of consensus and replication, as the nodes report it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Topology {
    /// Name of the cluster (`cluster.name`).
    pub cluster_name: String,
    /// Name of the responding node.
    pub this_node: String,
    /// Name of the metadata group's leader; null if there is none.
    pub leader: Option<String>,
    /// Current Raft term of the metadata group; 0 if unknown.
    pub term: u64,
    /// Availability of the voting cores.
    pub quorum: Quorum,
    /// What the cluster can survive now; null until an upgrade from 0.3 has been finalized.
    #[serde(default)]
    pub survives: Option<FaultTolerance>,
    /// True if no leader or no quorum is reachable, so the member list may be out of date.
    pub stale: bool,
    /// All members, sorted by name.
    pub nodes: Vec<TopologyNode>,
    /// The shards of the message log.
    pub shards: Vec<ShardInfo>,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TopologyNode {
    /// Node name, as `name@host`.
    pub name: String,
    /// Unique node ID.
    pub id: String,
    /// Roles of the node: `core`, `replicant` or both.
    pub roles: Vec<String>,
    /// Zone of the node (`node.zone`); null if it has none.
    #[serde(default)]
    pub zone: Option<String>,
    /// Raft role of a core, or readiness of a replicant; `down` if it did not respond.
    pub state: NodeState,
    /// Whether the cluster regards the node as up. It marks a node that serves clients down when
    /// its lease expires.
    pub marked_up: bool,
    /// Whether the other nodes have stopped waiting for it, but have not yet marked it down.
    #[serde(default)]
    pub suspended: bool,
    /// Quorate version of the node.
    pub version: String,
    /// Transport addresses at which other nodes reach it, separated by commas.
    pub address: String,
    /// Number of revisions it trails the most advanced node by; null if it did not respond.
    pub lag: Option<u64>,
    /// The node's own report; null if it did not respond.
    pub details: Option<NodeDetails>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeDetails {
    /// Raft term of a core; 0 for a replicant.
    pub term: u64,
    /// Last revision (Raft log index) that the node has applied.
    pub revision: u64,
    /// Name of the core that a replicant replicates from, or of the leader that a core follows.
    pub follows: Option<String>,
    /// The links from this node to others that are not direct and healthy.
    pub degraded_links: Vec<DegradedLink>,
    /// Time for which the node may serve clients without a renewal, in milliseconds.
    pub lease_left_ms: u64,
    /// What keeps the node from serving MQTT clients properly, such as a stuck thread.
    pub problems: Vec<String>,
    /// Why a core's disk needs attention; null if it does not.
    pub disk_alarm: Option<DiskAlarm>,
    /// Seconds since the process started.
    pub uptime_s: u64,
    /// CPU time that the process has used, in seconds.
    pub cpu_seconds: f64,
    /// Resident memory of the process, in bytes.
    pub memory_bytes: u64,
    /// Effective value of `node.max_memory`, in bytes; null without a limit or a broker.
    pub memory_limit_bytes: Option<u64>,
    /// The progress of the node's drain; null unless it is being drained or has been.
    #[serde(default)]
    pub drain: Option<DrainStatus>,
    /// Why parts of the configuration are not in force on this node.
    #[serde(default)]
    pub config_problems: Vec<String>,
    /// The keys in the node's file, and the files of systemd credentials, that have changed but
    /// take effect only after a restart.
    #[serde(default)]
    pub needs_restart: Vec<String>,
    /// The node's MQTT broker; null if it runs none.
    pub broker: Option<BrokerDetails>,
}

/// The state of a node's MQTT broker. The counters are totals since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BrokerDetails {
    /// The MQTT listeners.
    pub listeners: Vec<ListenerInfo>,
    /// Number of connected clients.
    pub clients: u64,
    /// Number of sessions, connected or offline.
    pub sessions: u64,
    /// Number of subscriptions of those sessions.
    pub subscriptions: u64,
    /// Connections accepted.
    pub connects: u64,
    /// Messages published by its clients.
    pub published: u64,
    /// Messages delivered to its sessions.
    pub delivered: u64,
    /// Messages dropped, by reason.
    pub dropped: BTreeMap<String, u64>,
    /// Connections ended, by reason.
    pub disconnects: BTreeMap<String, u64>,
    /// The outcomes of authentication.
    #[serde(default)]
    pub logins: LoginCounts,
}

/// The logins of MQTT clients on one node, since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginCounts {
    /// Logins that are being checked now.
    pub pending: u64,
    /// Clients that failed authentication.
    pub failed: u64,
    /// Failed requests to the HTTP backend.
    pub http_errors: u64,
    /// Failed fetches of the JWT key set.
    pub jwks_errors: u64,
    /// Failed lookups of users in PostgreSQL.
    #[serde(default)]
    pub postgres_errors: u64,
}

/// An MQTT listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListenerInfo {
    /// Kind and name, such as `tcp.default`.
    pub name: String,
    /// The address that it is bound to.
    pub address: String,
    /// Number of open connections.
    #[serde(default)]
    pub connections: u64,
}

/// A link to another node that does not work as it should.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DegradedLink {
    /// Name of the node at the other end.
    pub to: String,
    /// What is wrong with the link.
    pub state: LinkState,
}

/// Whether messages take a detour through a core (`relayed`), or nothing gets through (`broken`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    Relayed,
    Broken,
}

/// A shard of the message log, which is a Raft group of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardInfo {
    /// Shard number.
    pub shard: u8,
    /// Whether it stores the streams, queues and delayed messages, instead of sessions' messages.
    pub stores_objects: bool,
    /// Whether a resize has replaced it. It keeps its messages until they are consumed.
    #[serde(default)]
    pub is_closed: bool,
    /// Whether a resize is still preparing it, so that it takes no messages yet.
    #[serde(default)]
    pub is_preparing: bool,
    /// Name of the shard's leader; null if no core reports that it leads with a quorum.
    pub leader: Option<String>,
    /// The replicas on the cores that responded.
    pub replicas: Vec<ShardReplica>,
}

/// One core's replica of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardReplica {
    /// Name of the core.
    pub node: String,
    /// Its Raft role in the shard.
    pub state: NodeState,
    /// Its Raft term in the shard.
    pub term: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// Number of messages that it stores.
    pub messages: u64,
    /// Approximate size of those messages on disk, in bytes.
    pub bytes: u64,
}
