//! The [`Machine`] trait, which an application implements to have Raft log entries applied to its
//! state and to take and restore snapshots of it.

use std::any::Any;
use std::collections::BTreeSet;

use openraft::AppDataResponse;

/// The replicated state machine. It lives in memory and is rebuilt at startup from the newest
/// snapshot, the snapshot points after it, and the log entries after those.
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

    /// Called after each applied entry. Returns a record if the current state is a new *snapshot
    /// point*: the machine has kept a copy of it, which a later call to [`capture`](Self::capture)
    /// may return instead of the newest state. The store keeps the record until that entry is
    /// purged.
    ///
    /// Only a machine that still reads applied entries from the Raft log needs this. It snapshots
    /// an older state, because the entries that a snapshot covers may be purged.
    fn take_snapshot_point(&mut self) -> Option<PointRecord> {
        None
    }

    /// Called when the store closes, with the last applied entry. A point there lets the next
    /// startup do without the entries since the previous one, which may be damaged by then.
    fn take_final_point(&mut self, index: u64) -> Option<PointRecord> {
        let _ = index;
        None
    }

    /// Advances the machine from its previous point, or from the snapshot, to the point at entry
    /// `index`, in place of applying the entries in between. Called at startup, after the snapshot
    /// has been restored. The machine must be able to capture the restored point.
    fn restore_snapshot_point(&mut self, index: u64, summary: &[u8]) -> Result<(), MachineError> {
        let _ = (index, summary);
        Err(MachineError::new("this machine has no snapshot points"))
    }

    /// Returns a decoder for one snapshot. It runs without the lock on the machine, so it should do
    /// all the slow work and leave none to [`replace`](Self::replace).
    fn decoder(&self) -> SnapshotDecoder<Self::State>;

    /// Installs a restored state and returns the previous one. Dropping a state may be slow, so the
    /// caller does that after releasing its lock on the machine.
    fn replace(&mut self, restored: Self::State) -> Self::State;
}

/// What the store keeps of a snapshot point. No value may exceed about 64 MiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PointRecord {
    /// Passed to [`Machine::restore_snapshot_point`] at each startup.
    pub summary: Vec<u8>,
    /// Read only on demand, by [`LogReader::attachment`](crate::LogReader::attachment).
    pub attachments: Vec<Vec<u8>>,
}

/// A point-in-time copy of the state, from which a snapshot is built.
pub struct Capture {
    pub encoder: Box<dyn SnapshotEncoder>,
    /// The last entry reflected in the copy, which must be that of a snapshot point or of the
    /// restored snapshot. `None` means the newest applied entry.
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
    fn take_snapshot_point(&mut self) -> Option<PointRecord>;
    fn take_final_point(&mut self, index: u64) -> Option<PointRecord>;
    fn restore_snapshot_point(&mut self, index: u64, summary: &[u8]) -> Result<(), MachineError>;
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

    fn take_snapshot_point(&mut self) -> Option<PointRecord> {
        Machine::take_snapshot_point(self)
    }

    fn take_final_point(&mut self, index: u64) -> Option<PointRecord> {
        Machine::take_final_point(self, index)
    }

    fn restore_snapshot_point(&mut self, index: u64, summary: &[u8]) -> Result<(), MachineError> {
        Machine::restore_snapshot_point(self, index, summary)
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
