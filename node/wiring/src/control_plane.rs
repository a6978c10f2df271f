//! Implements the broker's callback-based `ControlPlane` trait on top of the async cluster API.
//!
//! Proposals are batched and committed in the order they were submitted. Group polls and reads of
//! the tail take what a core has pushed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_broker::{
    AssignmentCallback, CatchUpCallback, Committed, ControlPlane, MAX_VISIBILITY_WAIT,
    ObjectCallback, ProposalCallback, ReadCallback, WriteCallback,
};
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::message_log::objects::ObjectRequest;
use quorate_model::message_log::{CatchUpRead, GroupFetch, LogRead, ShardCommand, Urgency};
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::view::ClusterView;
use quorate_transport::Backoff;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::handle::{ClusterHandle, unavailable};

/// Proposals that may queue behind the one in flight. Each broker thread submits only a few at a
/// time and batches the rest itself.
const PROPOSAL_QUEUE_CAPACITY: usize = 256;
/// The most commands and bytes that are merged into one batch. Neither limit exceeds what the
/// cores accept in one request. A single proposal that is larger is sent on its own.
const MAX_BATCH_COMMANDS: usize = 16_384;
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Precedes the report of a failed read of a stream, which the broker repeats at once.
const OBJECT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct ClusterControlPlane {
    cluster: ClusterHandle,
    proposals: mpsc::Sender<(Vec<Command>, ProposalCallback)>,
    runtime: Handle,
    read_backoff: ShardBackoff,
    fetch_backoff: ShardBackoff,
    catch_up_backoff: ShardBackoff,
}

/// Retry backoff per shard. The broker repeats a request as soon as it learns of the failure, so
/// the delay is applied before the failure is reported.
#[derive(Clone, Default)]
struct ShardBackoff(Arc<Mutex<BTreeMap<u8, Backoff>>>);

impl ShardBackoff {
    /// Resets the shard's backoff after a success, and sleeps for its next delay after a failure.
    async fn pace(&self, shard: u8, succeeded: bool) {
        let delay = {
            let mut shards = self.0.lock();
            if succeeded {
                shards.remove(&shard);
                return;
            }
            shards.entry(shard).or_default().next_delay()
        };
        tokio::time::sleep(delay).await;
    }
}

impl ClusterControlPlane {
    /// Returns the control plane and its proposer task, which the caller must spawn. The task ends
    /// when the control plane is dropped.
    pub fn new(cluster: ClusterHandle) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (proposals, receiver) = mpsc::channel(PROPOSAL_QUEUE_CAPACITY);
        // An unboxed future would be compiled as part of the crate that spawns it. Release builds
        // do not optimise the server binary's crate, so box the future to have it compiled here.
        let task = Box::pin(run_proposer(cluster.clone(), receiver));
        let plane = Self {
            cluster,
            proposals,
            runtime: Handle::current(),
            read_backoff: ShardBackoff::default(),
            fetch_backoff: ShardBackoff::default(),
            catch_up_backoff: ShardBackoff::default(),
        };
        (Arc::new(plane), task)
    }

    /// Spawns a detached task. The broker calls from its own threads, outside the runtime.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtime.enter();
        drop(quorate_core::spawn(task));
    }
}

impl ControlPlane for ClusterControlPlane {
    fn propose(&self, commands: Vec<Command>, callback: ProposalCallback) {
        let Err(error) = self.proposals.try_send((commands, callback)) else {
            return;
        };
        let reason = match error {
            mpsc::error::TrySendError::Full(_) => "the proposal queue is full",
            mpsc::error::TrySendError::Closed(_) => "the node is shutting down",
        };
        let (_, callback) = error.into_inner();
        callback(Err(unavailable(reason)));
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        self.cluster.view(read);
    }

    fn cluster_time(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    fn watermark(&self) -> Revision {
        self.cluster.watermark()
    }

    fn when_visible(&self, revision: Revision, callback: Box<dyn FnOnce() + Send>) {
        let cluster = self.cluster.clone();
        // Detached: the timeout bounds the task.
        self.spawn(async move {
            let visible = async {
                if !cluster.wait_until_visible(revision).await {
                    // The caller asks again at once, so a core that is restarting must not return
                    // early.
                    std::future::pending::<()>().await;
                }
            };
            let _ = tokio::time::timeout(MAX_VISIBILITY_WAIT, visible).await;
            callback();
        });
    }

    fn write_log(
        &self,
        shard: u8,
        commands: Vec<ShardCommand>,
        urgency: Urgency,
        callback: WriteCallback,
    ) {
        let cluster = self.cluster.clone();
        // Detached: the write is retried until it commits, or fails when the node stops.
        self.spawn(async move {
            let result = cluster.write_log(shard, commands, urgency).await;
            callback(result);
        });
    }

    fn read_log(&self, read: LogRead, callback: ReadCallback) {
        let backoff = self.read_backoff.clone();
        let shard = read.shard;
        let cluster = self.cluster.clone();
        // Detached: a core responds within its timeout even without messages.
        self.spawn(async move {
            let result = cluster.read_log(read).await;
            backoff.pace(shard, result.is_ok()).await;
            callback(result);
        });
    }

    fn catch_up(&self, read: CatchUpRead, callback: CatchUpCallback) {
        let backoff = self.catch_up_backoff.clone();
        let shard = read.shard;
        let cluster = self.cluster.clone();
        // Detached: the timeout of the request bounds the task.
        self.spawn(async move {
            let result = cluster.catch_up(read).await;
            backoff.pace(shard, result.is_ok()).await;
            callback(result);
        });
    }

    fn request_objects(&self, request: ObjectRequest, callback: ObjectCallback) {
        let cluster = self.cluster.clone();
        // Detached: the timeout of the request bounds the task.
        self.spawn(async move {
            let result = cluster.request_objects(request).await;
            if result.is_err() {
                tokio::time::sleep(OBJECT_RETRY_DELAY).await;
            }
            callback(result);
        });
    }

    fn fetch_for_group(&self, fetch: GroupFetch, callback: AssignmentCallback) {
        let backoff = self.fetch_backoff.clone();
        let shard = fetch.shard;
        let cluster = self.cluster.clone();
        // Detached: the timeout of the request bounds the task.
        self.spawn(async move {
            let result = cluster.fetch_group(fetch).await;
            backoff.pace(shard, result.is_ok()).await;
            callback(result);
        });
    }
}

/// Keeps one proposal in flight and merges those that arrive meanwhile into the next, so that
/// commands are committed in submission order.
async fn run_proposer(
    cluster: ClusterHandle,
    mut proposals: mpsc::Receiver<(Vec<Command>, ProposalCallback)>,
) {
    // The proposal that starts the next batch.
    let mut next = proposals.recv().await;
    while let Some((mut commands, callback)) = next.take() {
        let mut callers = vec![(commands.len(), callback)];
        let mut bytes = total_bytes(&commands);
        while let Ok((next_commands, callback)) = proposals.try_recv() {
            bytes += total_bytes(&next_commands);
            if commands.len() + next_commands.len() > MAX_BATCH_COMMANDS || bytes > MAX_BATCH_BYTES
            {
                next = Some((next_commands, callback));
                break;
            }
            callers.push((next_commands.len(), callback));
            commands.extend(next_commands);
        }
        match cluster.propose(commands).await {
            Ok(committed) => distribute_replies(callers, committed),
            Err(error) => {
                for (_, callback) in callers {
                    callback(Err(error.clone()));
                }
            }
        }
        if next.is_none() {
            next = proposals.recv().await;
        }
    }
}

fn total_bytes(commands: &[Command]) -> usize {
    commands.iter().map(command_bytes).sum()
}

/// Splits the replies to a merged proposal among its callers, each listed with its number of
/// commands.
fn distribute_replies(callers: Vec<(usize, ProposalCallback)>, committed: Committed) {
    let revision = committed.revision;
    let mut remaining = committed.replies.into_iter();
    for (count, callback) in callers {
        let replies = remaining.by_ref().take(count).collect();
        callback(Ok(Committed { revision, replies }));
    }
}
