//! The full-cluster simulation (`--full-cluster`): cores (Raft nodes), replicants (non-Raft nodes),
//! their brokers and MQTT clients run in one thread on a simulated network (turmoil) while faults
//! are injected. A seed determines the whole run.
//!
//! - `plan` generates the nodes, clients and faults from a seed; `cluster` executes the plan and
//!   uses `convergence` to decide when the cluster has recovered.
//! - `machine` is a host that survives crashes, `process` is the node running on it and `settings`
//!   is that node's configuration. `world` holds the state that all of them share.
//! - `client` speaks real MQTT to a broker over a Unix socket pair.
//! - Clients and each core's `observer` report an `event` stream to the `oracle`, which builds the
//!   `history`, counts `coverage` and checks the `invariants`.
//! - `feed_lag` reuses the cluster to benchmark replication from cores to replicants.

pub mod client;
pub mod cluster;
pub mod convergence;
pub mod coverage;
pub mod event;
pub mod feed_lag;
pub mod history;
pub mod invariants;
pub mod machine;
pub mod observer;
pub mod oracle;
pub mod plan;
pub mod process;
pub mod settings;
pub mod world;
