//! Runs a *worker* for each sink and source that is assigned to this node.
//!
//! Every node derives the assignment from its own view, so two can briefly run the same connector.
//! That repeats messages, but neither loses nor reorders their first copies: each worker starts at a
//! committed position, proceeds in order, and commits only what it has finished itself.
//!
//! - `supervisor`: starts and stops the workers.
//! - `sink`, `source`: one worker.
//! - `sink_log`: the requests to the object shard, which all sinks of the node share.
//! - `retry`: a worker's status and backoff.
//! - `progress`: the partly sent messages that a sink's next worker continues.
//! - `roll_call`: makes up for the client events that a sink has missed.
//! - `host`, `directory`, `birth_store`: what the node provides.

mod birth_store;
mod directory;
#[cfg(test)]
mod fixture;
mod host;
mod progress;
mod retry;
mod roll_call;
mod sink;
mod sink_log;
mod source;
mod supervisor;

pub use birth_store::BirthStore;
pub use directory::{ClientDirectory, ClientEpochs, ClientPage, ConnectedClient};
pub use host::Host;
pub use retry::{State, Status};
pub use source::UNPUBLISHABLE;
pub use supervisor::Workers;
