//! Runs a *worker* for each sink and source that is assigned to this node.
//!
//! Every node derives the assignment from its own view, so two can briefly run the same connector.
//! That repeats messages, but neither loses nor reorders their first copies: each worker starts at a
//! committed position, proceeds in order, and commits only what it has finished itself.
//!
//! - `supervisor`: starts and stops the workers.
//! - `sink`, `source`: one worker.
//! - `lookahead`: frees the messages that a sink's rule excludes, while its worker is behind.
//! - `sink_log`: the requests to the object shard, which all sinks of the node share.
//! - `retry`: a worker's status and backoff.
//! - `host`: what the node provides.

#[cfg(test)]
mod fixture;
mod host;
mod lookahead;
mod retry;
mod sink;
mod sink_log;
#[cfg(test)]
mod sink_tests;
mod source;
mod supervisor;
#[cfg(test)]
mod tests;

pub use host::Host;
pub use retry::{State, Status};
pub use supervisor::{Workers, assigned_node};
