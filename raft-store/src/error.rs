use std::fmt::Display;

use openraft::{AnyError, StorageError, StorageIOError};
use quorate_model::protocol::frame::FrameError;

/// What an operator can safely do about a core whose store is unusable. The order matters:
/// `force-leave` succeeds only if the other cores can carry on without this one.
pub const RECOVERY_ADVICE: &str = "Keep this node stopped; do not delete files from its data \
    directory or restore an older copy. On a healthy core, run `quorate cluster force-leave NAME` \
    with this node's name; if there is no majority, start the other cores first. Only after that \
    succeeds, move the whole data directory aside, start this node and join it again. If this is \
    the only core or no majority can return, keep the directory, which may be the only copy, and \
    see \"A corrupt store\" in docs/operate.md";

/// What went wrong with the store. The node stops on the first one: a Raft
/// node that guesses what its disk holds is worse than a dead one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error(
        "could not {operation} {place}: {cause}; the node has to stop: \
         check the disk, then start it again"
    )]
    Disk {
        operation: &'static str,
        place: String,
        cause: String,
    },
    #[error("{place} is corrupt: {detail}. {advice}", advice = RECOVERY_ADVICE)]
    Corrupt { place: String, detail: String },
    #[error(
        "{place} was written in format version {found}, this build knows up to {known}; \
         nothing was changed: run the version that wrote it, or a later one"
    )]
    NewerFormat {
        place: String,
        found: u16,
        known: u16,
    },
    #[error(
        "{place} has another layout than this build's; nothing was changed: run the build \
         that wrote it"
    )]
    OtherLayout { place: String },
    #[error("snapshot {snapshot} was refused, the state is untouched: {detail}")]
    SnapshotRefused { snapshot: String, detail: String },
    #[error("the state machine failed at {place}: {detail}")]
    Machine { place: String, detail: String },
    #[error("the I/O worker of the store has stopped")]
    Stopped,
}

impl StoreError {
    /// A disk error; `place` is a path or a part of one, `operation` a verb.
    pub fn disk(operation: &'static str, place: impl Display, cause: impl Display) -> Self {
        Self::Disk {
            operation,
            place: place.to_string(),
            cause: cause.to_string(),
        }
    }

    pub fn corrupt(place: impl Display, detail: impl Display) -> Self {
        Self::Corrupt {
            place: place.to_string(),
            detail: detail.to_string(),
        }
    }

    pub(crate) fn frame(place: impl Display, error: &FrameError) -> Self {
        match error {
            FrameError::NewerVersion { found, known, .. } => Self::NewerFormat {
                place: place.to_string(),
                found: *found,
                known: *known,
            },
            other => Self::corrupt(place, other),
        }
    }

    pub(crate) fn machine(place: impl Display, detail: impl Display) -> Self {
        Self::Machine {
            place: place.to_string(),
            detail: detail.to_string(),
        }
    }

    pub(crate) fn into_io(self) -> std::io::Error {
        std::io::Error::other(self)
    }
}

/// openraft stops its node on any of these; which subject it prints does not
/// matter, our text says more.
impl From<StoreError> for StorageError<u64> {
    fn from(error: StoreError) -> Self {
        StorageIOError::write(AnyError::new(&error)).into()
    }
}
