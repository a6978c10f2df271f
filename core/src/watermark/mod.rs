//! The visibility watermark: the lowest revision that any serving node has processed.
//!
//! - `table`: the leader's record of each node's progress.
//! - `service`: the leader's side, which receives the progress and serves the watermark.
//! - `agent`: runs on every core; reports its progress and that of its replicants.
//!
//! See `docs/design/subscription-visibility.md`.

pub(crate) mod agent;
pub(crate) mod service;
mod table;
