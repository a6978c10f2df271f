//! Adding nodes to a cluster and removing them.
//!
//! The member table in the replicated state is the source of truth; the leader adjusts the Raft
//! voters and learners to match it.
//!
//! - `join`, `join_error`, `promotion`: the side of a joining core (a node that runs Raft), from
//!   its request to becoming a voter.
//! - `admission`: the cluster's side of a join.
//! - `leave`: voluntary and forced removal.
//! - `operation`: progress of a join or leave, as shown to operators.
//! - `reconciler`: the leader's task that changes the Raft membership.
//! - `autoclean`: automatic removal of members that stay down.
//! - `certificates`: certificate renewal and CA rotation.
//! - `peer_sync`: keeps the transport's list of other nodes up to date.
//! - `names`: member names for human-readable messages.

pub(crate) mod admission;
pub(crate) mod autoclean;
pub(crate) mod certificates;
pub(crate) mod join;
pub(crate) mod join_error;
pub(crate) mod leave;
pub(crate) mod names;
pub(crate) mod operation;
pub(crate) mod peer_sync;
pub(crate) mod promotion;
pub(crate) mod reconciler;
