//! Makes a backup from the stores of stopped cores, which needs no quorum.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ClusterId, NodeId, Timestamp};
use quorate_model::object::ObjectKind;
use quorate_model::state::{ClusterState, Rebuild};
use quorate_raft_store::OfflineStore;

use crate::backup::export::Export;
use crate::backup::file::{BackupError, BackupHeader, Encoder};
use crate::backup::omission::{Omission, Part};
use crate::backup::replay::{Replicas, ShardStates};
use crate::local::identity::NodeIdentity;
use crate::message_log::export::ShardExport;

/// What is readable of one core's data directory.
pub struct StoppedCore {
    pub node: NodeId,
    pub identity: Option<NodeIdentity>,
    pub metadata: Option<OfflineStore>,
    pub shards: BTreeMap<u8, OfflineStore>,
}

#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error("the directories belong to different clusters")]
    DifferentClusters,
    #[error("no directory has a readable copy of the cluster state")]
    NoState,
    #[error("cannot use the data: {0}")]
    Data(#[from] BackupError),
}

/// The chosen replica of each group, ready to be written.
pub struct OfflineBackup {
    pub header: BackupHeader,
    pub omissions: Vec<Omission>,
    /// The cores whose shards are not used, because the cluster had gone on without them.
    pub superseded: BTreeSet<NodeId>,
    exports: Vec<Export>,
}

impl OfflineBackup {
    /// Replays every group, and so blocks for about as long as reading their logs takes.
    pub fn plan(mut cores: Vec<StoppedCore>, release: String) -> Result<Self, OfflineError> {
        let clusters: BTreeSet<_> = cores.iter().filter_map(StoppedCore::cluster).collect();
        if clusters.len() > 1 {
            return Err(OfflineError::DifferentClusters);
        }
        // A recovery starts the terms again, so log IDs cannot be compared across one.
        let newest = cores.iter().filter_map(StoppedCore::last_revision).max();
        let predates_recovery = |core: &mut StoppedCore| {
            let revisions = core.last_revision().zip(newest);
            revisions.is_some_and(|(own, newest)| Rebuild::lies_between(own, newest))
        };
        let outdated = cores.extract_if(.., predates_recovery);
        let mut superseded: BTreeSet<_> = outdated.map(|core| core.node).collect();

        let metadata = |core: &StoppedCore| Some((core.node, core.metadata.clone()?));
        let replicas = Replicas::new(cores.iter().filter_map(metadata));
        let found = replicas.replay_best::<ClusterState>()?;
        let found = found.ok_or(OfflineError::NoState)?;
        let view = found.state.view();
        let cluster = view.cluster().ok_or(OfflineError::NoState)?;
        let last_write = view.clock_offset().to_wall(found.state.time());
        let removed = cores.extract_if(.., |core| !core.is_member_in(&found.state));
        superseded.extend(removed.map(|core| core.node));
        let mut backup = Self {
            header: BackupHeader {
                cluster: cluster.id,
                cluster_name: cluster.name.clone(),
                cluster_version: view.cluster_version(),
                release,
                started: last_write,
            },
            omissions: replicas.omissions(&found, Part::State, Some(last_write)),
            superseded,
            exports: Vec::new(),
        };

        let mut state = found.state;
        if !backup.omissions.is_empty() {
            state.skip_object_ids();
        }
        let snapshot = state.backup_snapshot(&state.source_positions());
        backup.exports.push(Export::State(snapshot));
        backup.add_shards(&cores, &state)?;
        Ok(backup)
    }

    fn add_shards(
        &mut self,
        cores: &[StoppedCore],
        state: &ClusterState,
    ) -> Result<(), OfflineError> {
        let view = state.view();
        let layout = view.log_layout().ok_or(OfflineError::NoState)?;
        let mut omissions = Vec::new();
        for number in 0..layout.shard_count() {
            let part = if view.is_object_shard(number) {
                Part::ObjectShard(number)
            } else {
                Part::SessionShard(number)
            };
            let shard = |core: &StoppedCore| Some((core.node, core.shards.get(&number)?.clone()));
            let replicas = Replicas::new(cores.iter().filter_map(shard));
            let Some(found) = replicas.replay_best::<ShardStates>()? else {
                omissions.push(Omission::Missing(part));
                continue;
            };
            let time = found.state.newest.time();
            let has_writes = time > Timestamp::default();
            let last_write = has_writes.then(|| view.clock_offset().to_wall(time));
            self.header.started = self.header.started.max(last_write.unwrap_or_default());
            omissions.extend(replicas.omissions(&found, part, last_write));
            let ShardStates { oldest, newest } = found.state;
            let export = ShardExport::offline(found.store, replicas.stores, oldest, newest);
            self.exports.push(Export::Shard(number, Box::new(export)));
        }
        if !omissions.is_empty() {
            for object in view.catalog().iter() {
                if object.spec.kind() == ObjectKind::Source {
                    let name = object.name.to_string();
                    omissions.push(Omission::SourceAhead { name });
                }
            }
        }
        self.omissions.extend(omissions);
        Ok(())
    }

    /// Passes the consecutive parts of the file to `sink`. Blocks while it reads each entry. As in
    /// an online backup, a failure to read ends the file with the reason.
    pub async fn write<E>(self, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut encoder = Encoder::default();
        sink(&encoder.start(&self.header))?;
        if !self.omissions.is_empty() {
            sink(&encoder.omissions(self.omissions))?;
        }
        for mut export in self.exports {
            loop {
                match export.next().await {
                    Ok(Some(record)) => sink(&encoder.record(record))?,
                    Ok(None) => break,
                    Err(reason) => return sink(&encoder.finish(Err(reason))),
                }
            }
        }
        sink(&encoder.finish(Ok(())))
    }
}

impl StoppedCore {
    fn cluster(&self) -> Option<ClusterId> {
        if let Some(membership) = self.identity.as_ref().and_then(NodeIdentity::membership) {
            return Some(membership.cluster);
        }
        let own = Replicas::new([(self.node, self.metadata.clone()?)]);
        let found = own.replay_best::<ClusterState>().ok()??;
        Some(found.state.view().cluster()?.id)
    }

    fn last_revision(&self) -> Option<u64> {
        Some(self.metadata.as_ref()?.last_log_id().index)
    }

    /// A recovery removes the lost cores, and makes the incarnations of other survivors jump.
    fn is_member_in(&self, state: &ClusterState) -> bool {
        let Some(member) = state.view().member(self.node) else {
            // It may have joined after the last entry that could be read.
            return self.identity.is_some() && !state.has_tombstone(self.node);
        };
        match &self.identity {
            Some(own) => !Rebuild::lies_between(own.incarnation.get(), member.incarnation.get()),
            None => self.metadata.is_some(),
        }
    }
}
