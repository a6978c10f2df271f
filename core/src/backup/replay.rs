//! Computes the state of a Raft group from the stores of its stopped replicas.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, Revision, ShardIndex, Timestamp};
use quorate_model::message_log::ShardState;
use quorate_model::protocol::wire;
use quorate_model::state::ClusterState;
use quorate_model::version;
use quorate_raft_store::OfflineStore;
use quorate_raft_store::types::{Entry, EntryPayload, LogId, Membership};

use crate::backup::file::BackupError;
use crate::backup::omission::{Omission, Part};
use crate::backup::rebuild::HASH_SEED;

/// A state machine without its indexes.
pub(super) trait Replay: Sized {
    fn at_snapshot(store: &OfflineStore) -> Result<Self, BackupError>;

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), BackupError>;

    fn lacks_older_messages(&self) -> bool {
        false
    }
}

/// A shard at its snapshot, and at its last entry.
pub(super) struct ShardStates {
    pub(super) oldest: ShardState,
    pub(super) newest: ShardState,
}

pub(super) struct Replayed<S> {
    pub(super) state: S,
    pub(super) store: OfflineStore,
    /// The last entry that could be read.
    reached: Option<LogId>,
    membership: Membership,
}

/// The replicas of one group. As in an election, the highest last log ID is the most complete.
pub(super) struct Replicas {
    nodes: BTreeSet<u64>,
    /// The most complete comes first.
    pub(super) stores: Vec<OfflineStore>,
}

impl Replicas {
    pub(super) fn new(replicas: impl IntoIterator<Item = (NodeId, OfflineStore)>) -> Self {
        let replicas = replicas
            .into_iter()
            .map(|(node, store)| (node.get(), store));
        let (nodes, mut stores): (_, Vec<_>) = replicas.unzip();
        stores.sort_by_key(|store| Reverse(store.last_log_id()));
        Self { nodes, stores }
    }

    fn last_log_id(&self) -> Option<LogId> {
        self.stores.first().map(OfflineStore::last_log_id)
    }

    /// Replays the replica that yields the most. Returns `None` if no snapshot is intact.
    pub(super) fn replay_best<S: Replay>(&self) -> Result<Option<Replayed<S>>, BackupError> {
        let rank = |found: &Replayed<S>| (!found.state.lacks_older_messages(), found.reached);
        let mut best: Option<Replayed<S>> = None;
        for store in &self.stores {
            let best_rank = best.as_ref().map(rank);
            if best_rank >= Some((true, Some(store.last_log_id()))) {
                break;
            }
            match self.replay(store) {
                Ok(found) if Some(rank(&found)) > best_rank => best = Some(found),
                Ok(_) | Err(BackupError::Store(_) | BackupError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(best)
    }

    /// Includes the entries that are not known to be committed, which may have been acknowledged.
    fn replay<S: Replay>(&self, store: &OfflineStore) -> Result<Replayed<S>, BackupError> {
        let snapshot = store.snapshot_meta();
        let mut found = Replayed {
            state: S::at_snapshot(store)?,
            store: store.clone(),
            reached: snapshot.last_log_id,
            membership: snapshot.last_membership.membership().clone(),
        };
        let first = found.reached.map_or(0, |last| last.index + 1);
        for index in first..=store.last_log_id().index {
            // Skipping an entry would change the meaning of all later ones.
            let Ok(entry) = store.entry(index, &self.stores) else {
                break;
            };
            found.state.apply_entry(&entry)?;
            found.reached = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                found.membership = membership;
            }
        }
        Ok(found)
    }

    /// What `found` lacks, or may lack, of the entries that the group has committed.
    pub(super) fn omissions<S: Replay>(
        &self,
        found: &Replayed<S>,
        part: Part,
        last_write: Option<Timestamp>,
    ) -> Vec<Omission> {
        let has_majority =
            |voters: &BTreeSet<u64>| 2 * voters.intersection(&self.nodes).count() > voters.len();
        let mut omissions = Vec::new();
        if found.reached < self.last_log_id() {
            omissions.push(Omission::Cut { part, last_write });
        } else if !found.membership.get_joint_config().iter().all(has_majority) {
            omissions.push(Omission::Minority { part, last_write });
        }
        if found.state.lacks_older_messages() {
            omissions.push(Omission::OlderMessages(part));
        }
        omissions
    }
}

impl Replay for ClusterState {
    fn at_snapshot(store: &OfflineStore) -> Result<Self, BackupError> {
        let restored = store.read_snapshot(|chunks| Self::restore(HASH_SEED, chunks))?;
        let state = restored
            .transpose()?
            .unwrap_or_else(|| Self::new(HASH_SEED));
        check_version(&state)?;
        Ok(state)
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), BackupError> {
        let revision = Revision::new(entry.log_id.index);
        match &entry.payload {
            EntryPayload::Normal(payload) => {
                self.apply(revision, &wire::decode_batch(&payload.0)?, &payload.0);
            }
            EntryPayload::Membership(membership) if membership.get_joint_config().len() == 1 => {
                self.apply_voters(revision, membership.voter_ids().map(NodeId::new).collect());
            }
            _ if revision > Revision::default() => self.skip(revision),
            _ => {}
        }
        check_version(self)
    }
}

fn check_version(state: &ClusterState) -> Result<(), BackupError> {
    version::check(state.view().cluster_version()).map_err(|_| BackupError::TooNew)
}

impl Replay for ShardStates {
    fn at_snapshot(store: &OfflineStore) -> Result<Self, BackupError> {
        let restored = store.read_snapshot(|chunks| ShardState::restore(chunks))?;
        let oldest = restored.transpose()?.unwrap_or_default();
        let newest = oldest.clone();
        Ok(Self { oldest, newest })
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), BackupError> {
        let index = ShardIndex::new(entry.log_id.index);
        if let EntryPayload::Normal(payload) = &entry.payload {
            // The chain hash is never used, so the entry is not hashed.
            self.newest
                .apply(index, &wire::decode_batch(&payload.0)?, &[]);
        } else if index > ShardIndex::default() {
            self.newest.skip(index);
        }
        Ok(())
    }

    /// Messages from before the snapshot exist only in the later entries that compacted them.
    fn lacks_older_messages(&self) -> bool {
        let mut runs = self.newest.runs_after(self.newest.trim_offset());
        self.newest.compacted_to() < self.oldest.next_offset()
            || runs.any(|run| run.source.entry <= self.oldest.last_applied())
    }
}
