//! The core role of a Quorate cluster.
//!
//! A *core* is a node that belongs to the Raft groups. The metadata group replicates the cluster
//! state (members, routes, client owners, sessions, retained messages), and one further group per
//! shard replicates the message log for persistent sessions. *Replicants* are nodes that copy part
//! of that state from a core without being Raft members. This crate does not speak MQTT.
//!
//! Start with [`CoreNode`] for a complete node, or with [`Core`] for the metadata group alone.
//! Writes and linearizable reads take these paths:
//!
//! ```text
//! Core::propose -> Proposer -> LeaderQueue -> EntryWriter -> openraft -> ClusterMachine
//!                  (any core)  (leader)       (leader)                   (every core)
//!
//! Core::read -> read index from the leader -> wait until applied -> read ClusterMachine
//! ```
//!
//! # Modules
//!
//! - `raft`: runs one openraft group: proposals, reads, elections, snapshots and peer RPCs.
//! - `state`: the metadata group's state machine, its clocks and the [`Core`] handle.
//! - `node`: a core node's lifecycle and its identity on disk.
//! - `bootstrap`: creating a cluster, or finding one to join on first start.
//! - `membership`: joining, leaving, node certificates and reconciling the Raft voters.
//! - `lease`: tracking which nodes are alive and which revision each has applied.
//! - `feed`: the stream of state changes that replicants poll.
//! - `message_log`: the message log's shards, their retention and shared subscriptions.
//! - `sessions`: wills and expiry for clients of failed nodes, and session queries.
//! - `api`: control requests from other nodes and queries from operators.
//! - `config`, `metrics`, `runtime`: settings, status reporting and task spawning.
//! - `fuzzing`: entry points for fuzzing the peer protocol.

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
pub use config::{BacklogQuota, CompactionConfig, CoreConfig, CoreLimits};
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
