//! The replicant role: a node that serves MQTT clients without being a Raft member. It replicates
//! the *cluster view* (the part of the cluster state that it needs, such as members and routes)
//! from one *core* (a Raft member), its *upstream*, and proposes changes through that core. It may
//! serve clients only while it holds a *lease*, a time-limited permission from the Raft leader.
//!
//! ```text
//! seed addresses ──> join ──> Membership on disk ──> Transport
//!
//! replication ── poll ──> upstream ── update ──> ViewReplica ──> ViewObserver (the broker)
//!      `── on failure: switch to another core, or restore from a snapshot
//!
//! proposer ── commands ──> upstream ──> leader
//! ```
//!
//! Start with [`Replicant::start`]. The modules:
//!
//! - `node`, `inner`: the public handle and the state behind it.
//! - `lifecycle`, `join`, `registration`, `certificate`: becoming and staying a member.
//! - `replication`, `core_selector`, `view_replica`: replicating the view.
//! - `lease`, `readiness`: whether the node may serve clients.
//! - `proposer`: proposing changes to the cluster state.
//! - `log`: requests to the message log, in which the cores store messages for persistent sessions.
//! - `identity`: what is stored on disk.
//! - `observer`, `platform`: traits that the embedding process implements.

mod certificate;
mod core_selector;
mod identity;
mod inner;
mod join;
mod lease;
mod lifecycle;
mod log;
mod node;
mod observer;
mod platform;
mod proposer;
mod readiness;
mod registration;
mod replication;
mod view_replica;

pub use identity::{Membership, ReplicantIdentity};
pub use join::JoinError;
pub use node::{Replicant, ReplicantError, ReplicantSettings};
pub use observer::ViewObserver;
pub use platform::{DiskError, Platform};
pub use proposer::{Committed, ProposeError};
pub use readiness::Readiness;
