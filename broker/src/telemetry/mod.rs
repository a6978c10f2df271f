//! What the broker reports about itself.
//!
//! - `metrics`: counters and gauges.
//! - `health`: memory pressure, and the conditions that the probes read.
//! - `trace`: live traces of clients and topics.
//! - `traffic`: the rates of clients and topics.
//! - `descriptors`: the file descriptors that connections use, and their limit.
//! - `disconnects`, `refusals`: the most recent disconnects, and refused connections.
//! - `recent`: the list that holds each of those.
//! - `incidents`: what has gone wrong for each client.
//! - `reader_lag`: how far the readers of streams are behind.
//! - `scanners`: the principals whose scans of streams are being paced.
//! - `slots`: how tenants share the limited number of traces and watches.
//! - `statistics`: the latest values of `$SYS/broker/`.

pub(crate) mod descriptors;
pub(crate) mod disconnects;
pub(crate) mod health;
pub(crate) mod incidents;
pub(crate) mod metrics;
pub(crate) mod reader_lag;
mod recent;
pub(crate) mod refusals;
pub(crate) mod scanners;
mod slots;
pub(crate) mod statistics;
pub(crate) mod trace;
pub(crate) mod traffic;
