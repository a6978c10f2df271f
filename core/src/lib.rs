//! The control plane's core role: the Raft group over a [`Link`], proposals
//! merged into batches, linearizable reads, membership at run time.
//!
//! ```text
//! callers ── Core::propose ── proposer ──┬─ intake ── entry writer ── openraft ── LogStore
//!                                  Link ─┘               |              |
//! callers ── Core::read ── rounds ── leader's rounds ────┘        ClusterMachine ── observer
//! ```

mod api;
mod bootstrap;
mod config;
mod feed;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod lease;
mod membership;
mod message_log;
mod metrics;
mod node;
mod raft;
mod runtime;
mod sessions;
mod state;

pub use state::core::{Core, StartError};

pub use api::queries::{ClusterReport, QueryError};
pub use bootstrap::bootstrapper::{BootstrapStatus, ProbeOutcome};
pub use bootstrap::init::InitError;
pub use bootstrap::mode::{BootstrapDiscovery, BootstrapMode};
pub use config::{BacklogQuota, CompactionConfig, CoreConfig, CoreLimits, ElectionTiming};
pub use membership::join::JoinOptions;
pub use membership::join_error::JoinError;
pub use membership::leave::LeaveError;
pub use membership::operation::{
    MembershipOperation, OperationError, OperationProgress, OperationStep,
};
pub use metrics::{CoreMetrics, ProposalMetrics, Role, StoreMetrics};
pub use node::active_member::SyncGeneration;
pub use node::core_node::{CoreNode, NodeSettings, Phase};
pub use node::error::NodeError;
pub use node::identity::{
    Candidacy, MemberStage, Membership, MembershipState, NodeIdentity, PendingJoin,
};
pub use node::platform::{DiskError, FaultPoint, Platform};
pub use quorate_model::protocol::control::NodeReport;
pub use quorate_transport::{Link, LinkError, MemoryNetwork};
pub use raft::io_mode::{IoMode, SyncHook};
pub use raft::membership::{FormError, MembershipError};
pub use raft::propose::proposer::{Committed, CommittedMany, ProposeError};
pub use raft::read::reader::{Read, ReadError, Stale};
pub use raft::supervisor::CoreFailure;
pub use raft::types::{Outcomes, TypeConfig};
pub use runtime::{RaftRuntime, TaskContext, set_context_provider, spawn};
pub use state::clock::{SystemClock, WallClock};
pub use state::observer::{ApplyObserver, NoObserver};
