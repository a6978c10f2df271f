//! Leases and the visibility watermark, on the cores.
//!
//! - `agent`: runs on every core; renews leases and reports progress, also for its replicants.
//! - `service`: the leader's side, which grants leases and expires them.
//! - `table`: the leader's record of lease deadlines and progress.
//!
//! See `docs/design/membership.md` for leases, and `docs/design/subscription-visibility.md` for the
//! watermark.

pub(crate) mod agent;
pub(crate) mod service;
pub(crate) mod table;
