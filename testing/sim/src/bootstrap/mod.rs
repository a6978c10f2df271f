//! Bootstrap scenario: a discrete-event simulation of new cores (Raft nodes) that discover each
//! other gradually and must agree on one cluster.
//!
//! It runs the real `BootstrapState` state machine under message loss, partitions and crashes, and
//! checks that two clusters never form and that all cores eventually join one. Nothing is async, so
//! a run takes about a millisecond. The `node` crate's integration tests cover the same protocol
//! with real nodes and connections.
//!
//! - `plan`: start times, discovery times and faults, generated from a seed.
//! - `node`: the durable and volatile state of one node.
//! - `run`: the event loop and the checks.

mod node;
pub mod plan;
mod run;

pub use run::{BootstrapOutcome, run};
