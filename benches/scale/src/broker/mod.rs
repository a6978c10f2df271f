//! `quorate-scale broker`: one broker with millions of connections, and its core, in one process.
//!
//! ```text
//! Fleet <-- MQTT bytes --> Network <--> reactors <-- ControlPlane --> core --> disk
//! ```
//!
//! - `cli`, `options`: the phases of a run, and the command line.
//! - `fleet`: the clients, which check what they receive.
//! - `node`, `platform`: the broker and the core.
//! - `network`: the connections, which need no file descriptors.
//! - `meter`: CPU time and memory.

pub(crate) mod cli;
mod fleet;
mod meter;
mod network;
mod node;
pub(crate) mod options;
mod platform;
