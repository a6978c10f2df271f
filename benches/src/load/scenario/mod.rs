//! The load scenarios of `quorate-bench`. Each subcommand is an options struct whose `run` method
//! returns a report.
//!
//! - Messages: `throughput`, `latency`, `devices`, `million_filters`.
//! - Connections and subscriptions: `connect`, `login`, `idle`, `subscribe`.
//! - Persistent sessions: `reconnect`, `offline_sessions`, `backlog`, `fleet`.
//! - Streams: `replay`.
//! - Across cluster nodes: `takeover`, `visibility`.
//! - The Open MQTT Benchmark Suite: `open_suite`.
//! - Isolation: `abuse`, with its well-behaved client in `victim`.
//!
//! The private modules are helpers: `plan` sets up publishers and subscribers, and `client_group`
//! drives clients that exchange no messages.

pub mod abuse;
pub mod backlog;
mod client_group;
pub mod connect;
pub mod devices;
pub mod fleet;
pub mod idle;
pub mod latency;
pub mod login;
pub mod million_filters;
pub mod offline_sessions;
pub mod open_suite;
mod plan;
pub mod reconnect;
pub mod replay;
pub mod subscribe;
pub mod takeover;
pub mod throughput;
mod victim;
pub mod visibility;
