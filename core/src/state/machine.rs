//! The Raft state machine for the cluster state: applies committed entries, and captures and
//! restores snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Applied;
use quorate_model::state::{ClusterState, StateSnapshot};
use quorate_model::version;
use quorate_model::workers::Workers;
use quorate_raft_store::{Capture, Machine, MachineError, SnapshotDecoder, SnapshotEncoder};
use quorate_sync::{ReadGuard, ShardedLock};
use tokio::sync::watch;

use crate::config::CoreConfig;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::types::Outcomes;
use crate::state::observer::ApplyObserver;
use crate::threads::Threads;

/// A smaller entry gains less from a second thread than it takes to start one.
const MIN_COMMANDS_FOR_THREADS: usize = 128;

/// Adapts [`ClusterState`] to the Raft store, and notifies the observer and readers of each entry.
pub(crate) struct ClusterMachine {
    /// Has a lock of its own, so that readers bypass the store's lock on the machine.
    state: SharedState,
    observer: Arc<dyn ApplyObserver>,
    batch_cache: Arc<BatchCache<Command>>,
    /// The number of applied entries: the last applied index plus one.
    applied: watch::Sender<u64>,
    release_free_memory: fn(),
    threads: Threads,
}

pub(crate) type SharedState = Arc<ShardedLock<ClusterState>>;

struct ClusterSnapshotEncoder(StateSnapshot);

impl ClusterMachine {
    pub(crate) fn new(config: &CoreConfig, observer: Arc<dyn ApplyObserver>) -> Self {
        let mut state = ClusterState::new(config.hash_seed);
        // Route lookups find the other nodes to forward to, so they omit this node's own routes.
        state.set_local_node(config.node);
        Self {
            state: Arc::new(ShardedLock::new(state)),
            observer,
            batch_cache: Arc::new(BatchCache::new(config.limits.entries_in_flight)),
            applied: watch::Sender::new(0),
            release_free_memory: config.release_free_memory,
            threads: config.threads,
        }
    }

    pub(crate) fn state(&self) -> SharedState {
        Arc::clone(&self.state)
    }

    pub(crate) fn batch_cache(&self) -> Arc<BatchCache<Command>> {
        Arc::clone(&self.batch_cache)
    }

    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The caller holds the write lock, so that no reader sees an entry before the observer has.
    fn notify_applied(&self, state: &ClusterState, index: u64, applied: Option<&Applied>) {
        self.observer.applied(state, applied);
        self.applied.send_replace(index + 1);
    }
}

impl Machine for ClusterMachine {
    type Reply = Outcomes;
    type State = ClusterState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Outcomes, MachineError> {
        let batch = self.batch_cache.take_or_decode(index, payload)?;
        let mut state = self.state.write();
        let revision = Revision::new(index);
        let commands: usize = batch
            .requests
            .iter()
            .map(|request| request.commands.len())
            .sum();
        let applied = if commands >= MIN_COMMANDS_FOR_THREADS && self.threads.count() > 1 {
            state.apply_on(&self.threads, revision, &batch, payload)
        } else {
            state.apply(revision, &batch, payload)
        };
        // From here on, this build might apply entries differently from the other cores.
        version::check(state.view().cluster_version()).map_err(MachineError::new)?;
        assert_eq!(
            applied.outcomes.len(),
            batch.requests.len(),
            "entry {index}: expected one outcome per request"
        );
        self.notify_applied(&state, index, Some(&applied));
        Ok(Outcomes::new::<Command>(applied.outcomes))
    }

    fn skip(&mut self, index: u64) -> Outcomes {
        let mut state = self.state.write();
        // The initial state is already at revision 0.
        if index > 0 {
            state.skip(Revision::new(index));
        }
        self.notify_applied(&state, index, None);
        Outcomes::default()
    }

    /// Applies a membership entry that is not joint. `voters` is the complete voter set.
    fn apply_voters(&mut self, index: u64, voters: &BTreeSet<u64>) -> Outcomes {
        let voters = voters.iter().copied().map(NodeId::new).collect();
        let mut state = self.state.write();
        state.apply_voters(Revision::new(index), voters);
        self.notify_applied(&state, index, None);
        Outcomes::default()
    }

    /// Takes a cheap point-in-time copy of the state, which is encoded as a snapshot later.
    fn capture(&self) -> Capture {
        Capture {
            encoder: Box::new(ClusterSnapshotEncoder(self.state.read().snapshot())),
            // `None`: the snapshot reflects the newest applied entry.
            last_index: None,
        }
    }

    fn decoder(&self) -> SnapshotDecoder<ClusterState> {
        let state = self.state.read();
        let hash_seed = state.hash_seed();
        let view = state.view();
        let local_node = view.local_node();
        let current = self.state();
        let release_free_memory = self.release_free_memory;
        let threads = self.threads;
        Box::new(move |last_index, chunks| {
            // Two states may not fit into memory. Nothing is applied meanwhile, and if the snapshot is
            // rejected, the node stops.
            let discarded = current.write().discard_clients();
            drop(discarded);
            release_free_memory();
            // This takes minutes in a large fleet, during which the node logs nothing else.
            tracing::info!(
                revision = last_index,
                "loading a snapshot of the cluster state"
            );
            let mut restored =
                ClusterState::restore_on(&threads, hash_seed, chunks).map_err(MachineError::new)?;
            version::check(restored.view().cluster_version()).map_err(MachineError::new)?;
            let actual = restored.revision();
            let announced = Revision::new(last_index.unwrap_or(0));
            if actual != announced {
                return Err(MachineError::new(format!(
                    "the snapshot contains revision {actual}, but its metadata says {announced}"
                )));
            }
            // A snapshot holds only replicated data, so repeat the local setting made in `new`.
            if let Some(local_node) = local_node {
                restored.set_local_node(local_node);
            }
            tracing::info!(sessions = restored.session_count(), "loaded the snapshot");
            Ok(restored)
        })
    }

    /// Installs a decoded state. Returns the previous state, so that the caller can drop it, which
    /// may be slow, outside the lock.
    fn replace(&mut self, restored: ClusterState) -> ClusterState {
        let mut state = self.state.write();
        let previous = std::mem::replace(&mut *state, restored);
        self.observer.restored(&state);
        self.applied.send_replace(state.revision().get() + 1);
        previous
    }
}

impl SnapshotEncoder for ClusterSnapshotEncoder {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.0.next_chunk()
    }
}

/// Read-locks the state. Panics if the lock is poisoned, because a panic during `apply` may have
/// left an entry half applied.
pub(crate) fn read(state: &ShardedLock<ClusterState>) -> ReadGuard<'_, ClusterState> {
    let guard = state.read();
    assert!(
        !state.is_poisoned(),
        "cluster state lock poisoned by a panic while applying an entry"
    );
    guard
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Incarnation;

    use super::*;
    use crate::state::observer::NoObserver;

    #[test]
    fn restore_rejects_snapshot_with_wrong_revision() {
        let config = CoreConfig::new(NodeId::new(1), Incarnation::new(1));
        let mut machine = ClusterMachine::new(&config, Arc::new(NoObserver));
        machine.apply_voters(0, &BTreeSet::from([1]));
        machine.skip(1);
        let mut encoder = machine.capture().encoder;
        let chunks: Vec<_> = std::iter::from_fn(|| encoder.next_chunk()).collect();
        let restore = |machine: &ClusterMachine, announced: Option<u64>| {
            machine.decoder()(announced, &mut chunks.iter().cloned())
        };
        machine.skip(2);
        for announced in [None, Some(0), Some(2)] {
            let error = restore(&machine, announced).unwrap_err();
            assert!(error.detail.contains("contains revision 1"), "{error}");
            assert_eq!(machine.state.read().revision(), Revision::new(2));
        }
        let restored = restore(&machine, Some(1)).unwrap();
        // Readers must not take the discarded clients for deleted ones.
        assert!(!machine.state.read().is_complete());
        machine.replace(restored);
        assert!(machine.state.read().is_complete());
        assert_eq!(machine.state.read().revision(), Revision::new(1));
    }
}
