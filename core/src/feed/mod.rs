//! The feed: the ordered stream of view changes that replicants poll from a core.
//!
//! ```text
//! applied entries ──> FeedLog (Ring) ──┐
//!                                      ├──> FeedServer ── updates, snapshot chunks ──> replicant
//! leader ──> visibility watermark ─────┘         `──> FeedSubscribers: progress, liveness
//! ```
//!
//! Revisions are the same on every core, so a replicant that loses its core resumes at the same
//! position on another.
//!
//! - `log`, `ring`: the in-memory buffer of recent entries.
//! - `pins`: the entries that replicants still need, which must not be evicted yet.
//! - `server`: serves polls, snapshot requests and proposals.
//! - `subscribers`: the progress and lease of each polling replicant.
//! - `transfers`: snapshots being sent in chunks.

mod log;
mod pins;
mod ring;
mod server;
mod subscribers;
mod transfers;

pub(crate) use log::FeedLog;
pub(crate) use server::FeedServer;
pub(crate) use subscribers::{FeedSubscribers, SubscriberReport};
