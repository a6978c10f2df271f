//! The commands for streams, queues and delayed messages. `streams` and `queues` share `catalog`.

pub(super) mod apply;
mod catalog;
pub(super) mod delayed;
pub(super) mod queues;
pub(super) mod streams;
