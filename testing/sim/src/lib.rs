//! Deterministic simulator for Quorate. It runs production code on a simulated network, disk and
//! clock, injects faults and checks invariants. The same seed always produces the same run.
//!
//! A *core* is a node that takes part in Raft. A *replicant* follows the cluster state from a core
//! and serves MQTT clients. A *mutant* is a deliberate bug that the checks must detect.
//!
//! | Scenario | Flag | What runs |
//! | --- | --- | --- |
//! | Raft | none | Bare Raft cores with a read/write workload, over a minimal datagram transport. |
//! | membership | `--membership` | Complete cores that join, leave and change address, over QUIC. |
//! | full cluster | `--full-cluster` | Cores and replicants with their brokers, and MQTT clients. |
//! | bootstrap | tests only | The state machine by which new cores agree to form one cluster. |
//!
//! The last three are in `membership`, `full_cluster` and `bootstrap`. The Raft scenario is at the
//! top level:
//!
//! ```text
//! seed -> plan -> cluster: steps turmoil, applies faults
//!                    |
//!                  node: core, workload -> event -> oracle: trace, history, journal,
//!                                                     |     invariants, checkers
//!                  runner: shrinks failing plans <----+
//! ```
//!
//! A *plan* is the schedule of one run, including its faults, and turmoil is the crate that
//! simulates the hosts and network. The *oracle* receives every event. It keeps a hash of all
//! events (`trace`), the client operations (`history`) and the committed values (`journal`).
//! `observer` reports applied Raft entries to the oracle, `coverage` counts how often runs reach
//! events such as elections, and `object_names` maps the workload's numbered objects to keys in the
//! cluster state.
//!
//! The scenarios share `simulation` (turmoil setup), `runtime` (task context), `fault`, `clock`,
//! `cpu`, `disk`, `process_disk`, `machine_storage` and `runner`.
#![allow(unexpected_cfgs)] // `tokio_unstable` is set through RUSTFLAGS, unknown to the lint

#[cfg(not(any(tokio_unstable, doc, doctest)))]
compile_error!(
    "the simulator needs RUSTFLAGS=\"--cfg tokio_unstable\", as set in .cargo/config.toml, \
     so that turmoil can seed tokio's select!"
);
pub mod bootstrap;
pub mod checkers;
pub mod clock;
pub mod cluster;
pub mod coverage;
pub mod cpu;
pub mod disk;
pub mod event;
pub mod fault;
pub mod full_cluster;
pub mod history;
pub mod invariants;
pub mod journal;
pub mod machine_storage;
pub mod membership;
pub mod network;
pub mod node;
pub mod object_names;
pub mod observer;
pub mod oracle;
mod panics;
pub mod plan;
pub mod plan_file;
pub mod process_disk;
pub mod runner;
pub mod runtime;
pub mod simulation;
pub mod trace;
pub mod workload;
