//! The replicant role: a node that serves MQTT clients without being a Raft member. It replicates
//! the *cluster view* (the part of the cluster state that it needs, such as members and routes)
//! from one core, its *upstream*, and proposes changes through that core. It may serve clients only
//! while it holds a *lease*, a time-limited permission from a majority of the cores.
//!
//! ```text
//! seed addresses ──> join ──> Membership on disk ──> Transport
//!
//! replication ── subscribe ──> upstream ── update ──> ViewReplica ──> ViewObserver (the broker)
//!      `── on failure: switch to another core, or restore from a snapshot
//!
//! proposer ── commands ──> upstream ──> leader
//! ```
//!
//! Start with [`Replicant::start`]. The modules, from the lowest layer up; a module imports only
//! from those listed before it:
//!
//! - `core_selector`, `readiness`, `reports`, `view_replica`: decisions, without I/O.
//! - `identity`, `observer`, `platform`, `settings`: what is stored on disk, and what the
//!   embedding process supplies.
//! - `identity_store`, `view`, `upstream`, `status`: the owners of the node's state.
//! - `proposer`, `log`, `services`: requests to the cluster state and to the message log, and
//!   requests from other nodes.
//! - `join`, `registration`, `certificate`, `replication`, `lease_host`: becoming and staying a
//!   member.
//! - `lifecycle`, `node`: the main task and the public handle.

mod certificate;
mod core_selector;
mod identity;
mod identity_store;
mod join;
mod lease_host;
mod lifecycle;
mod log;
mod node;
mod observer;
mod platform;
mod proposer;
mod readiness;
mod registration;
mod replication;
mod reports;
mod services;
mod settings;
mod status;
mod upstream;
mod view;
mod view_replica;

pub use identity::{Membership, ReplicantIdentity};
pub use join::JoinError;
pub use node::Replicant;
pub use observer::ViewObserver;
pub use platform::{DiskError, Platform};
pub use readiness::Readiness;
pub use settings::{ReplicantError, ReplicantSettings};
pub use upstream::ProposeError;
