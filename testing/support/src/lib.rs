//! Clients and fixtures shared by the integration tests. They panic on anything unexpected.
//!
//! The unit tests of a crate that this one depends on cannot use it: they are compiled against a
//! separate copy of that crate, whose types differ. Fault injection is in `quorate-faults`, because
//! the `jepsen` harness needs it without linking the server's crates.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

pub mod ca;
pub mod client;
pub mod cluster;
pub mod command;
pub mod load;
pub mod node;
pub mod quic;
pub mod scram;
pub mod servers;
pub mod transport;
pub mod wait;
pub mod writer;

pub use quorate_faults::ports;
