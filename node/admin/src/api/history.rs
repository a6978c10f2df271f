//! Admin API type for the cluster's membership history.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One entry of the membership history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEvent {
    /// Revision (Raft log index) at which the event was committed.
    pub revision: u64,
    /// Time in RFC 3339 format, according to the leader that committed the event.
    pub time: String,
    /// Human-readable description of the event.
    pub event: String,
    /// Name of the node that requested the change, if known: the node that received the operator's
    /// command, or the leader for automatic changes.
    pub by: Option<String>,
}
