//! Benchmark tools for Quorate.
//!
//! - `load`: the MQTT load generator behind `quorate-bench`.
//! - `compare`: `quorate-compare`, which runs the load generator against several brokers.
//! - `filter_mix`, `state_fixture`: generated input data.
//! - `counting_allocator`: heap usage measurement.
//!
//! The library does not depend on the control plane (the code that runs Raft), which keeps the load
//! generator quick to build. Benchmark code that needs the control plane lives in
//! `benches/support`.

pub mod compare;
pub mod counting_allocator;
pub mod filter_mix;
pub mod load;
pub mod state_fixture;
