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
//! From the lowest layer up. A module imports only from those listed before it.
//!
//! - `runtime`, `threads`, `clock`, `metrics`, `config`: tasks, threads, time, status and settings.
//! - `raft`: runs one openraft group: proposals, reads, snapshots and peer RPCs.
//! - `leader_task`: periodic work that only a group's leader does.
//! - `state`: the metadata group's state machine and the [`Core`] handle.
//! - `local`: the node's settings, its machine, and its identity and stores on disk.
//! - `peers`: calls to other nodes, their addresses and their clocks.
//! - `health`: detects a slow disk or a lagging replica, and moves leadership off a bad disk.
//! - `feed`: the stream of state changes that is pushed to replicants.
//! - `lease`: supporting leases, and detecting failed nodes.
//! - `watermark`: tracking which revision every serving node has applied.
//! - `message_log`: the message log's shards, their retention and shared subscriptions.
//! - `scrub`: verifying the stores in the background, and repairing damaged records.
//! - `sessions`: wills and expiry for clients of failed nodes, and session queries.
//! - `membership`: admission, removal, node certificates and reconciling the Raft voters.
//! - `backup`: copies the data of all Raft groups, and builds new stores from a copy.
//! - `api`: control requests from other nodes and queries from operators.
//! - `lifecycle`: starting and stopping incarnations; this core's own join, leave and recovery.
//! - `bootstrap`: creating a cluster, or finding one to join on first start.
//! - `node`: the [`CoreNode`] handle.
//! - `fuzzing`: entry points for fuzzing the peer protocol.

mod api;
mod backup;
mod bootstrap;
mod clock;
mod config;
mod feed;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod health;
mod leader_task;
mod lease;
mod lifecycle;
mod local;
mod membership;
mod message_log;
mod metrics;
mod node;
mod peers;
mod raft;
mod runtime;
#[cfg(test)]
mod samples;
mod scrub;
mod sessions;
mod state;
mod threads;
mod watermark;

pub use api::queries::{ClusterReport, QueryError};
pub use backup::create::BackupStream;
pub use backup::export::RaftGroup;
pub use backup::file::{BackupError, BackupHeader};
pub use backup::offline::{OfflineBackup, OfflineError, StoppedCore};
pub use backup::omission::{Omission, Part};
pub use backup::rebuild::Contents;
pub use backup::restore::{VerifiedBackup, check_backup_integrity, restore_backup, verify_backup};
pub use bootstrap::bootstrapper::{BootstrapStatus, ProbeOutcome};
pub use bootstrap::init::InitError;
pub use clock::{SystemClock, TimeSource};
pub use config::{CompactionConfig, CoreConfig, CoreLimits, StorageLimits};
pub use lifecycle::active_member::SyncGeneration;
pub use lifecycle::join::JoinOptions;
pub use lifecycle::recovery::{GroupPlan, RecoveryError, RecoveryPlan};
pub use lifecycle::tenure::Tenure;
pub use local::bootstrap_mode::{BootstrapDiscovery, BootstrapMode};
pub use local::context::NodeSettings;
pub use local::declarations::{Declarations, DeclaredNames};
pub use local::error::NodeError;
pub use local::identity::{
    Candidacy, Founding, MemberStage, Membership, MembershipState, NodeIdentity, PendingJoin,
};
pub use local::platform::{DiskError, DiskSpace, DiskUsage, FaultPoint, Platform};
pub use membership::join_error::JoinError;
pub use membership::operation::{
    LeaveError, MembershipOperation, OperationError, OperationProgress, OperationStep,
};
pub use message_log::objects::accounts::MAX_PUBLISHER_NAME_BYTES;
pub use message_log::retention::drops::{BacklogLoss, DropCause};
pub use message_log::retention::lost::{LostByHolder, LostMessages};
pub use message_log::retention::total_backlog::ShardBacklog;
pub use metrics::{
    CoreMetrics, ProposalMetrics, RaftLatencies, ReplicaProgress, Role, ShardMetrics, VoterHealth,
};
pub use node::core_node::{CoreNode, Phase};
pub use quorate_model::protocol::control::{DiskState, NodeReport};
pub use quorate_transport::{Link, LinkError, MemoryNetwork};
pub use raft::io_mode::{IoMode, SyncHook};
pub use raft::membership::{FormError, MembershipError};
pub use raft::propose::proposer::{Committed, ProposeError};
pub use raft::read::reader::{Read, ReadError, Stale};
pub use raft::replica::StartError;
pub use raft::supervisor::CoreFailure;
pub use raft::types::{Outcomes, TypeConfig};
pub use runtime::{RaftRuntime, TaskContext, random_u64, set_context_provider, spawn};
pub use scrub::discard::{DiscardError, DiscardMode};
pub use scrub::status::{Mismatch, ScrubStatus, Unrepaired};
pub use state::core::Core;
pub use state::observer::{ApplyObserver, NoObserver};
pub use threads::Threads;
