//! The fixtures of `quorate-test-support`, and fixtures specific to the node's tests.

pub(crate) mod assertions;
pub(crate) mod mosquitto;
pub(crate) mod mqtt;
pub(crate) mod raw_quic;
pub(crate) mod scripted_node;
pub(crate) mod scripted_provider;
pub(crate) mod stub_replicant;

pub(crate) use quorate_test_support::{
    ca, client, cluster, command, load, node, ports, quic, wait, writer,
};
