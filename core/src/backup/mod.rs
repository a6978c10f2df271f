//! Copies a cluster's data out of its Raft groups, and builds new stores from such a copy. Backup,
//! restore and recovery from a lost quorum all use these steps
//! (`docs/design/backup-and-recovery.md`):
//!
//! ```text
//! cores --export--> Record stream --+--> backup file --+--> rebuild --> stores of a single voter
//!                                   `---- recovery ----'
//! ```
//!
//! - `file`: the records, and the format of a backup file.
//! - `export`: serves point-in-time copies of this core's replicas.
//! - `source`: reads one copy of each Raft group, from this core or from others.
//! - `rebuild`: validates a stream of records, and writes stores from it.
//! - `create`, `restore`: the two ends of a backup.
//! - `offline`, `replay`, `omission`: a backup from the stores of stopped cores, and what it lacks.

pub(crate) mod create;
pub(crate) mod export;
pub(crate) mod file;
pub(crate) mod offline;
pub(crate) mod omission;
pub(crate) mod rebuild;
mod replay;
pub(crate) mod restore;
pub(crate) mod source;
