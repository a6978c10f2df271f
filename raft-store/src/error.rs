//! Errors of the Raft store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;

use quorate_model::protocol::frame::FrameError;
use tokio::sync::watch;

/// A store failure. The node stops on the first one, because a Raft node that is unsure what its
/// disk holds can violate safety.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error(
        "could not {operation} {location}: {cause}; the node must stop: \
         check the disk, then restart the node"
    )]
    Disk {
        operation: &'static str,
        location: String,
        cause: String,
    },
    #[error(
        "could not {operation} {location}: too many open files; the node must stop: \
         raise its limit on open files (`ulimit -n`, or LimitNOFILE), then restart it"
    )]
    OutOfDescriptors {
        operation: &'static str,
        location: String,
    },
    #[error("{location} is corrupt: {detail}")]
    Corrupt { location: String, detail: String },
    /// The only error that is not fatal. The record is listed in the store's [`Damage`].
    #[error("{location} is damaged on this core, and awaits repair")]
    Damaged { location: String },
    /// A record is encoded in a later format version than this build can read.
    #[error(
        "{location} was written in format version {found}, but this build supports only up to \
         {supported}; nothing was changed: run the version that wrote it, or a later one"
    )]
    NewerFormat {
        location: String,
        found: u16,
        supported: u16,
    },
    /// The store or a record is intact, but in a format version that this build no longer reads.
    #[error(
        "{location} was written in format version {found}, but this build needs version \
         {supported}; nothing was changed: run the version that wrote it, or form a new cluster \
         with empty data directories"
    )]
    OlderFormat {
        location: String,
        found: u16,
        supported: u16,
    },
    /// The database files were created with different storage settings, such as sled's segment
    /// size.
    #[error(
        "{location} has a layout that is incompatible with this build; nothing was changed: run \
         the build that wrote it"
    )]
    IncompatibleLayout { location: String },
    /// The state machine cannot decode a snapshot received from the leader.
    #[error("snapshot {snapshot} was rejected and the state is unchanged: {detail}")]
    SnapshotRejected { snapshot: String, detail: String },
    #[error("the state machine failed at {location}: {detail}")]
    Machine { location: String, detail: String },
    /// Work on the blocking thread pool panicked, or was cancelled because the runtime is stopping.
    #[error("a blocking task did not complete: {detail}")]
    Task { detail: String },
    #[error("the store's I/O worker has stopped")]
    Stopped,
}

impl StoreError {
    /// Creates a disk error. `operation` is a verb such as "write"; `location` is a path or key.
    pub fn disk(operation: &'static str, location: impl Display, cause: impl Display) -> Self {
        Self::Disk {
            operation,
            location: location.to_string(),
            cause: cause.to_string(),
        }
    }

    pub fn corrupt(location: impl Display, detail: impl Display) -> Self {
        Self::Corrupt {
            location: location.to_string(),
            detail: detail.to_string(),
        }
    }

    /// Whether the files are damaged, so that opening them again cannot help. sled reports a
    /// damaged settings file as an incompatible layout.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::IncompatibleLayout { .. })
    }

    /// Converts a failure to decode the record at `location`.
    pub(crate) fn from_frame_error(location: impl Display, error: &FrameError) -> Self {
        match error {
            FrameError::NewerVersion {
                found, supported, ..
            } => Self::NewerFormat {
                location: location.to_string(),
                found: *found,
                supported: *supported,
            },
            FrameError::OlderVersion {
                found, supported, ..
            } => Self::OlderFormat {
                location: location.to_string(),
                found: *found,
                supported: *supported,
            },
            other => Self::corrupt(location, other),
        }
    }

    pub(crate) fn machine(location: impl Display, detail: impl Display) -> Self {
        Self::Machine {
            location: location.to_string(),
            detail: detail.to_string(),
        }
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

/// The damaged records that await repair. After a restart, they are found again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// The term of each damaged entry, by index. All are in the log.
    pub entries: BTreeMap<u64, u64>,
    /// The indexes of the damaged snapshot points.
    pub points: BTreeSet<u64>,
    /// Whether a snapshot has been found damaged since the current one was written.
    pub snapshot: bool,
}

/// Holds the store's [`Damage`] and its first fatal error: the node awaits `failed()`, then stops
/// and reports the error. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StoreHealth {
    first_error: watch::Sender<Option<StoreError>>,
    damage: watch::Sender<Damage>,
    is_closed: watch::Sender<bool>,
}

impl StoreHealth {
    /// The result holds a lock.
    pub fn damage(&self) -> watch::Ref<'_, Damage> {
        self.damage.borrow()
    }

    pub fn watch_damage(&self) -> watch::Receiver<Damage> {
        self.damage.subscribe()
    }

    /// `update` returns whether it has changed anything.
    pub(crate) fn update_damage(&self, update: impl FnOnce(&mut Damage) -> bool) {
        self.damage.send_if_modified(update);
    }

    /// Forgets the damage to the entries and points that have left the log.
    pub(crate) fn retain_damage(&self, is_in_log: impl Fn(u64) -> bool) {
        self.update_damage(|damage| {
            let count = damage.entries.len() + damage.points.len();
            damage.entries.retain(|index, _| is_in_log(*index));
            damage.points.retain(|index| is_in_log(*index));
            damage.entries.len() + damage.points.len() < count
        });
    }

    /// Waits until the entry at `index` is not marked as damaged.
    pub async fn repaired(&self, index: u64) -> Result<(), StoreError> {
        let mut damage = self.watch_damage();
        let mut is_closed = self.is_closed.subscribe();
        tokio::select! {
            biased;
            _ = is_closed.wait_for(|is_closed| *is_closed) => Err(StoreError::Stopped),
            _ = damage.wait_for(|damage| !damage.entries.contains_key(&index)) => Ok(()),
        }
    }

    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    pub fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }

    /// Records `error`, unless an earlier error is already recorded.
    pub fn fail(&self, error: &StoreError) {
        self.first_error.send_if_modified(|slot| {
            let is_first = slot.is_none();
            if is_first {
                *slot = Some(error.clone());
            }
            is_first
        });
    }

    pub fn error(&self) -> Option<StoreError> {
        self.first_error.borrow().clone()
    }

    /// Waits until the store fails. Never completes while the store is healthy.
    pub async fn failed(&self) -> StoreError {
        let mut receiver = self.first_error.subscribe();
        // Waiting cannot fail, because `self` holds a sender.
        let _ = receiver.wait_for(Option::is_some).await;
        self.error().unwrap_or(StoreError::Stopped)
    }
}
