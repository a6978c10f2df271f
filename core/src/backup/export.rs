//! Serves point-in-time copies of this core's replicas to the core that runs a backup or recovery.
//!
//! The copies belong to a *job*, which that core must keep renewing. If it fails, the job
//! expires and releases what it held.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::ids::{NodeId, ShardIndex, Timestamp};
use quorate_model::protocol::frame::{self, Format};
use quorate_model::protocol::wire::RaftCommand;
use quorate_model::state::{ClusterState, SourcePositions, StateSnapshot};
use quorate_raft_store::LogReader;
use quorate_transport::Service;
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::backup::file::Record;
use crate::backup::rebuild::HASH_SEED;
use crate::backup::replay::Replay;
use crate::message_log::export::ShardExport;
use crate::message_log::shards::Shards;
use crate::peers::client::Peers;
use crate::raft::replica::Replica;

const REQUEST_FORMAT: Format = Format::new(*b"QXRQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QXRS", 1);

pub(super) const JOB_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_JOBS: usize = 8;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Allows for copying a large cluster state.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A Raft group of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum RaftGroup {
    Metadata,
    Shard(u8),
}

/// What an export is for, which decides the entries that it includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// All that the group has committed. This needs a quorum.
    Backup,
    /// Every entry in the replica's log, since the last ones may be committed without its
    /// knowledge. Meanwhile the core refuses incoming Raft requests, which stops every group that
    /// has more than one voter.
    Recovery,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Request {
    ListReplicas,
    Start {
        job: u64,
        purpose: Purpose,
    },
    /// Fails if the job has expired, or the core has restarted.
    Renew {
        job: u64,
    },
    Open {
        job: u64,
        group: RaftGroup,
    },
    Next {
        job: u64,
        group: RaftGroup,
    },
    Close {
        job: u64,
    },
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Replicas(Vec<ReplicaPosition>),
    Record(Record),
    /// The export has no more records.
    End,
}

/// The end of one replica's log, from which the most complete survivor is chosen.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct ReplicaPosition {
    pub(crate) group: RaftGroup,
    /// The term and index of the last entry. As in an election, the greatest is the most complete.
    pub(crate) last_entry: (u64, u64),
    /// When the last applied entry was written. Zero if there is none, or if the replica lacks
    /// older messages.
    pub(crate) time: Timestamp,
    pub(crate) voters: Vec<NodeId>,
}

pub(super) enum Export {
    State(StateSnapshot),
    Shard(u8, Box<ShardExport>),
}

struct Job {
    purpose: Purpose,
    expires: Instant,
    /// As of the job's start on this core.
    sources: SourcePositions,
    exports: BTreeMap<RaftGroup, Export>,
}

pub(crate) struct ExportService {
    pub(crate) peers: Peers,
    shards: Arc<Shards>,
    jobs: Mutex<BTreeMap<u64, Job>>,
    job_started: Notify,
}

impl ExportService {
    pub(crate) fn new(peers: Peers, shards: Arc<Shards>) -> Self {
        Self {
            peers,
            shards,
            jobs: Mutex::default(),
            job_started: Notify::new(),
        }
    }

    /// Whether a recovery is copying this core's replicas, so that it must refuse Raft's requests.
    pub(crate) fn is_frozen(&self) -> bool {
        let jobs = self.jobs.lock();
        jobs.values().any(|job| job.purpose == Purpose::Recovery)
    }

    pub(crate) async fn expire_jobs(self: Arc<Self>) {
        loop {
            self.job_started.notified().await;
            while !self.jobs.lock().is_empty() {
                sleep(Duration::from_secs(1)).await;
                self.jobs
                    .lock()
                    .retain(|_, job| job.expires > Instant::now());
            }
        }
    }

    pub(crate) async fn handle(&self, request: &[u8]) -> Bytes {
        let response = match frame::decode(REQUEST_FORMAT, request) {
            Ok(request) => self.serve(request).await,
            Err(error) => Err(error.to_string()),
        };
        frame::encode(RESPONSE_FORMAT, &response).into()
    }

    /// Sends `request` to a core, which may be this one.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        request: Request,
        limit: Duration,
    ) -> Result<Response, String> {
        if to == self.peers.core().node() {
            return self.serve(request).await;
        }
        let request = frame::encode(REQUEST_FORMAT, &request).into();
        let call = self
            .peers
            .transport()
            .call(to, Service::Export, request, limit);
        let response = call.await.map_err(|error| error.to_string())?;
        frame::decode(RESPONSE_FORMAT, &response).map_err(|error| error.to_string())?
    }

    async fn serve(&self, request: Request) -> Result<Response, String> {
        match request {
            Request::ListReplicas => return self.list_replicas().map(Response::Replicas),
            Request::Start { job, purpose } => self.start(job, purpose)?,
            Request::Renew { job } => {
                self.with_job(job, |job| job.expires = Instant::now() + JOB_TIMEOUT)?;
            }
            Request::Open { job, group } => {
                let export = self.open(job, group).await?;
                self.with_job(job, |job| job.exports.insert(group, export))?;
            }
            Request::Next { job, group } => {
                // A cancelled request drops the export, so that no record can be skipped.
                let export = self.with_job(job, |job| job.exports.remove(&group))?;
                let mut export = export.ok_or("the export was interrupted")?;
                if let Some(record) = export.next().await? {
                    self.with_job(job, |job| job.exports.insert(group, export))?;
                    return Ok(Response::Record(record));
                }
                return Ok(Response::End);
            }
            Request::Close { job } => drop(self.jobs.lock().remove(&job)),
        }
        Ok(Response::Done)
    }

    fn start(&self, id: u64, purpose: Purpose) -> Result<(), String> {
        let sources = self.peers.core().read_local(ClusterState::source_positions);
        let mut jobs = self.jobs.lock();
        let expires = Instant::now() + JOB_TIMEOUT;
        if jobs.len() >= MAX_JOBS && !jobs.contains_key(&id) {
            return Err(String::from("too many backups are running"));
        }
        // Two recoveries would each make their own core the only voter.
        let is_rival =
            |(other, job): (&u64, &Job)| *other != id && job.purpose == Purpose::Recovery;
        if purpose == Purpose::Recovery && jobs.iter().any(is_rival) {
            return Err(String::from("another recovery is running"));
        }
        let job = jobs.entry(id).or_insert_with(|| Job {
            purpose,
            expires,
            sources,
            exports: BTreeMap::new(),
        });
        job.expires = expires;
        self.job_started.notify_one();
        Ok(())
    }

    fn with_job<T>(&self, id: u64, update: impl FnOnce(&mut Job) -> T) -> Result<T, String> {
        let result = self.jobs.lock().get_mut(&id).map(update);
        result.ok_or_else(|| String::from("the export has expired"))
    }

    fn list_replicas(&self) -> Result<Vec<ReplicaPosition>, String> {
        let core = self.peers.core();
        if !self.shards.are_stored_ones_open(core) {
            return Err(String::from("it is still opening its message log"));
        }
        let time = core.read_local(ClusterState::time);
        let metadata = position(RaftGroup::Metadata, core.replica(), time);
        let shards = self.shards.all().into_iter().map(|shard| {
            position(
                RaftGroup::Shard(shard.number),
                &shard.replica,
                shard.complete_until(),
            )
        });
        std::iter::once(metadata).chain(shards).collect()
    }

    async fn open(&self, job: u64, group: RaftGroup) -> Result<Export, String> {
        let purpose = self.with_job(job, |job| job.purpose)?;
        let RaftGroup::Shard(number) = group else {
            return self.open_state(job, purpose).await.map(Export::State);
        };
        let shard = self
            .shards
            .get(number)
            .ok_or("this core does not store the shard")?;
        let last_entry = match purpose {
            Purpose::Backup => {
                let caught_up = timeout(CATCH_UP_TIMEOUT, shard.replica.catch_up()).await;
                let caught_up =
                    caught_up.map_err(|_| "this core lags behind the shard's leader")?;
                caught_up.map_err(|_| "the shard has no leader")?;
                None
            }
            Purpose::Recovery => {
                let log = shard.replica.log().map_err(|error| error.to_string())?;
                log.last_log_id().map(|last| ShardIndex::new(last.index))
            }
        };
        Ok(Export::Shard(
            number,
            Box::new(ShardExport::new(shard, last_entry)),
        ))
    }

    async fn open_state(&self, job: u64, purpose: Purpose) -> Result<StateSnapshot, String> {
        let core = self.peers.core();
        if purpose == Purpose::Backup {
            let sources = self.with_job(job, |job| job.sources.clone())?;
            let read = core.read(|state| state.backup_snapshot(&sources)).await;
            return read
                .map(|read| read.value)
                .map_err(|error| error.to_string());
        }
        let log = core.replica().log().map_err(|error| error.to_string())?;
        let applied = core.read_complete(ClusterState::snapshot);
        let applied = applied.map_err(|error| error.to_string())?.value;
        let task = tokio::task::spawn_blocking(move || apply_remaining_entries(applied, &log));
        task.await.map_err(|error| error.to_string())?
    }
}

impl Export {
    pub(super) async fn next(&mut self) -> Result<Option<Record>, String> {
        match self {
            Self::State(snapshot) => Ok(snapshot.next_chunk().map(Record::State)),
            Self::Shard(shard, export) => {
                let shard = *shard;
                match export.next().await? {
                    Some(batch) => Ok(Some(Record::Messages { shard, batch })),
                    None => Ok(export.next_object_rows().map(Record::Objects)),
                }
            }
        }
    }
}

fn position(
    group: RaftGroup,
    replica: &Replica<impl RaftCommand>,
    time: Timestamp,
) -> Result<ReplicaPosition, String> {
    let last = replica
        .log()
        .map_err(|error| error.to_string())?
        .last_log_id();
    Ok(ReplicaPosition {
        group,
        last_entry: last.map_or((0, 0), |last| (last.leader_id.term, last.index)),
        time,
        voters: replica.metrics().voters.into_iter().collect(),
    })
}

/// Applies the entries after `applied` to a copy of that state.
fn apply_remaining_entries(
    mut applied: StateSnapshot,
    log: &LogReader,
) -> Result<StateSnapshot, String> {
    let chunks = std::iter::from_fn(|| applied.next_chunk());
    let mut state = ClusterState::restore(HASH_SEED, chunks).map_err(|error| error.to_string())?;
    let last = log.last_log_id().map_or(0, |last| last.index);
    for index in state.revision().get() + 1..=last {
        let entry = log.entry(index).map_err(|error| error.to_string())?;
        let entry = entry.ok_or("the Raft log changed while it was copied")?;
        state
            .apply_entry(&entry)
            .map_err(|error| error.to_string())?;
    }
    Ok(state.snapshot())
}

#[cfg(test)]
mod golden_tests;
