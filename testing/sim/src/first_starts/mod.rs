//! Cores that start for the first time, and find each other bit by bit: the rules of
//! `quorate_model::cluster::rules::Forming` under all that can happen to messages, processes and disks.
//!
//! ```text
//! seed -> plan: who starts when, who is found by whom, what fails
//!           `- run: rounds of questions and answers, as events in the order of time
//!                `- never two clusters; one in the end
//! ```
//!
//! Nothing here is awaited, so that a run takes a millisecond. The same rules with real nodes and
//! real connections are in `node/tests/it/together`.

mod node;
pub mod plan;
mod run;

pub use run::{FirstOutcome, run};
