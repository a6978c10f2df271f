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
pub use discovery::{DiscoveryRequest, DiscoveryStatus, FoundPlace};
pub use history::HistoryEvent;
pub use node::JoinRequest;
pub use problem::{Code, Problem};
pub use secret::Secret;
pub use session::{KeptSessionInfo, KeptSessionPage, WaitingInfo};
pub use token::{CreateTokenRequest, NewToken, TokenInfo, TokenRole, TokenState};
pub use work::{Finished, Work, WorkKind};
