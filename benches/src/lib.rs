//! Benchmark tools for Quorate.
//!
//! - `load`: the MQTT load generator behind `quorate-bench`.
//! - `compare`: `quorate-compare`, which runs the load generator against several brokers.
//! - `filter_mix`, `state_fixture`: generated input data.
//! - `counting_allocator`, `statistics`: heap usage and quantiles of measurements.
//!
//! The library does not depend on the Raft crates, which keeps the load generator quick to build.
//! Benchmark code that needs them lives in `benches/support`.

pub mod compare;
pub mod counting_allocator;
pub mod filter_mix;
pub mod load;
pub mod state_fixture;
pub mod statistics;
