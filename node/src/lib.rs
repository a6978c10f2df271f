//! The `quorate` binary: its command line, and the assembly of a running node.
//!
//! `quorate node start` (`start`) runs one node, and `quorate dev` (`dev`) runs a local cluster.
//! Most other commands (`cli`) call the admin API of a running node.
//!
//! - `config`, `data_dir`, `logging`, `pki`: set up the configuration, the data directory, logging
//!   and the node's certificates.
//! - `config_import`: converts a `mosquitto.conf`.
//! - `certificates`: when the certificates that the node uses expire.
//! - `memory`: the node's memory limit and its use.
//! - `live_config`: the configuration in force, which can change while the node runs.
//! - `platform`: gives the node access to the real disk, UDP sockets and randomness.
//! - `process`: the async runtime, signals and the open file limit.
//! - `allocator`: returns freed memory to the system.
//! - `discovery`, `mqtt`: run the automatic search for cores, and the MQTT broker.
//! - `services`: starts the broker and the connectors, and rebuilds them for another cluster.
//! - `admin`: the handlers of the admin API, including the health probes and metrics.
//! - `watched_file`: applies the users and ACL rules of `access_file`, and the streams and queues
//!   of `declarations_file`.
//! - `terminal`: a command's output, tables and errors.
//!
//! Imports run one way: from `cli` to `start` and `dev`, then to those files, then to `admin`,
//! then to the others.

mod access_file;
mod admin;
mod allocator;
mod certificates;
pub mod cli;
mod config;
mod config_import;
mod data_dir;
mod declarations_file;
mod dev;
mod discovery;
mod live_config;
mod logging;
mod memory;
mod mqtt;
mod pki;
mod platform;
mod process;
mod services;
mod start;
mod terminal;
mod watched_file;
