//! Decides from what was seen of a cluster whether it kept its promises.
//!
//! ```text
//! history: lines of JSON ─> story: connections, sessions, messages, nodes, faults
//!                              └─> promises, a file each ─> violations, in plain words
//! ```
//!
//! The harness in `jepsen/` judges its runs with it. The simulator, which sees the cluster from
//! within, uses the [`linearizable`] part. Pure: the same history gets the same verdict.

pub mod history;
pub mod linearizable;
pub mod promises;
pub mod rng;
#[cfg(test)]
mod script;
pub mod story;
mod topics;
