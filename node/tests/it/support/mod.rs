//! The fixtures of `quorate-test-support`, and those that only the node's tests need.

pub(crate) mod assertions;
pub(crate) mod raw_quic;
pub(crate) mod stub_replicant;

pub(crate) use quorate_test_support::command::signal;
pub(crate) use quorate_test_support::wait::block_on_timeout;
pub(crate) use quorate_test_support::{ca, client, cluster, load, node, ports, quic, wait, writer};
