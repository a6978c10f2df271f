//! Benchmark tools for Quorate.
//!
//! - `load`: the MQTT load generator behind `quorate-bench`.
//! - `compare`: `quorate-compare`, which runs the load generator against several brokers.
//! - `scale_broker`: `quorate-scale-broker`, one broker with millions of in-memory connections.
//! - `filter_mix`, `state_fixture`: generated input data.
//! - `counting_allocator`, `statistics`: heap usage and quantiles of measurements.

pub mod compare;
pub mod counting_allocator;
pub mod filter_mix;
pub mod load;
pub mod scale_broker;
pub mod state_fixture;
pub mod statistics;
