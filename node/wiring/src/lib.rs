//! What stands between a node's broker and its part in the cluster, core or replicant.
//!
//! ```text
//! broker ── ClusterPlane ── Member: core or replicant ── the cluster
//!    ^                                                       |
//!    `── Neighbours <── Heeding, fence <─────────────────────'
//! ```
//!
//! The process and the simulator are wired by the same code.

mod heeding;
mod member;
mod plane;

pub use heeding::{BrokerObserver, fence, send_away};
pub use member::ClusterHandle;
pub use plane::ClusterControlPlane;
