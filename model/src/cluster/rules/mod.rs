//! Membership and ownership rules, as pure functions.
//!
//! Rules that every replica must evaluate identically are called by the state machine. Cores also
//! use the rules to decide which commands to propose.
//!
//! - `bootstrap`: how new cores agree on which of them creates the cluster.
//! - `join`, `token`: admitting a node.
//! - `leave`, `autoclean`: removing a node without losing the quorum.
//! - `reconcile`: moving the Raft voters and learners towards the member table.
//! - `claim`: which node owns an MQTT client ID.

mod autoclean;
mod bootstrap;
mod claim;
mod join;
mod leave;
mod reconcile;
mod token;

pub use autoclean::{AutocleanPolicy, members_to_autoclean};
pub use bootstrap::{BootstrapAction, BootstrapState, ProbeRound, WaitReason, may_promise};
pub use claim::{is_fenced, may_claim, may_release};
pub use join::{JoinRefusal, check_join};
pub use leave::{LeaveRefusal, VoterHealth, check_force_leave, check_leave, check_room_to_leave};
pub use reconcile::{RaftMembership, ReconcileStep, next_step};
pub use token::{TokenRefusal, check_token};
