//! Integration tests of the broker, linked as one binary.
//!
//! They run a real broker on loopback sockets against an in-memory cluster (see `support`).
//! `conformance` checks the normative statements of the MQTT standard; each other module covers one
//! feature. The less obvious ones are:
//!
//! - `authentication`: MQTT 5 enhanced authentication with SCRAM, as opposed to `passwords`.
//! - `bridges`: clients that are themselves brokers (a Mosquitto extension).
//! - `broken_invariant`: a violated internal invariant stops the broker.
//! - `catch_up`: persistent sessions that resume with a large backlog.
//! - `external_auth`: authentication by JWT and by an HTTP backend.
//! - `observability`: client events, statistics, traces and the queries of the admin API.
//! - `operator`: broker-wide settings such as bans.
//! - `ownership`: takeovers between nodes, and wills that must outlast a failure.
//! - `overload`: temporary failures, floods, memory pressure, lost messages and health.
//! - `peers`: messages forwarded by other nodes, and losing contact with the cluster.
//! - `reactors`: a broker with several event-loop threads.
//! - `replays`: bulk deliveries of retained or retransmitted messages.
//! - `retained_order`: races between publishing a retained message and subscribing to its topic.
//! - `tail_batches`: a read of the message log that takes several turns to deliver.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod authentication;
mod authorization;
mod bridges;
mod broadcasts;
mod broken_invariant;
mod catch_up;
mod conformance;
mod external_auth;
mod observability;
mod operator;
mod overload;
mod ownership;
mod packet_order;
mod passwords;
mod peers;
mod persistent_sessions;
mod quic;
mod quotas;
mod reactors;
mod replays;
mod retained_order;
mod smoke;
mod support;
mod tail_batches;
mod tenants;
mod transports;
mod will_order;
