//! A *synthetic replicant*: the production replicant and transport, without a broker or clients. It
//! sends the cores what a broker would for millions of persistent sessions.
//!
//! It has no live subscriptions, so no peer forwards messages to it. Admin queries get an empty
//! response at once, so they report the node as unreachable without waiting for it.
//!
//! - `sessions`: decides which commands to propose, without I/O.
//! - `input`: the requests on stdin, and the other events that the driver handles.
//! - `host`: what the replicant needs from its process.
//! - `log`: reads the message log.
//! - `driver`, `cli`: the event loop and the command line.

pub(crate) mod cli;
mod driver;
mod host;
mod input;
mod log;
mod sessions;
