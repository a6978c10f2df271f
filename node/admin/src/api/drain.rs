//! Moving clients between nodes: `/api/v1/node/drain` and `/api/v1/cluster/rebalance`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Clients per second.
pub const DEFAULT_MOVE_RATE: u32 = 500;
pub const MAX_MOVE_RATE: u32 = 100_000;
/// Long enough for a load balancer that checks every 2 s to see two failures.
pub const DEFAULT_DRAIN_DELAY_MS: u32 = 5_000;

/// Request to drain a node, or to change the rate of a running drain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// Clients to disconnect per second (default: 500, or the rate of the running drain).
    #[schema(minimum = 1, maximum = 100_000)]
    pub rate: Option<u32>,
    /// Milliseconds between turning unready and the first disconnect (default: 5000).
    pub delay_ms: Option<u32>,
}

/// How far the drain of a node has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainStatus {
    /// The current step.
    pub state: DrainState,
    /// Number of clients that are still connected.
    pub clients: u64,
    /// Number of clients that the drain has disconnected.
    pub moved: u64,
}

/// Whether a node is not being drained (`serving`), is unready but has not disconnected any client
/// yet (`waiting`), is disconnecting its clients (`moving`), or has none left (`drained`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DrainState {
    Serving,
    Waiting,
    Moving,
    Drained,
}

/// Request to even out the connections of all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceRequest {
    /// Clients to disconnect per second, in the whole cluster (default: 500).
    #[schema(minimum = 1, maximum = 100_000)]
    pub rate: Option<u32>,
}

/// The running or most recent rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RebalanceStatus {
    /// Whether it is running, or how it ended.
    pub state: RebalanceState,
    /// Number of clients that it has told to reconnect.
    pub moved: u64,
    /// The healthy nodes that serve clients. A draining node is left out.
    pub nodes: Vec<NodeClients>,
}

/// Whether no rebalance was started or the last one was cancelled (`idle`), one is `running`, it
/// has succeeded (`balanced`), or it gave up because the clients kept returning to the same nodes
/// or did not reconnect (`stalled`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RebalanceState {
    Idle,
    Running,
    Balanced,
    Stalled,
}

/// The load of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeClients {
    /// Node name, as `name@host`.
    pub name: String,
    /// Number of connected clients.
    pub clients: u64,
}
