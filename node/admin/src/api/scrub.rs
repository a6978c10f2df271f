//! The verification and repair of the cores' data: `/api/v1/cluster/scrub`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the cores have verified, repaired and lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScrubReport {
    /// The cores that have responded.
    pub cores: Vec<CoreScrub>,
    /// The names of the others.
    pub unreachable: Vec<String>,
}

/// The figures of one core, since it last joined the cluster or started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CoreScrub {
    /// The core's name.
    pub node: String,
    /// Whether it is verifying its data now.
    pub is_running: bool,
    /// How often it has verified all its data.
    pub completed_passes: u64,
    /// When it last did, in RFC 3339 format.
    pub completed_at: Option<String>,
    /// About how much it has read for that.
    pub verified_bytes: u64,
    /// The damaged records and files that it has written again.
    pub repairs: u64,
    /// What it has received from other cores for them.
    pub fetched_bytes: u64,
    /// The damage that only a rebuild of the core repairs.
    pub damaged_files: Vec<String>,
    /// The damaged entries for which it has found no copy.
    pub unrepaired: Vec<UnrepairedEntries>,
}

/// The damaged entries of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnrepairedEntries {
    /// The shard of the message log.
    pub shard: u8,
    /// The entries, oldest first.
    pub entries: Vec<EntryId>,
    /// The cores that do not respond, and may have a copy. Without any, the entries are lost.
    pub awaited: Vec<String>,
    /// Whether the replica cannot run without the entries.
    pub is_stalled: bool,
    /// Their messages that a consumer still needs, if the core can tell.
    pub messages: Option<LostMessages>,
}

/// An entry of a shard's Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct EntryId {
    /// Its position.
    pub index: u64,
    /// The term of the leader that wrote it.
    pub term: u64,
}

/// Messages in damaged entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LostMessages {
    /// Their number.
    pub count: u64,
    /// When they were published, and the objects or topic filters that they were stored for.
    pub description: String,
}

/// The entries to give up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscardLostRequest {
    /// The shard of the message log.
    pub shard: u8,
    /// At most 1,000, none of which any replica has intact.
    pub entries: Vec<EntryId>,
}

/// The most entries in a request.
pub const MAX_DISCARDED_ENTRIES: usize = 1_000;
