//! Whole nodes of both tiers with their brokers, and MQTT clients: everything that a cluster
//! is, on the simulated network.
//!
//! ```text
//! seed -> plan -> cluster: steps turmoil and the clients, applies faults
//!                   |                      |
//!                 machine -> process: core or replicant, and its broker's reactors,
//!                   |                      |      turned one after the other
//!                 identity, stores       client: real MQTT over a pair of sockets
//!                                          |
//!                                        oracle: trace, history, invariants
//! ```

pub mod client;
pub mod cluster;
pub mod convergence;
pub mod event;
pub mod feed_lag;
pub mod history;
pub mod invariants;
pub mod machine;
pub mod observer;
pub mod oracle;
pub mod plan;
pub mod process;
pub mod reach;
pub mod settings;
pub mod world;
