//! The last successful backup: `/api/v1/backup/last`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub const LAST_BACKUP_PATH: &str = "/api/v1/backup/last";

/// When a backup last reached safe storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// Time of the last recorded success, in RFC 3339 format; null if there is none.
    pub last_success: Option<String>,
    /// The value of `cluster.max_backup_age`; null if it is off.
    pub max_age: Option<String>,
    /// Whether no success has been recorded within `max_age`.
    pub is_overdue: bool,
}
