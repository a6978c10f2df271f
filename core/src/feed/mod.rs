//! What replicants follow: the changes of the last entries, and a view to begin with.
//!
//! ```text
//! apply ── FeedLog ── Ring ──┐
//!                            ├── FeedServer ── Steps, pieces of a snapshot ── replicant
//! leader ── watermark ───────┘        `── Followers: how far they are, and that they live
//! ```
//!
//! Every core has the same revisions, so a replicant that loses its core goes on with
//! another one where it was.

mod log;
mod pins;
mod ring;
mod server;
mod subscribers;
mod transfers;

pub(crate) use log::FeedLog;
pub(crate) use server::FeedServer;
pub(crate) use subscribers::{FeedSubscribers, SubscriberReport};
