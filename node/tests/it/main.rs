//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

#[path = "../../../broker/tests/it/support/client.rs"]
#[allow(dead_code)]
mod client;
mod client_commands;
mod client_count;
mod clients;
mod cluster;
mod commands;
mod common;
mod config;
mod cookie;
mod corruption;
mod crash_points;
mod data_dir;
mod dev;
mod fleet;
mod hostile;
mod malice;
mod own_pki;
mod packet_order;
mod quic_listener;
mod refusals;
mod rotation;
mod support;
mod tiers;
mod together;
mod usage;
mod way;
