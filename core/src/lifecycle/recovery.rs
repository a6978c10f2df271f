//! Recovers from the permanent loss of a majority, by making this core the only voter.
//!
//! The most complete surviving replica of each Raft group is copied into new stores, which then
//! replace this core's in one atomic step. A crash before that step changes nothing. The lost cores
//! are removed, so they are refused if they return; the other survivors rebuild themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::admin::AuditRecord;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::message_log::LogLayout;
use quorate_model::state::{Rebuild, RebuildKind};
use tokio::sync::mpsc;

use crate::backup::export::{Purpose, RaftGroup, ReplicaPosition, Request, Response};
use crate::backup::file::{BackupError, Record};
use crate::backup::rebuild::{self, Contents};
use crate::backup::source::Source;
use crate::lifecycle::active_member::ActiveMember;
use crate::lifecycle::driver::Lifecycle;
use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::{FaultPoint, run_blocking};
use crate::peers::clock_skew::SkewRecord;

/// A core counts as lost after this many unanswered requests.
const PROBE_ATTEMPTS: usize = 4;
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const QUEUED_RECORDS: usize = 4;

/// What a recovery would keep and lose.
#[derive(Clone, Debug)]
pub struct RecoveryPlan {
    pub survivors: BTreeMap<NodeId, NodeName>,
    pub lost: BTreeMap<NodeId, NodeName>,
    pub groups: Vec<GroupPlan>,
}

#[derive(Clone, Copy, Debug)]
pub struct GroupPlan {
    pub group: RaftGroup,
    /// Whether a majority of its voters has survived, so that it has lost nothing.
    pub has_quorum: bool,
    /// The survivor with the most complete replica, and the time of its last applied entry.
    pub source: Option<(NodeId, Timestamp)>,
}

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("this node is not in a cluster")]
    NotInCluster,
    #[error("every Raft group has a majority, so there is nothing to recover")]
    HasQuorum,
    #[error("the set of unreachable cores has changed; nothing was changed")]
    PlanChanged,
    #[error("cannot copy the data of {core}: {reason}; nothing was changed")]
    Survivor { core: NodeName, reason: String },
    #[error("cannot rebuild the data: {0}; nothing was changed")]
    Rebuild(#[from] BackupError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

pub(crate) struct Recovery {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// The bytes copied so far, while a recovery runs.
    pub(crate) progress: Mutex<Option<u64>>,
}

impl RecoveryPlan {
    pub fn is_needed(&self) -> bool {
        self.groups.iter().any(|group| !group.has_quorum)
    }

    fn check(&self, confirmed_lost: &BTreeSet<NodeName>) -> Result<(), RecoveryError> {
        if !self.is_needed() {
            return Err(RecoveryError::HasQuorum);
        }
        let lost: BTreeSet<NodeName> = self.lost.values().cloned().collect();
        (lost == *confirmed_lost)
            .then_some(())
            .ok_or(RecoveryError::PlanChanged)
    }

    fn survivor_error(&self, core: NodeId) -> impl Fn(String) -> RecoveryError {
        move |reason| RecoveryError::Survivor {
            core: self.survivors[&core].clone(),
            reason,
        }
    }
}

/// Asks all cores what they have. Changes nothing.
pub(crate) async fn plan(active: &ActiveMember) -> Result<RecoveryPlan, RecoveryError> {
    let (cores, shards) = active.core().read_local(|state| {
        let cores = state
            .view()
            .members()
            .filter(|member| member.roles.is_core());
        let cores: Vec<_> = cores.map(|core| (core.id, core.name.clone())).collect();
        (
            cores,
            state.view().log_layout().map_or(0, LogLayout::shard_count),
        )
    });
    if cores.iter().all(|(core, _)| *core != active.node()) {
        return Err(RecoveryError::NotInCluster);
    }
    let lists = join_all(cores.iter().map(|(core, _)| list_replicas(active, *core))).await;
    let mut survivors = BTreeMap::new();
    let mut lost = BTreeMap::new();
    let mut replicas = Vec::new();
    for ((node, core), list) in cores.into_iter().zip(lists) {
        match list {
            None => drop(lost.insert(node, core)),
            Some(Err(reason)) => return Err(RecoveryError::Survivor { core, reason }),
            Some(Ok(positions)) => {
                survivors.insert(node, core);
                replicas.extend(positions.into_iter().map(|position| (node, position)));
            }
        }
    }
    Ok(RecoveryPlan {
        survivors,
        lost,
        groups: plan_groups(shards, &replicas, active.node()),
    })
}

/// Returns `None` if the core is lost.
async fn list_replicas(
    active: &ActiveMember,
    core: NodeId,
) -> Option<Result<Vec<ReplicaPosition>, String>> {
    for _ in 0..PROBE_ATTEMPTS {
        if active.peers.is_reachable(core).await {
            let response = active
                .exports
                .call(core, Request::ListReplicas, LIST_TIMEOUT)
                .await;
            return Some(response.and_then(|response| match response {
                Response::Replicas(positions) => Ok(positions),
                _ => Err(String::from("it sent an unexpected response")),
            }));
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    None
}

fn plan_groups(
    known_shards: u8,
    replicas: &[(NodeId, ReplicaPosition)],
    local: NodeId,
) -> Vec<GroupPlan> {
    // Another survivor can have the shards of a resize that this core has missed.
    let listed = replicas
        .iter()
        .filter_map(|(_, position)| match position.group {
            RaftGroup::Shard(number) => Some(number.saturating_add(1)),
            RaftGroup::Metadata => None,
        });
    let shards = listed.fold(known_shards, u8::max);
    let groups = std::iter::once(RaftGroup::Metadata).chain((0..shards).map(RaftGroup::Shard));
    groups
        .map(|group| plan_group(group, replicas, local))
        .collect()
}

fn plan_group(
    group: RaftGroup,
    replicas: &[(NodeId, ReplicaPosition)],
    local: NodeId,
) -> GroupPlan {
    let replicas = replicas
        .iter()
        .filter(|(_, position)| position.group == group);
    let best = replicas
        .clone()
        .max_by_key(|(node, position)| (position.last_entry, position.time, *node == local));
    let voters = best.map_or(&[][..], |(_, position)| &position.voters);
    let surviving_voters = replicas.filter(|(node, _)| voters.contains(node)).count();
    GroupPlan {
        group,
        has_quorum: 2 * surviving_voters > voters.len(),
        source: best.map(|(node, position)| (*node, position.time)),
    }
}

impl Recovery {
    /// Recovers, provided that exactly the cores in `lost` are unreachable.
    pub(crate) async fn run(
        self: Arc<Self>,
        lost: BTreeSet<NodeName>,
        audit: AuditRecord,
    ) -> Result<Contents, RecoveryError> {
        let _membership_guard = self.lifecycle.lock_membership().await;
        let active = self
            .lifecycle
            .active_member()
            .ok_or(RecoveryError::NotInCluster)?;
        let first_plan = plan(&active).await?;
        first_plan.check(&lost)?;
        tracing::warn!(?lost, "recovering the cluster without its lost cores");

        *self.progress.lock() = Some(0);
        let job = self.context.platform.random() as u64;
        // No node has such an ID, so a start after a crash can tell that the store is left over.
        let scratch = self.context.new_node_id().reader();
        let source = Source::new(Arc::clone(&active.exports), job, Purpose::Recovery);
        let copy = self.copy(&active, &source, &first_plan, scratch, audit);
        let mut result = source.keep_alive(copy).await;
        match result {
            // The job is left to expire, which keeps the other survivors frozen during the switch.
            Ok(_) => {
                result = self
                    .switch(active.node(), scratch)
                    .await
                    .map_err(Into::into)
                    .and(result);
            }
            Err(_) => source.close().await,
        }
        *self.progress.lock() = None;
        if let Err(error) = self.lifecycle.discard_old_stores().await {
            self.context.fail(error);
        }
        result
    }

    /// Writes the new stores under the node ID `scratch`.
    async fn copy(
        &self,
        active: &ActiveMember,
        source: &Source,
        first_plan: &RecoveryPlan,
        scratch: NodeId,
        audit: AuditRecord,
    ) -> Result<Contents, RecoveryError> {
        let lost = first_plan.lost.values().cloned().collect();
        for core in first_plan.survivors.keys() {
            source
                .start(*core)
                .await
                .map_err(first_plan.survivor_error(*core))?;
        }
        // A shard with a single voter still commits, so wait until the leases have expired.
        if first_plan.groups[0].has_quorum {
            let longest_lease = active.core().read_local(|state| {
                let members = state.view().members();
                members.map(|member| member.lease.duration()).max()
            });
            // The factor allows for clock drift, and for renewals that were in flight.
            tokio::time::sleep(2 * longest_lease.unwrap_or_default()).await;
        }
        // Only now that nothing is committed can the most complete replicas be chosen.
        let frozen = plan(active).await?;
        frozen.check(&lost)?;
        for group in &frozen.groups {
            if let Some((core, _)) = group.source {
                source
                    .open(group.group, core)
                    .await
                    .map_err(frozen.survivor_error(core))?;
            }
        }
        let clock = &self.context.cluster_clock;
        let skew = SkewRecord::load(Arc::clone(&self.context.platform));
        let rebuild = Rebuild {
            node: active.node(),
            kind: RebuildKind::Recover {
                survivors: frozen.survivors.into_keys().collect(),
            },
            time: self.context.wall_clock.now(),
            skew_ms: skew.saved_ms(),
            cluster_time: clock.is_synchronized().then(|| clock.now()),
            audit,
        };
        let contents = self.write_stores(source, scratch, rebuild).await?;
        // Cores that have returned in the meantime may hold later writes.
        plan(active).await?.check(&lost)?;
        // So may a survivor that was not frozen throughout.
        source.renew().await.map_err(BackupError::Aborted)?;
        Ok(contents)
    }

    async fn write_stores(
        &self,
        source: &Source,
        scratch: NodeId,
        rebuild: Rebuild,
    ) -> Result<Contents, BackupError> {
        let (sender, mut receiver) = mpsc::channel(QUEUED_RECORDS);
        let read = async move {
            loop {
                let next = source.next().await.map_err(BackupError::Aborted);
                let bytes = match &next {
                    Ok(Some(Record::State(chunk))) => Some(chunk.len()),
                    Ok(Some(Record::Messages { batch, .. })) => Some(batch.bytes()),
                    Ok(Some(Record::Objects(rows))) => Some(size_of_val(rows.as_slice())),
                    Ok(None) | Err(_) => None,
                };
                let (Ok(()), Some(bytes)) = (sender.send(next).await, bytes) else {
                    return;
                };
                *self.progress.lock().get_or_insert(0) += bytes as u64;
            }
        };
        let write = run_blocking(&self.context.platform, move |platform| {
            let mut next = || {
                receiver
                    .blocking_recv()
                    .unwrap_or(Err(BackupError::Truncated))
            };
            rebuild::write_stores(platform, scratch, &mut next, &rebuild)
        });
        tokio::join!(read, write).1
    }

    /// Restarts on the new stores, or on the old ones if they cannot be replaced.
    async fn switch(&self, node: NodeId, scratch: NodeId) -> Result<(), NodeError> {
        self.context.fault_point(FaultPoint::RecoveryCopied);
        self.lifecycle.stop_incarnation().await;
        let swap = move |platform: &dyn crate::Platform| platform.swap_stores(node, scratch);
        let swapped = run_blocking(&self.context.platform, swap).await;
        self.context.fault_point(FaultPoint::RecoverySwapped);
        let restart = async {
            let update = self
                .identity
                .update(|identity| identity.incarnation = identity.incarnation.next());
            update.await?;
            self.lifecycle.start_incarnation().await
        };
        restart
            .await
            .inspect_err(|error| self.context.fail(error))?;
        Ok(swapped?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_copies_the_shards_of_a_resize_that_this_core_has_missed() {
        let local = NodeId::new(1);
        let other = NodeId::new(2);
        let replica = |node, group, index| {
            let position = ReplicaPosition {
                group,
                last_entry: (1, index),
                time: Timestamp::default(),
                voters: (1..=5).map(NodeId::new).collect(),
            };
            (node, position)
        };
        let replicas = [
            replica(local, RaftGroup::Metadata, 10),
            replica(local, RaftGroup::Shard(0), 10),
            replica(other, RaftGroup::Metadata, 20),
            replica(other, RaftGroup::Shard(2), 1),
        ];
        let source = |plan: &GroupPlan| (plan.group, plan.source.map(|(node, _)| node));
        let sources = Vec::from_iter(plan_groups(1, &replicas, local).iter().map(source));
        let expected = [
            (RaftGroup::Metadata, Some(other)),
            (RaftGroup::Shard(0), Some(local)),
            (RaftGroup::Shard(1), None),
            (RaftGroup::Shard(2), Some(other)),
        ];
        assert_eq!(sources, expected);
    }
}
