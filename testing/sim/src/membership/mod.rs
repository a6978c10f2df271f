//! The core membership simulation (`--membership`): complete cores (Raft nodes), with real QUIC and
//! TLS, run on a lossy simulated network (turmoil) and on disks that lose power. Meanwhile
//! simulated operators add and remove nodes, change their addresses and rotate the certificate
//! authority. A seed determines the whole run.
//!
//! - `plan` generates the admin actions, faults and crash points from a seed; `cluster` executes
//!   the plan and uses `convergence` to decide when the cluster has recovered.
//! - `machine` is a host that survives crashes and `process` is the node running on it, configured
//!   by `settings`, `environment`, `socket` and `discovery`. `world` holds the shared state.
//! - `operator`, `admin_client` and `ca_rotator` administer the nodes, coordinated by
//!   `admin_state`.
//! - `settings_workload` and `log_workload` generate writes; `log_checker` verifies the message
//!   log, the replicated store of messages for persistent MQTT sessions.
//! - Each node's `observer` reports an `event` stream to the `oracle`, which counts `coverage` and
//!   checks the `invariants`.

pub mod admin_client;
pub mod admin_state;
pub mod ca_rotator;
pub mod cluster;
pub mod convergence;
pub mod coverage;
pub mod discovery;
pub mod environment;
pub mod event;
pub mod invariants;
pub mod log_checker;
pub mod log_workload;
pub mod machine;
pub mod observer;
pub mod operator;
pub mod oracle;
pub mod plan;
pub mod process;
pub mod settings;
pub mod settings_workload;
pub mod socket;
pub mod world;
