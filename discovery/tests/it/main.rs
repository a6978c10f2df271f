//! Integration tests for the discovery strategies, linked as one binary. `servers` holds the DNS,
//! etcd and Kubernetes servers that they run against.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod kubernetes;
mod multicast;
mod real_servers;
mod servers;
