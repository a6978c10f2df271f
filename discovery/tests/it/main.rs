//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod kubernetes;
mod multicast;
mod real_servers;
mod servers;
