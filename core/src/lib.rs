//! The control plane's core role: the Raft group over a [`Link`], proposals
//! merged into batches, linearizable reads, membership at run time.
//!
//! ```text
//! callers ── Core::propose ── proposer ──┬─ intake ── entry writer ── openraft ── LogStore
//!                                  Link ─┘               |              |
//! callers ── Core::read ── rounds ── leader's rounds ────┘        ClusterMachine ── observer
//! ```

mod clock;
mod compaction;
mod config;
mod core;
mod entry_time;
mod entry_writer;
mod failure;
mod feed;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gathering;
mod group;
mod inherited_lead;
mod intake;
mod io_mode;
mod later_votes;
mod machine;
mod membership;
mod metrics;
mod network;
mod observer;
mod own_batches;
mod peer;
mod proposal_queue;
mod proposer;
mod read_rounds;
mod reader;
mod relay;
mod replica;
mod rivals;
mod runtime;
mod server;
mod shard;
mod silence;
mod snapshot_receiver;
mod snapshot_sender;
mod takeover;
pub mod tier;
mod types;
mod wire;

pub use core::{Core, StartError};

pub use clock::{SystemClock, WallClock};
pub use config::{CompactionConfig, CoreConfig, CoreLimits, ElectionTiming, MostWaiting};
pub use failure::CoreFailure;
pub use io_mode::{IoMode, Pace};
pub use membership::{FormError, MembershipError};
pub use metrics::{CoreMetrics, ProposalMetrics, Role, StoreMetrics};
pub use observer::{ApplyObserver, NoObserver};
pub use proposer::{Committed, CommittedMany, ProposeError};
pub use quorate_transport::{Link, LinkError, MemoryNetwork};
pub use reader::{Read, ReadError, Stale};
pub use runtime::{RaftRuntime, TaskContext, set_context_provider, spawn};
pub use types::{Outcomes, TypeConfig};
