//! Integration tests of the node-to-node transport over loopback sockets, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod calls;
mod cancellation;
mod common;
mod hostile;
mod one_way;
mod refusals;
mod relay;
