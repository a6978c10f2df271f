//! Connects a node's MQTT broker and connectors to its cluster role: core or replicant.
//!
//! ```text
//! broker ──> ClusterControlPlane ──> ClusterHandle (core or replicant) ──> cluster
//!    ^                                                                        |
//!    `─── Peers <─── BrokerObserver, fencing <────────────────────────────────'
//! ```
//!
//! `Peers` is the broker's handle for cluster events. The server binary and the simulator share
//! this wiring.
//!
//! - `connector_host`: serves the workers of sinks and sources.
//! - `control_plane`: carries the broker's requests to the cluster.
//! - `handle`: one interface over both roles.
//! - `log_driver`: runs the broker's requests to the message log.
//! - `observer`: carries cluster changes and the lease state to the broker, and disconnects the
//!   clients of a node that stays cut off from the cluster.

mod connector_host;
mod control_plane;
mod handle;
mod log_driver;
mod observer;

pub use connector_host::{ConnectorHost, NodeServices, connector_state_for};
pub use control_plane::ClusterControlPlane;
pub use handle::ClusterHandle;
pub use observer::{BrokerObserver, OUTAGE_VALIDITY, evict_clients_when_isolated, run_fencing};
