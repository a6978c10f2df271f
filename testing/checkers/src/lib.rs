//! Checks a recorded history of a cluster run against the properties that Quorate guarantees.
//!
//! - [`history`]: the events of a run, stored as JSON lines.
//! - `indexed`: the same events grouped into connections, sessions, messages and faults.
//! - [`objects`]: streams, queues and sinks in a history, and how their test clients behave.
//! - `properties`: one checker per property; each reports human-readable violations.
//! - [`linearizable`]: general-purpose linearizability checkers.
//! - [`rng`]: the seeded random number generator from which test plans are generated.
//!
//! The fault-injection harness in `jepsen/` and the simulator both check their runs with this
//! crate. It is pure: the same history always produces the same verdict.

pub mod history;
pub mod indexed;
pub mod linearizable;
pub mod objects;
pub mod properties;
pub mod rng;
#[cfg(test)]
mod script;
mod topics;
