//! A right of a user and the times at which it changes, as stored in `plan.json`.

use quorate_checkers::history::Right;
use serde::{Deserialize, Serialize};

/// Times are milliseconds since the start of the load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedRight {
    pub(crate) right: Right,
    /// `None` if the right is granted before the load.
    pub(crate) grant_ms: Option<u64>,
    /// `None` if the right is never revoked.
    pub(crate) revoke_ms: Option<u64>,
    /// Whether to revoke the right by adding a deny rule rather than by a removal.
    pub(crate) is_denied: bool,
    /// Zero-based index of the core that gets the first request. Later ones go to the next cores.
    pub(crate) core: u32,
}
