//! What the broker reports about itself.
//!
//! - `metrics`: counters and gauges.
//! - `health`: memory pressure, and the conditions that the probes read.
//! - `trace`: live traces of clients and topics.
//! - `disconnects`: the most recent disconnects.
//! - `statistics`: the latest values of `$SYS/broker/`.

pub(crate) mod disconnects;
pub(crate) mod health;
pub(crate) mod metrics;
pub(crate) mod statistics;
pub(crate) mod trace;
