//! `quorate-compare`: runs the same load scenarios against several MQTT brokers. The runs are
//! interleaved on one machine, so that background noise affects all brokers alike.
//!
//! ```text
//! for each scenario, round (repetition) and broker:
//!     start a BrokerProcess; a single node runs on CPU 0
//!     run the load generator, quorate-bench --json, against it; for a single node on CPU 1
//!     keep the result as a Sample, or retry if the hypervisor stole too much CPU time
//! combine the samples into a Comparison; write a Markdown table and raw JSON
//! ```
//!
//! Single nodes and clusters are compared separately.
//!
//! - `cli`, `scenario`: options, the main loop, and the metrics compared for each scenario.
//! - `broker`, `broker_process`, `pinning`: configure a broker and start it.
//! - `sample`, `steal_time`: run the load generator once and detect disturbed runs.
//! - `comparison`, `summary`, `table`: aggregate and render the results.

mod broker;
mod broker_process;
pub mod cli;
mod comparison;
mod pinning;
mod sample;
mod scenario;
mod steal_time;
mod summary;
mod table;
