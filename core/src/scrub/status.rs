//! What this core has verified, repaired and lost since it started.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Offset, Revision, Timestamp};
use quorate_raft_store::types::LogId;
use tokio::sync::Notify;

use crate::message_log::retention::lost::LostMessages;

#[derive(Debug, Default)]
pub(crate) struct Scrub {
    pub(crate) status: Mutex<ScrubStatus>,
    /// Starts a pass now, or after the one that is running.
    pub(crate) start: Notify,
}

#[derive(Clone, Debug, Default)]
pub struct ScrubStatus {
    pub is_running: bool,
    pub completed_passes: u64,
    /// The cluster time at which the last pass was completed.
    pub completed_at: Option<Timestamp>,
    pub verified_bytes: u64,
    /// The number of records and files that were written again.
    pub repairs: u64,
    pub last_repair: Option<Timestamp>,
    /// What those repairs have received from other cores.
    pub fetched_bytes: u64,
    /// The damage in the last pass that only a rebuild of this core repairs.
    pub damaged_files: Vec<String>,
    /// By shard, the entries whose repair has failed so far.
    pub unrepaired: BTreeMap<u8, Unrepaired>,
    pub mismatch: Option<Mismatch>,
}

#[derive(Clone, Debug, Default)]
pub struct Unrepaired {
    pub entries: Vec<LogId>,
    /// The replicas that have not said whether they have a copy. Without any, the entries are lost.
    pub awaited: Vec<NodeId>,
    /// Whether the replica cannot apply its log without one of the entries.
    pub is_stalled: bool,
    /// `None` if this replica cannot tell.
    pub messages: Option<LostMessages>,
}

/// Evidence that a shard and the cluster state are of different ages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error(
        "shard {shard} is older than the cluster state: it ends at offset {end}, but a cursor is \
         at {cursor}"
    )]
    Cursor {
        shard: u8,
        end: Offset,
        cursor: Offset,
    },
    #[error(
        "the cluster state is older than shard {shard}, which has messages of revision {routed_at}"
    )]
    Revision { shard: u8, routed_at: Revision },
    #[error("the cluster state is older than shard {shard}, which has an unknown stream or queue")]
    Object { shard: u8 },
}

impl Scrub {
    pub(super) fn record_repairs(&self, count: u64, now: Timestamp) {
        if count > 0 {
            let mut status = self.status.lock();
            status.repairs += count;
            status.last_repair = Some(now);
        }
    }
}
