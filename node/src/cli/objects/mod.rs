//! The commands for streams, queues, sinks, sources, schemas and delayed messages. The first four share
//! `catalog`, the first three `messages`, and sinks and sources share `connector_flags`.

pub(super) mod apply;
mod catalog;
mod connector_flags;
pub(super) mod delayed;
mod messages;
pub(super) mod queues;
pub(super) mod schemas;
pub(super) mod sinks;
pub(super) mod sources;
pub(super) mod streams;
