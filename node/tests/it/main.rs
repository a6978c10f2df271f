//! Process-level tests of the `quorate` binary, linked as one test executable.
//!
//! Command line:
//!
//! - `usage`: usage errors, help and shell completions.
//! - `config`: `quorate config`, which checks and prints the configuration.
//! - `dev`: `quorate dev`, which starts a temporary local cluster.
//! - `client_commands`: the commands that manage MQTT clients, sessions, routes and bans.
//! - `cluster_commands`: the commands that manage the cluster, its nodes and its join tokens.
//! - `object_commands`: the commands for streams, queues and delayed messages.
//! - `pub_sub`: `quorate pub`, `sub` and `retained` against a real node.
//! - `book`: generates the reference pages in `docs/`, and runs the tutorial's commands.
//!
//! Membership and certificates:
//!
//! - `bootstrap`: new nodes discover each other and form exactly one cluster.
//! - `cookie`: joining with a secret that all nodes share, instead of a join token.
//! - `refusals`: the errors for a start, join or leave that a node must refuse.
//! - `ca_rotation`, `external_ca`: replacing the built-in certificate authority, and using the
//!   operator's own.
//!
//! Faults and attacks:
//!
//! - `cluster`: cores lose no acknowledged write when they join, leave or lose their disk.
//! - `two_tier`: clusters of cores and replicants under real signals and disk faults.
//! - `crash_points`: a crash at each step of a join or leave.
//! - `corruption`: a core that has lost acknowledged data refuses to start.
//! - `abuse`: abusive MQTT clients cannot exhaust a node's memory or lock out other clients.
//! - `udp_attacks`: unauthenticated attacks on the node-to-node port.
//!
//! MQTT and operation:
//!
//! - `clients`: interoperability with third-party MQTT clients, such as Mosquitto and Paho.
//! - `packet_order`: a client's packets take effect in the order in which it sent them.
//! - `quic_listener`: MQTT over QUIC.
//! - `admin_handlers`: the admin API endpoints that no other test calls on a real node.
//! - `diagnosis`: what `quorate client show` finds for broken clients.
//! - `monitoring`: the status, readiness and metrics that a node reports.
//! - `observability`: traces, searches, alarms and client events across the nodes of a cluster.
//! - `operations`: backup, recovery, drain, rebalancing and live configuration.
//! - `production_check`: the findings of `quorate cluster check`, and their remedies.
//! - `data_dir`: file permissions in the data directory, and an unwritable log.
//!
//! `support` holds the fixtures.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

mod abuse;
mod admin_handlers;
mod book;
mod bootstrap;
mod ca_rotation;
mod client_commands;
mod clients;
mod clocks;
mod cluster;
mod cluster_commands;
mod config;
mod connectors;
mod cookie;
mod corruption;
mod crash_points;
mod data_dir;
mod dev;
mod diagnosis;
mod external_ca;
mod message_log;
mod monitoring;
mod object_commands;
mod observability;
mod operations;
mod packet_order;
mod paging;
mod production_check;
mod pub_sub;
mod quic_listener;
mod refusals;
mod refused_connections;
mod security;
mod support;
mod two_tier;
mod udp_attacks;
mod usage;
