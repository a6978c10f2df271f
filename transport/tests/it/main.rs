//! Integration tests of the node-to-node transport over loopback sockets, linked as one binary.
//!
//! - `calls`: RPCs between nodes: message sizes, addressing, reconnection and access control.
//! - `cancellation`: an RPC that the caller abandons stops running on the server.
//! - `one_way`: streams that carry data in one direction only.
//! - `relay`: such streams between two nodes that can reach each other only through a third.
//! - `refusals`: connections that must be refused or fail, and the reasons reported for them.
//! - `hostile`: garbage, connection floods and protocol violations on a node's UDP port.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod calls;
mod cancellation;
mod hostile;
mod one_way;
mod refusals;
mod relay;
