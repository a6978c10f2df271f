//! The control plane's replicant role: follows the cores, holds a view of what they agreed
//! on, and has them decide what this node's clients want.
//!
//! ```text
//! seeds ── entering ── Membership on disk ── Transport
//!                                               |
//! follower ── question ── a core ── steps ── Following (the view) ── Heed: the broker
//!    `── lost, silent, too far behind: another core, or a snapshot
//! proposer ── commands ── the same core ── the leader ── replies
//! ```

mod belonging;
mod certificate;
mod compass;
mod entering;
mod follower;
mod following;
mod heed;
mod herald;
mod identity;
mod inner;
mod lease;
mod log;
mod node;
mod proposer;
mod standing;
mod surroundings;

pub use entering::JoinError;
pub use heed::ViewObserver;
pub use identity::{Membership, ReplicantIdentity};
pub use node::{Replicant, ReplicantError, ReplicantSettings};
pub use proposer::{Committed, ProposeError};
pub use standing::Readiness;
pub use surroundings::{DiskError, Platform};
