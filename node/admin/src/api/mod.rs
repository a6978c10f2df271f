//! JSON request and response types of the admin API, with one submodule per resource.
//!
//! `operation` describes a node's running or latest membership change, and `history` the cluster's
//! past changes. `discovery` describes a node's automatic search for a cluster, and `token` the
//! credentials with which nodes join one. `problem` is the body of every error response, and
//! `secret` keeps tokens out of debug output.
//!
//! The types' doc comments become the descriptions in the OpenAPI document.

mod client;
mod cluster;
mod discovery;
mod history;
mod node;
mod operation;
mod problem;
mod secret;
mod session;
mod token;

pub use client::{
    BanInfo, BanPage, BanRequest, ClientInfo, ClientPage, RouteInfo, RoutePage, SessionInfo,
};
pub use cluster::{
    ClusterStatus, ForceLeaveRequest, NodeState, NodeStatus, Phase, Quorum, ThisNode,
};
pub use discovery::{DiscoveredAddress, DiscoveryRequest, DiscoveryStatus};
pub use history::HistoryEvent;
pub use node::JoinRequest;
pub use operation::{Operation, OperationKind, OperationResult};
pub use problem::{Code, Problem};
pub use secret::Secret;
pub use session::{BacklogInfo, PersistentSessionInfo, PersistentSessionPage};
pub use token::{CreateTokenRequest, NewToken, TokenInfo, TokenRole, TokenState};
