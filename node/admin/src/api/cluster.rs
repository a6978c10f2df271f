//! Cluster status and membership: `/api/v1/cluster`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The status of the cluster, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// Name of the cluster (`cluster.name`).
    pub cluster_name: String,
    /// Unique ID of the cluster; null if this node is not in a cluster.
    pub cluster_id: Option<String>,
    /// Name of the Raft leader; null if none is known.
    pub leader: Option<String>,
    /// Current Raft term; 0 if unknown.
    pub term: u64,
    /// Availability of the voting cores.
    pub quorum: Quorum,
    /// What the cluster can survive now; null until an upgrade from 0.3 has been finalized.
    #[serde(default)]
    pub survives: Option<FaultTolerance>,
    /// True if no leader or no quorum is reachable, so the status may be out of date.
    pub stale: bool,
    /// All members, sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// The responding node.
    pub this_node: ThisNode,
}

/// How many voting cores are reachable, and how many are required.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quorum {
    /// Number of voters that responded.
    pub alive: u32,
    /// Total number of voters.
    pub voters: u32,
    /// Number of voters required to commit changes (a majority).
    pub needed: u32,
}

/// The further failures after which every Raft group still has a majority that is in sync.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FaultTolerance {
    /// False if some group has no leader or no such majority now.
    pub has_majorities: bool,
    /// Number of cores that can fail, whichever they are.
    pub cores: u32,
    /// Whether any one zone can fail instead. False unless all cores have a zone.
    pub any_zone: bool,
    /// The zones whose loss would stop a group.
    pub critical_zones: Vec<String>,
}

/// The status of one cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// Node name, as `name@host`.
    pub name: String,
    /// Unique node ID.
    pub id: String,
    /// Roles of the node: `core`, `replicant` or both.
    pub roles: Vec<String>,
    /// Zone of the node (`node.zone`); null if it has none.
    #[serde(default)]
    pub zone: Option<String>,
    /// Raft role of a core, or readiness of a replicant.
    pub state: NodeState,
    /// Whether the other nodes have stopped waiting for it, but have not yet marked it down.
    #[serde(default)]
    pub suspended: bool,
    /// Last revision (Raft log index) that the node has applied; null if it did not respond.
    pub revision: Option<u64>,
    /// Number of revisions it trails the most advanced node by; null if it did not respond.
    pub lag: Option<u64>,
    /// Number of connected MQTT clients; null if the node runs no broker or did not respond.
    pub clients: Option<u64>,
    /// What keeps the node from serving MQTT clients properly, such as a stuck thread.
    pub problems: Vec<String>,
    /// Quorate version of the node.
    pub version: String,
    /// Transport addresses at which other nodes reach it, separated by commas.
    pub address: String,
    /// Why a core's disk needs attention; null if it does not, or if the node did not respond.
    pub disk_alarm: Option<DiskAlarm>,
}

/// A problem with the disk of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskAlarm {
    /// Less than `sessions.min_free_disk` is free, so the core has stopped storing messages.
    Low,
    /// Within the last minute, the disk was much slower than those of a majority.
    Slow,
}

/// State of a member. A core is `leader`, `follower`, `learner` or `candidate`; a replicant is
/// `ready`, `catching_up` or `fenced`. Either can be `down`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// A core that is the Raft leader.
    Leader,
    /// A voting core that follows the leader.
    Follower,
    /// A core that replicates the log but does not vote.
    Learner,
    /// A core that is standing for election.
    Candidate,
    /// A replicant that is up to date and serves clients.
    Ready,
    /// A replicant whose copy of the cluster state is missing or far behind.
    CatchingUp,
    /// A replicant whose lease may have expired. It acknowledges nothing until it has a new one.
    Fenced,
    /// A node that is stopped or did not respond.
    Down,
}

/// The node that served the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ThisNode {
    /// Node name, as `name@host`.
    pub name: String,
    /// Unique node ID; empty if the node has none yet.
    pub id: String,
    /// Membership phase of the node.
    pub phase: Phase,
    /// Human-readable description of what the node is doing or waiting for, if anything.
    pub detail: Option<String>,
}

/// Where a node is in the membership life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Not in a cluster.
    Idle,
    /// Joining a cluster.
    Joining,
    /// A member of a cluster.
    Member,
    /// Leaving its cluster.
    Leaving,
    /// Left or was removed from its cluster; cannot rejoin with its old data.
    Removed,
}

/// Request to remove a node that is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForceLeaveRequest {
    /// Name of the node to remove, as `name@host`.
    pub name: String,
}

/// One entry of the membership history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEvent {
    /// Revision (Raft log index) at which the event was committed.
    pub revision: u64,
    /// Time in RFC 3339 format, according to the leader that committed the event.
    pub time: String,
    /// Human-readable description of the event.
    pub event: String,
    /// Name of the node that requested the change, if known: the node that received the operator's
    /// command, or the leader for automatic changes.
    pub by: Option<String>,
}
