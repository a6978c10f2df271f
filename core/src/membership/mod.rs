//! What a running core does to keep the cluster's membership, and its own, up to date.
//!
//! The member table in the replicated state is the source of truth; the leader adjusts the Raft
//! voters and learners to match it.
//!
//! - `founding`: the credentials and the first entry of a new cluster.
//! - `admission`: the cluster's side of a join.
//! - `promotion`: the last stage of this core's own join.
//! - `removal`, `autoclean`: the leader's side of a leave, and removal of members that stay down.
//! - `awaited_cores`: ends a new cluster's wait for its expected cores.
//! - `reconciler`: the leader's task that changes the Raft membership.
//! - `operation`, `join_error`: the progress and errors of a join or leave, as shown to operators.
//! - `certificates`: certificate renewal and CA rotation.
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

pub(crate) mod admission;
pub(crate) mod autoclean;
pub(crate) mod awaited_cores;
pub(crate) mod certificates;
pub(crate) mod founding;
pub(crate) mod join_error;
pub(crate) mod operation;
pub(crate) mod promotion;
pub(crate) mod reconciler;
pub(crate) mod removal;
