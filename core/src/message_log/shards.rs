//! The message log's shards on this core, and the reports of their leaders.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::RwLock;
use quorate_model::ids::NodeId;
use quorate_model::message_log::{LogLayout, ReplicaState, ShardCommand, ShardPlacement};
use quorate_model::protocol::control::{ControlRequest, ControlResponse, ShardLeaderReport};
use quorate_model::protocol::wire;
use quorate_raft_store::types::EntryPayload;
use quorate_raft_store::{Engine, StoreScrubber};
use quorate_transport::Service;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::clock::TimeSource;
use crate::local::error::NodeError;
use crate::local::platform::{Platform, run_blocking};
use crate::message_log::retention::backpressure;
use crate::message_log::retention::drops::Drops;
use crate::message_log::shard::ShardKind;
use crate::message_log::{Shard, split_shard_number};
use crate::peers::client::{Peers, REPORT_TIMEOUT};
use crate::raft::replica::StartError;
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};
use crate::state::core::Core;

/// How long an append is held before it is refused for lack of space. The leader retries at once,
/// and each attempt reads and sends megabytes.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);
/// How long a leader may take to confirm its quorum for a report. Must be below `REPORT_TIMEOUT`.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);

/// How full this core's disk is. Each level includes the measures of the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskLevel {
    #[default]
    Ample,
    /// Even costly compactions are worthwhile.
    Short,
    /// Followers refuse messages, unless their shards need them.
    Low,
    /// No new append is admitted.
    Critical,
    /// No message is written, not even a copy.
    Exhausted,
}

/// A store whose replica cannot start until some of its entries have been repaired.
#[derive(Clone)]
struct StalledStore {
    engine: Arc<dyn Engine>,
    /// Closed once the repair has ended.
    scrubber: StoreScrubber,
}

/// The shards that are open on this core.
#[derive(Default)]
pub(crate) struct Shards {
    open: RwLock<BTreeMap<u8, Shard>>,
    stalled: RwLock<BTreeMap<u8, StalledStore>>,
    /// Cancelled on shutdown, after which no shards are opened.
    closed: CancellationToken,
    /// Held while a shard is being opened or closed, so that shutdown waits for that to finish.
    open_lock: Mutex<()>,
    /// The messages that this core has dropped from backlogs because of a limit or expiry.
    pub(crate) drops: Drops,
    disk_level: RwLock<DiskLevel>,
    /// Set while a shard has no majority with room on its disks, unless this core counts.
    is_needed: AtomicBool,
}

impl Shards {
    pub(crate) fn all(&self) -> Vec<Shard> {
        self.open.read().values().cloned().collect()
    }

    /// The shards that `sessions.max_log_bytes` applies to.
    pub(crate) fn of_sessions(&self) -> Vec<Shard> {
        let mut shards = self.all();
        shards.retain(|shard| !shard.stores_objects);
        shards
    }

    /// The shards that share the objects' budget.
    pub(crate) fn of_objects(&self) -> Vec<Shard> {
        let mut shards = self.all();
        shards.retain(|shard| shard.stores_objects);
        shards
    }

    pub(crate) fn get(&self, number: u8) -> Option<Shard> {
        self.open.read().get(&number).cloned()
    }

    pub(crate) fn awaits_repair(&self, number: u8) -> bool {
        self.stalled.read().contains_key(&number)
    }

    /// The store of a shard that is open, or awaits a repair.
    pub(crate) fn scrubber(&self, number: u8) -> Option<StoreScrubber> {
        match self.get(number) {
            Some(shard) => shard.replica.scrubber().ok(),
            None => Some(self.stalled.read().get(&number)?.scrubber.clone()),
        }
    }

    /// Whether every shard that `core` is to store is open, and the cluster has recorded that its
    /// store exists.
    pub(crate) fn are_open(&self, core: &Core) -> bool {
        Self::are_all_stored(core, |number| self.get(number).is_some())
    }

    /// Like [`Self::are_open`], but a shard may also await a repair, which can take an operator.
    pub(crate) fn have_started(&self, core: &Core) -> bool {
        let has_started = |number| self.get(number).is_some() || self.awaits_repair(number);
        Self::are_all_stored(core, has_started)
    }

    fn are_all_stored(core: &Core, condition: impl Fn(u8) -> bool) -> bool {
        let is_new = |shard: &ShardPlacement| {
            let state = shard.state(core.node());
            !state.is_some_and(ReplicaState::has_data)
        };
        assigned(core, is_new).is_empty() && assigned(core, |_| true).into_iter().all(condition)
    }

    /// Whether every shard of which `core` has data is open. Unlike [`Self::are_open`], this can
    /// become true without a quorum.
    pub(crate) fn are_stored_ones_open(&self, core: &Core) -> bool {
        let has_data =
            |shard: &ShardPlacement| shard.state(core.node()).is_some_and(ReplicaState::has_data);
        assigned(core, has_data)
            .iter()
            .all(|number| self.get(*number).is_some())
    }

    /// Whether `core` votes in every shard that is short of a replica without it. A shard that is
    /// moving to it from another core is not.
    pub(crate) fn is_voter_where_needed(&self, core: &Core) -> bool {
        let needed = assigned(core, |shard| !shard.has(ReplicaState::Leaving));
        let is_voter = |shard: Shard| shard.replica.group().is_voter();
        needed
            .iter()
            .all(|number| self.get(*number).is_some_and(is_voter))
    }

    /// Reports the membership of each shard that this core leads. A quorum must confirm that now:
    /// an earlier acknowledgement may have come from a core that is about to delete its replica.
    pub(crate) async fn leader_reports(&self) -> Vec<ShardLeaderReport> {
        let reports = self.all().into_iter().map(|shard| async move {
            // If the leader has failed, a quiescent follower has yet to notice.
            shard.replica.group().quiescence.record_request();
            shard.replica.leader_term()?;
            let confirmation = shard.replica.confirm_leadership();
            let timing = shard.replica.group().config.timing;
            let confirmation =
                tokio::time::timeout(timing.with_latency(CONFIRMATION_TIMEOUT), confirmation);
            confirmation.await.ok()?.ok()?;
            let metrics = shard.replica.metrics();
            Some(ShardLeaderReport {
                shard: shard.number,
                nodes: metrics.voters.union(&metrics.learners).copied().collect(),
                voters: (!metrics.is_joint).then_some(metrics.voters.len() as u32),
            })
        });
        join_all(reports).await.into_iter().flatten().collect()
    }

    pub(crate) fn disk_level(&self) -> DiskLevel {
        *self.disk_level.read()
    }

    pub(crate) fn set_disk_level(&self, level: DiskLevel) {
        *self.disk_level.write() = level;
    }

    pub(crate) fn set_needed(&self, is_needed: bool) {
        self.is_needed.store(is_needed, Relaxed);
    }

    fn refuses_messages(&self) -> bool {
        let level = self.disk_level();
        level == DiskLevel::Exhausted || level >= DiskLevel::Low && !self.is_needed.load(Relaxed)
    }

    /// Routes a Raft RPC from another core to its shard.
    pub(crate) async fn handle(&self, core: &Core, from: NodeId, message: Bytes) -> Bytes {
        let target = split_shard_number(message)
            .and_then(|(number, request)| Some((self.get(number)?, request)));
        match target {
            Some((_, request)) if self.refuses_messages() && appends_messages(&request) => {
                tokio::time::sleep(REFUSAL_DELAY).await;
                PeerResponse::Refused(Refusal::Overloaded).encode()
            }
            Some((shard, request))
                if backpressure::must_refuse_relayed(core, self, &shard, &request) =>
            {
                PeerResponse::Refused(Refusal::Overloaded).encode()
            }
            Some((shard, request)) => shard.replica.handle(from, request).await,
            // The shard is not open on this core, or the message names no valid shard.
            None => PeerResponse::Refused(Refusal::Stopped).encode(),
        }
    }

    /// Whether every shard's leader confirms that `node` is neither voter nor learner. The leaders
    /// are asked because a removed replica receives no further entries and may never learn of its
    /// removal.
    pub(crate) async fn is_removed_from_all(&self, peers: &Peers, node: NodeId) -> bool {
        let reports = self.collect_leader_reports(peers).await;
        let excludes_node = |reports: &Vec<ShardLeaderReport>| {
            !reports.is_empty() && reports.iter().all(|shard| !shard.nodes.contains(&node))
        };
        reports.iter().all(excludes_node)
    }

    /// Whether every shard's leader confirms that the shard has at least `count` voters.
    pub(crate) async fn have_voters(&self, peers: &Peers, count: usize) -> bool {
        self.have_voters_in(peers, 0..u8::MAX, count).await
    }

    /// Like [`Self::have_voters`], for those among `shards` that exist.
    pub(crate) async fn have_voters_in(
        &self,
        peers: &Peers,
        shards: Range<u8>,
        count: usize,
    ) -> bool {
        let has_voters = |report: &ShardLeaderReport| report.voters >= Some(count as u32);
        let reports = self.collect_leader_reports(peers).await;
        let mut reports = reports.iter().skip(shards.start.into()).take(shards.len());
        reports.all(|reports| reports.iter().any(has_voters))
    }

    /// The numbers of the shards for which no reachable core is a leader with a quorum.
    pub(crate) async fn leaderless(&self, peers: &Peers) -> Vec<usize> {
        let reports = self.collect_leader_reports(peers).await;
        let numbers = 0..reports.len();
        numbers
            .filter(|number| reports[*number].is_empty())
            .collect()
    }

    /// Asks this core and every other core that is up for the shards that it leads. A core that
    /// does not respond within `REPORT_TIMEOUT` is skipped. The result is indexed by shard number;
    /// a shard has no report if no leader was found, and several if more than one core believes
    /// that it leads.
    async fn collect_leader_reports(&self, peers: &Peers) -> Vec<Vec<ShardLeaderReport>> {
        let (shards, others) = peers.core().read_local(|state| {
            let members = state.view().members();
            let cores = members.filter(|member| member.roles.is_core());
            let others = cores.filter(|core| core.is_up() && core.id != peers.core().node());
            let others: Vec<NodeId> = others.map(|core| core.id).collect();
            (
                state.view().log_layout().map_or(0, LogLayout::shard_count),
                others,
            )
        });
        let calls = others.iter().map(|other| async {
            let request = ControlRequest::LedShards;
            match peers.call(*other, &request, REPORT_TIMEOUT).await {
                Ok(ControlResponse::LedShards(reports)) => Some(reports),
                _ => None,
            }
        });
        let (local_reports, responses) = tokio::join!(self.leader_reports(), join_all(calls));
        let remote_reports = responses.into_iter().flatten().flatten();

        let mut reports = vec![Vec::new(); usize::from(shards)];
        for report in local_reports.into_iter().chain(remote_reports) {
            if let Some(reports) = reports.get_mut(usize::from(report.shard)) {
                reports.push(report);
            }
        }
        reports
    }

    /// Opens a shard's store and starts its Raft replica. Returns `None` if there is no store and
    /// `may_create` is false, after shutdown, or between `AwaitsRepair` and the end of that repair.
    /// Must not be cancelled, which would leave files open.
    pub(crate) async fn open(
        self: Arc<Self>,
        number: u8,
        may_create: bool,
        peers: Peers,
        platform: Arc<dyn Platform>,
        clock: Arc<dyn TimeSource>,
    ) -> Result<Option<Shard>, NodeError> {
        let _guard = self.open_lock.lock().await;
        if self.closed.is_cancelled() {
            return Ok(None);
        }
        let node = peers.core().node();
        let open_store = move |platform: &dyn Platform| {
            platform
                .open_shard(node, number, may_create)
                .map_err(NodeError::from)
        };
        let stalled = self.stalled.read().get(&number).cloned();
        let engine = match stalled {
            Some(StalledStore { engine, scrubber }) => {
                if let Some(error) = scrubber.health().error() {
                    return Err(error.into());
                }
                scrubber.health().is_closed().then_some(engine)
            }
            None => run_blocking(&platform, open_store).await?,
        };
        let Some(engine) = engine else {
            return Ok(None);
        };
        let config = peers.core().config().clone();
        let link = peers.transport().link(Service::Shard);
        let kind = peers
            .core()
            .read_local(|state| match state.view().shard_map() {
                Some(map) if map.is_object_shard(number) => {
                    let count = map.object_shards().count() as u8;
                    ShardKind::Objects { count }
                }
                map => {
                    let generation = map.and_then(|map| map.peers_of(number));
                    let count = generation.map_or(1, |shards| shards.len() as u8);
                    ShardKind::Sessions { count }
                }
            });
        let io = platform.io_mode();
        let started =
            Shard::start(number, kind, config, Arc::clone(&engine), io, link, clock).await;
        if let Err(StartError::AwaitsRepair(scrubber)) = &started {
            let scrubber = scrubber.clone();
            self.stalled
                .write()
                .insert(number, StalledStore { engine, scrubber });
        }
        let shard = started?;
        self.open.write().insert(number, shard.clone());
        self.stalled.write().remove(&number);
        Ok(Some(shard))
    }

    /// Stops a shard's replica, if it is open, and deletes its store. Must not be cancelled.
    pub(crate) async fn delete(
        self: Arc<Self>,
        number: u8,
        node: NodeId,
        platform: Arc<dyn Platform>,
    ) -> Result<(), NodeError> {
        let _guard = self.open_lock.lock().await;
        let stalled = self.stalled.write().remove(&number);
        if let Some(stalled) = stalled {
            stalled.scrubber.close().await;
        }
        let shard = self.open.write().remove(&number);
        if let Some(shard) = shard {
            shard.shutdown().await;
        }
        if self.closed.is_cancelled() {
            return Ok(());
        }
        let delete_store = move |platform: &dyn Platform| {
            platform.delete_shard(node, number).map_err(NodeError::from)
        };
        run_blocking(&platform, delete_store).await
    }

    /// Returns once all shards have closed their files.
    pub(crate) async fn shutdown(&self) {
        self.closed.cancel();
        let _guard = self.open_lock.lock().await;
        let stalled = std::mem::take(&mut *self.stalled.write());
        for stalled in stalled.into_values() {
            stalled.scrubber.close().await;
        }
        let open = std::mem::take(&mut *self.open.write());
        for shard in open.into_values() {
            shard.shutdown().await;
        }
    }
}

/// How many of `shards` take new messages, and thus share a budget for them. At least 1.
pub(super) fn count_open(core: &Core, shards: &[Shard]) -> u64 {
    core.read_local(|state| {
        let map = state.view().shard_map();
        let is_closed = |shard: &Shard| map.as_ref().is_some_and(|map| map.is_closed(shard.number));
        shards
            .iter()
            .filter(|shard| !is_closed(shard))
            .count()
            .max(1) as u64
    })
}

/// The shards that `core` is to store and that satisfy `predicate`.
fn assigned(core: &Core, predicate: impl Fn(&ShardPlacement) -> bool) -> Vec<u8> {
    core.read_local(|state| {
        let shards = state
            .view()
            .log_layout()
            .into_iter()
            .flat_map(LogLayout::shards);
        let assigned = shards.filter(|(_, shard)| {
            shard
                .state(core.node())
                .is_some_and(ReplicaState::is_assigned)
                && predicate(shard)
        });
        assigned.map(|(number, _)| number).collect()
    })
}

/// Whether the encoded Raft RPC would add messages to the shard's log.
fn appends_messages(request: &[u8]) -> bool {
    let Ok(PeerRequest::Append(append)) = PeerRequest::decode(request, usize::MAX) else {
        return false;
    };
    append.entries.into_iter().any(|entry| {
        let EntryPayload::Normal(payload) = entry.into_entry().payload else {
            return false;
        };
        wire::decode_batch::<ShardCommand>(&payload.0).is_ok_and(|batch| {
            let mut commands = batch.requests.iter().flat_map(|request| &request.commands);
            commands.any(|command| {
                matches!(
                    command,
                    ShardCommand::Append { .. } | ShardCommand::Compact(_)
                )
            })
        })
    })
}
