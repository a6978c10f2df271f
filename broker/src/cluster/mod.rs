//! The node-wide parts that talk to the rest of the cluster. Each takes requests from any reactor
//! and posts the responses to the reactors' mailboxes. The protocols themselves are in `internode`.
//!
//! - `proposer` submits queued commands and routes their replies.
//! - `log_client` writes and reads the message log.
//! - `peers` keeps the links to other brokers and does their I/O.
//! - `lease` says whether this node may serve clients.
//! - `live_policy` holds the users and ACL rules in force.
//! - `pending_retained` tracks the retained messages that the view does not show yet.
//! - `recent_routes` tracks the routes of this node that other nodes may not have applied yet.
//! - `peer_context` is what `Peers` reaches of a running broker.

mod lease;
mod live_policy;
mod log_client;
mod peer_context;
mod peers;
mod pending_retained;
mod proposer;
mod recent_routes;

pub(crate) use lease::Lease;
pub use lease::ServingLease;
pub(crate) use live_policy::LivePolicy;
pub(crate) use log_client::LogClient;
pub(crate) use peer_context::PeerContext;
pub use peers::Peers;
pub(crate) use pending_retained::PendingRetained;
pub(crate) use proposer::Proposer;
pub(crate) use recent_routes::RecentRoutes;
