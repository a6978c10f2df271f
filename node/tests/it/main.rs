//! Process-level tests of the `quorate` binary, linked as one test executable.
//!
//! Each module covers one subject. Shared code is in `support` (real node processes and clusters),
//! `common` (running CLI commands, and a scripted admin API server) and `client` (a blocking MQTT
//! client, shared with the broker's tests).

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

mod abuse;
mod book;
mod bootstrap;
mod ca_rotation;
#[path = "../../../broker/tests/it/support/client.rs"]
#[allow(dead_code)]
mod client;
mod client_commands;
mod clients;
mod cluster;
mod cluster_commands;
mod common;
mod config;
mod connector;
mod cookie;
mod corruption;
mod crash_points;
mod data_dir;
mod dev;
mod external_ca;
mod fleet;
mod monitoring;
mod packet_order;
mod quic_listener;
mod refusals;
mod support;
mod two_tier;
mod udp_attacks;
mod usage;
