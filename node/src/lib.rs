//! The `quorate` binary: its command line, and the assembly of a running node.
//!
//! `quorate node start` (`start`) runs one node, and `quorate dev` (`dev`) runs a local cluster.
//! Most other commands (`cli`) call the admin API of a running node. A node is a core (a Raft
//! member), a replicant (which serves MQTT clients from a copy of the cluster state), or both.
//!
//! - `config`, `data_dir`, `logging`, `pki`: set up the configuration, the data directory, logging
//!   and the node's certificates.
//! - `platform`: gives the node access to the real disk, UDP sockets and randomness.
//! - `process`: tunes the open file limit and the memory allocator.
//! - `discovery`, `mqtt`: run the automatic search for cores, and the MQTT broker.
//! - `core_admin`, `replicant_admin`, `clients`: implement the admin API.
//! - `status`, `metrics`, `problems`: convert internal state and errors to admin API types.

pub mod cli;
mod clients;
mod config;
mod core_admin;
mod data_dir;
mod dev;
mod discovery;
mod logging;
mod metrics;
mod mqtt;
mod pki;
mod platform;
mod problems;
mod process;
mod replicant_admin;
mod start;
mod status;
