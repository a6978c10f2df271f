//! Both sides of the lease protocol.
//!
//! - `supporter`: the promises that one core has made. No I/O; time is an argument.
//! - `tally`: the responses that one node has received. No I/O.
//! - `holder`: the task that acquires and renews a node's lease.
//!
//! See `docs/design/liveness.md` for the protocol and its invariants.

mod drift;
mod holder;
mod supporter;
mod tally;

pub use drift::UptimeSample;
pub use holder::{Fitness, LeaseHolder, LeaseHost};
pub use supporter::{SupportedLease, Supporter};
pub use tally::Tally;
