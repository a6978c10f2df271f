//! Jepsen-style fault-injection harness: runs real Quorate nodes under MQTT load, injects faults,
//! and checks the recorded history for property violations.
//!
//! ```text
//! seed ─> plan: client operations and fault schedule
//!           ├─> cluster: node processes and the network between them
//!           ├─> client: MQTT clients that run their scripts ───────┐
//!           └─> nemesis: injects faults and confirms their effect ─┤
//!                                                                  v
//!         report <─ verdict <─ checkers (`quorate-checkers`) <─ history
//! ```
//!
//! Testing is black-box: the harness observes nodes only through MQTT, webhooks, the admin API and
//! their logs.
//!
//! - `cli`, `console`, `summary`: command line and terminal output.
//! - `plan`: generates the client scripts and the faults.
//! - `binary`, `tier`, `cluster`: the executable under test and the environment it runs in.
//! - `run`, `client`, `nemesis`, `operator`, `objects`, `webhook`, `monitor`, `noise`, `recorder`:
//!   execute a plan and record its history.
//! - `verdict`, `report`, `results`: analyse a history and store the outcome.
//! - `mutants`: self-test that checks that deliberately injected bugs are detected.

mod binary;
pub mod cli;
mod client;
mod cluster;
mod console;
mod monitor;
mod mutants;
mod nemesis;
mod noise;
mod objects;
mod operator;
mod plan;
mod recorder;
mod report;
mod results;
mod run;
mod summary;
mod tier;
mod verdict;
mod webhook;
