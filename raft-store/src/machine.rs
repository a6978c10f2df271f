//! The [`Machine`] trait, which an application implements to have Raft log entries applied to its
//! state and to take and restore snapshots of it.

use std::any::Any;
use std::collections::BTreeSet;

use openraft::AppDataResponse;

/// The replicated state machine. It lives in memory and is rebuilt at startup from the newest
/// snapshot and the log entries after it.
pub trait Machine: Send + Sync + 'static {
    type Reply: AppDataResponse;
    /// A state that is detached from the machine, such as one decoded from a snapshot.
    type State: Send + 'static;

    /// Applies one entry. An error means that the entry cannot be decoded, and stops the node. A
    /// command that is merely rejected is reported in the `Reply`.
    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Self::Reply, MachineError>;

    /// Advances past an entry that the machine does not act on: a new leader's blank entry, or the
    /// joint (transitional) configuration of a membership change.
    fn skip(&mut self, index: u64) -> Self::Reply;

    /// Applies a non-joint membership entry. `voters` is the complete voter set, and may be
    /// unchanged.
    fn apply_voters(&mut self, index: u64, voters: &BTreeSet<u64>) -> Self::Reply;

    /// Takes a point-in-time copy of the state for a snapshot, in O(1). The copy is encoded later,
    /// so that applying entries is not held up.
    fn capture(&self) -> Capture;

    /// Whether the current state is a *snapshot point*: the machine has kept a copy of it, which a
    /// later call to [`capture`](Self::capture) may return instead of the newest state. The store
    /// asks after each entry, and remembers the log ID and membership at each such point.
    ///
    /// Only a machine that still reads applied entries from the Raft log needs this. It snapshots
    /// an older state, because the entries that a snapshot covers may be purged.
    fn is_snapshot_point(&self) -> bool {
        false
    }

    /// Returns a decoder for one snapshot. It runs without the lock on the machine, so it should do
    /// all the slow work and leave none to [`replace`](Self::replace).
    fn decoder(&self) -> SnapshotDecoder<Self::State>;

    /// Installs a restored state and returns the previous one. Dropping a state may be slow, so the
    /// caller does that after releasing its lock on the machine.
    fn replace(&mut self, restored: Self::State) -> Self::State;
}

/// A point-in-time copy of the state, from which a snapshot is built.
pub struct Capture {
    pub encoder: Box<dyn SnapshotEncoder>,
    /// The last entry reflected in the copy, which must be one for which
    /// [`Machine::is_snapshot_point`] returned true. `None` means the newest applied entry.
    pub last_index: Option<u64>,
}

/// Encodes a point-in-time copy of the state, chunk by chunk.
pub trait SnapshotEncoder: Send + 'static {
    /// Returns the next chunk, or `None` when finished. A chunk is about 100 KiB, unless a single
    /// item of the state is larger.
    fn next_chunk(&mut self) -> Option<Vec<u8>>;
}

/// Decodes a snapshot. The arguments are the index of the last entry that the snapshot must
/// reflect, and its chunks, which are read from disk on demand.
pub type SnapshotDecoder<S> = Box<
    dyn FnOnce(Option<u64>, &mut dyn Iterator<Item = Vec<u8>>) -> Result<S, MachineError> + Send,
>;

/// An entry or snapshot that the state machine cannot process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct MachineError {
    pub detail: String,
}

impl MachineError {
    pub fn new(detail: impl std::fmt::Display) -> Self {
        Self {
            detail: detail.to_string(),
        }
    }
}

/// [`Machine`] with its `State` type erased, so that openraft is monomorphised only once for all
/// machines.
pub(crate) trait DynMachine<R>: Send + Sync {
    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<R, MachineError>;
    fn skip(&mut self, index: u64) -> R;
    fn apply_voters(&mut self, index: u64, voters: &BTreeSet<u64>) -> R;
    fn capture(&self) -> Capture;
    fn is_snapshot_point(&self) -> bool;
    fn decoder(&self) -> SnapshotDecoder<Box<dyn Any + Send>>;
    fn replace(&mut self, restored: Box<dyn Any + Send>) -> Box<dyn Any + Send>;
}

impl<M: Machine> DynMachine<M::Reply> for M {
    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<M::Reply, MachineError> {
        Machine::apply(self, index, payload)
    }

    fn skip(&mut self, index: u64) -> M::Reply {
        Machine::skip(self, index)
    }

    fn apply_voters(&mut self, index: u64, voters: &BTreeSet<u64>) -> M::Reply {
        Machine::apply_voters(self, index, voters)
    }

    fn capture(&self) -> Capture {
        Machine::capture(self)
    }

    fn is_snapshot_point(&self) -> bool {
        Machine::is_snapshot_point(self)
    }

    fn decoder(&self) -> SnapshotDecoder<Box<dyn Any + Send>> {
        let decode = Machine::decoder(self);
        Box::new(move |last_index, chunks| {
            let restored: Box<dyn Any + Send> = Box::new(decode(last_index, chunks)?);
            Ok(restored)
        })
    }

    fn replace(&mut self, restored: Box<dyn Any + Send>) -> Box<dyn Any + Send> {
        match restored.downcast() {
            Ok(restored) => Box::new(Machine::replace(self, *restored)),
            Err(_) => panic!("the restored state belongs to a different machine type"),
        }
    }
}
