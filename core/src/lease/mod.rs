//! Leases, on the cores.
//!
//! - `observer`: tells this core's supporter and its own lease holder of changes to the members.
//! - `service`: serves renewals and withdrawals.
//! - `host`: lets a core that serves clients hold a lease itself.
//! - `detector`: the leader's task that suspends silent nodes, and later marks them down.
//!
//! See `docs/design/liveness.md` for the protocol and its invariants.

pub(crate) mod detector;
pub(crate) mod host;
pub(crate) mod observer;
pub(crate) mod service;
