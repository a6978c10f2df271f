//! Election behaviour that openraft 0.9 lacks or gets wrong.
//!
//! - `campaign`: starts an election after rejecting a candidate with a stale log.
//! - `check_quorum`: pauses the heartbeats of a leader that has lost its quorum.
//! - `higher_vote`: passes higher votes from responses to openraft without crashing it.
//! - `leader_transfer`: takes over leadership at the current leader's request.
//! - `restored_leader`: keeps reads linearizable when a leader restarts within its term.

pub(crate) mod campaign;
pub(crate) mod check_quorum;
pub(crate) mod higher_vote;
pub(crate) mod leader_transfer;
pub(crate) mod restored_leader;
