//! Starts and stops a core's incarnations, and moves it into and out of clusters.
//!
//! ```text
//! Fresh ── form ──> InCluster (Forming -> Member) ── join ──> InCluster (Joining -> Member)
//!                    └── leave or removal ──> Removed ── join or init ──> InCluster ...
//! ```
//!
//! - `active_member`: wires the Raft groups, transport, services and tasks of one incarnation.
//! - `registration`: registers an incarnation with the cluster and detects its end.
//! - `leader_logging`: logs leader changes and loss of the leader.
//! - `driver`: `Lifecycle`, which owns the current incarnation and reacts to its end.
//! - `application`: connects to a core to request admission.
//! - `join`, `leave`: this core's side of a join or leave.
//! - `repair`: rejoins under a new node ID when a store is damaged.
//! - `tenure`: stops the users of one cluster before the core enters the next.
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

pub(crate) mod active_member;
mod application;
pub(crate) mod driver;
pub(crate) mod join;
mod leader_logging;
pub(crate) mod leave;
pub(crate) mod recovery;
pub(crate) mod registration;
pub(crate) mod repair;
pub(crate) mod shard_host;
pub(crate) mod tenure;
