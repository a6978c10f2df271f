//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod client_commands;
mod client_count;
mod clients;
mod cluster;
mod commands;
mod common;
mod config;
mod cookie;
mod crash_points;
mod data_dir;
mod dev;
mod hostile;
mod malice;
mod own_pki;
mod quic_listener;
mod refusals;
mod rotation;
mod support;
mod tiers;
mod together;
mod usage;
