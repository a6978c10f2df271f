//! Integration tests of the discovery strategies, linked as one binary.
//!
//! - `kubernetes`: the `k8s` strategy, against a fake API server.
//! - `multicast`: the `mcast` strategy, on the loopback interface.
//! - `real_servers`: the `dns` and `etcd` strategies, against real BIND and etcd processes.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod kubernetes;
mod multicast;
mod real_servers;

use quorate_discovery::{DiscoveryError, Strategy};

/// Runs a lookup and returns the sorted addresses.
async fn find_addresses(strategy: &dyn Strategy) -> Vec<String> {
    let mut addresses = strategy.find().await.unwrap().addresses;
    addresses.sort_unstable();
    addresses
}

async fn find_error(strategy: &dyn Strategy) -> DiscoveryError {
    strategy.find().await.unwrap_err()
}

#[track_caller]
fn assert_error(error: &DiscoveryError, message_start: &str, hint_part: &str) {
    assert!(error.message.starts_with(message_start), "{error:?}");
    let hint = error.hint.as_ref().unwrap();
    assert!(hint.contains(hint_part), "{error:?}");
}
