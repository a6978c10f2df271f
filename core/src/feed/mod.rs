//! The feed: the ordered stream of view changes that a core pushes to its replicants.
//!
//! ```text
//! applied entries ──> FeedLog (Ring) ──┐
//!                                      ├──> FeedServer ── updates, snapshot chunks ──> replicant
//! leader ──> visibility watermark ─────┘         `──> FeedSubscribers: progress
//! ```
//!
//! Revisions are the same on every core, so a replicant that loses its core resumes at the same
//! position on another.
//!
//! - `log`, `ring`: the in-memory buffer of recent entries.
//! - `pins`: the entries that replicants still need, which must not be evicted yet.
//! - `server`: pushes updates, and serves reports, snapshot requests and proposals.
//! - `subscribers`: the progress of each replicant.
//! - `cursors`: commits the cursors in the replicants' heartbeats.
//! - `transfers`: snapshots being sent in chunks.

mod cursors;
mod log;
mod pins;
mod ring;
mod server;
mod subscribers;
mod transfers;

pub(crate) use cursors::ReportedCursors;
pub(crate) use log::FeedLog;
pub(crate) use server::FeedServer;
pub(crate) use subscribers::FeedSubscribers;
pub(crate) use transfers::Transfers;
