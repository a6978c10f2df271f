//! Real nodes, real clients, real faults, and a verdict with its evidence.
//!
//! ```text
//! seed ─> plan: what each client does, and what fails when
//!           ├─> cluster: nodes as processes, and the network between them
//!           ├─> client: MQTT clients that follow their scripts ─┐
//!           └─> nemesis: strikes, and looks whether it has hit ─┤
//!                                                               v
//!         report <─ verdict <─ promises of `quorate-checkers` <─ history
//! ```
//!
//! It knows of the product what its users know: MQTT, the admin API, and the log.

mod binary;
pub mod cli;
mod client;
mod cluster;
mod console;
mod mutants;
mod nemesis;
mod plan;
mod recorder;
mod report;
mod results;
mod run;
mod summary;
mod tier;
mod verdict;
mod watch;
mod workload;
