//! The wire format of RPCs between Raft members.
//!
//! openraft's types have no stable layout, so each has a mirror type here. Tests compare the
//! encoding with golden files, so that it cannot change by accident. Everything received from a
//! peer is checked against openraft's assumptions before it reaches openraft.
//!
//! - `message`: requests, responses and their framing.
//! - `raft`: the mirror types and their conversions.
//! - `check`: validation of received messages.

pub(crate) mod check;
pub(crate) mod message;
pub(crate) mod raft;

#[cfg(test)]
mod golden_tests;
