//! The broker's side of the protocols between nodes, as state machines and formats. Nothing here
//! does I/O or knows a session; `cluster` drives these parts.
//!
//! - `control_plane` and `log_driver` are the traits through which the broker reaches the cores.
//! - `proposals` queues commands for the metadata group.
//! - `message_log` batches appends to the message log and reads from it.
//! - `peers` forwards messages between brokers, with hinted handoff.
//! - `batching` decides how long the items of their queues wait for others.
//! - `queue_load` measures the queues of `proposals` and `message_log`, for backpressure.

pub(crate) mod batching;
pub(crate) mod control_plane;
pub(crate) mod log_driver;
pub(crate) mod message_log;
pub(crate) mod peers;
pub(crate) mod proposals;
mod queue_load;
