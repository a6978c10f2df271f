//! What goes over the wire, as JSON.

mod client;
mod cluster;
mod discovery;
mod history;
mod node;
mod problem;
mod secret;
mod session;
mod token;
mod work;

pub use client::{
    BanInfo, BanPage, BanRequest, ClientInfo, ClientPage, RouteInfo, RoutePage, SessionInfo,
};
pub use cluster::{
    ClusterStatus, ForceLeaveRequest, NodeState, NodeStatus, Phase, Quorum, ThisNode,
};
pub use discovery::{DiscoveredAddress, DiscoveryRequest, DiscoveryStatus};
pub use history::HistoryEvent;
pub use node::JoinRequest;
pub use problem::{Code, Problem};
pub use secret::Secret;
pub use session::{BacklogInfo, PersistentSessionInfo, PersistentSessionPage};
pub use token::{CreateTokenRequest, NewToken, TokenInfo, TokenRole, TokenState};
pub use work::{Operation, OperationKind, OperationResult};
