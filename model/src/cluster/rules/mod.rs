//! Decisions about members, tokens and claims, as functions of what is known.
//! `apply` uses those that every replica must take alike; the control plane asks
//! the others before it proposes anything, and some of these too.

mod autoclean;
mod claim;
mod forming;
mod join;
mod leave;
mod proposing;
mod slot;
mod tier;
mod token;

pub use autoclean::{AutocleanPolicy, to_forget};
pub use claim::{ClaimRefusal, check_claim, check_release, is_fenced};
pub use forming::{BootstrapAction, BootstrapState, ProbeRound, WaitReason, may_promise};
pub use join::{JoinRefusal, check_join};
pub use leave::{LeaveRefusal, VoterHealth, check_force_leave, check_leave};
pub use proposing::may_replicant_propose;
pub(crate) use slot::{lowest_free_slot, misplaced};
pub use tier::{RaftMembership, ReconcileStep, next_step};
pub use token::{TokenRefusal, check_token};
