//! (module documentation missing)

pub(crate) mod campaign;
pub(crate) mod check_quorum;
pub(crate) mod higher_vote;
pub(crate) mod leader_transfer;
pub(crate) mod restored_leader;
