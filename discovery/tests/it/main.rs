//! Integration tests of the discovery strategies, with which a node finds the addresses of the
//! cluster's Raft members. They are linked as one binary.
//!
//! - `kubernetes`: the `k8s` strategy, against a fake API server.
//! - `multicast`: the `mcast` strategy, on the loopback interface.
//! - `real_servers`: the `dns` and `etcd` strategies, against real BIND and etcd processes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod kubernetes;
mod multicast;
mod real_servers;
