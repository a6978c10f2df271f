//! Implements the broker's callback-based `ControlPlane` trait on top of the async cluster API.
//!
//! The broker uses it to read this node's copy of the cluster state (the *view*), and to propose
//! changes to that state to the *cores*, the Raft members. Proposals are batched and committed in
//! the order they were submitted. The broker also writes and reads the message log, which stores
//! messages for persistent sessions and is split into shards.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_broker::{
    AssignmentCallback, Committed, ControlPlane, ProposalCallback, ReadCallback, VisibilityWait,
};
use quorate_model::ids::Revision;
use quorate_model::message_log::{GroupFetch, LogRead};
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::view::ClusterView;
use quorate_transport::Backoff;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::handle::{ClusterHandle, unavailable};

/// Proposals that may queue behind the one in flight. Each broker thread submits only a few at a
/// time and batches the rest itself.
const PROPOSAL_QUEUE_CAPACITY: usize = 256;
/// Limits for merging proposals, below those of a request to the cores. A larger single proposal is
/// sent on its own.
const MAX_BATCH_COMMANDS: usize = 16_384;
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of long polls in flight for shared subscriptions (groups); further ones queue in
/// order. The polls share an RPC channel of 1,024 calls with the message log's appends and reads.
/// Without this limit, the polls would starve those calls, and would themselves time out and retry
/// while waiting for the channel.
const MAX_GROUP_POLLS: usize = 768;

/// The control plane that a broker uses when it runs in a cluster node.
pub struct ClusterControlPlane {
    cluster: ClusterHandle,
    proposals: mpsc::Sender<(Vec<Command>, ProposalCallback)>,
    runtime: Handle,
    read_backoff: ShardBackoff,
    /// Backoff for the fetches of shared subscriptions (groups).
    group_backoff: ShardBackoff,
    group_polls: Arc<Semaphore>,
    /// Timeout of `VisibilityWait::Brief`: how long to wait for the other nodes to apply a revision
    /// (a Raft log index).
    visibility_wait: Duration,
}

/// Retry backoff per shard. The broker repeats a request as soon as it learns of the failure, so
/// the delay is applied before the failure is reported.
#[derive(Clone, Default)]
struct ShardBackoff(Arc<Mutex<BTreeMap<u8, Backoff>>>);

impl ShardBackoff {
    /// Resets the shard's backoff after a success, and sleeps for its next delay after a failure.
    async fn pace(&self, shard: u8, succeeded: bool) {
        let delay = {
            let mut shards = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
    pub fn new(
        cluster: ClusterHandle,
        visibility_wait: Duration,
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (proposals, receiver) = mpsc::channel(PROPOSAL_QUEUE_CAPACITY);
        // Boxed, so that the task is compiled with this crate's optimization level.
        let task = Box::pin(run_proposer(cluster.clone(), receiver));
        let plane = Self {
            cluster,
            proposals,
            runtime: Handle::current(),
            read_backoff: ShardBackoff::default(),
            group_backoff: ShardBackoff::default(),
            group_polls: Arc::new(Semaphore::new(MAX_GROUP_POLLS)),
            visibility_wait,
        };
        (Arc::new(plane), task)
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

    /// Calls `callback` with `true` once all live nodes have applied `revision`, or with `false` on
    /// timeout. `UntilLeaseExpiry` waits long enough for the leader to mark an unresponsive node
    /// down.
    fn when_visible(
        &self,
        revision: Revision,
        wait_mode: VisibilityWait,
        callback: Box<dyn FnOnce(bool) + Send>,
    ) {
        let cluster = self.cluster.clone();
        let wait = match wait_mode {
            VisibilityWait::Brief => self.visibility_wait,
            VisibilityWait::UntilLeaseExpiry => self
                .visibility_wait
                .max(self.cluster.timing().failover_timeout),
        };
        // The caller may be on a thread outside the runtime.
        let _entered = self.runtime.enter();
        // Detached: the timeout bounds the task.
        drop(quorate_core::spawn(async move {
            let visible = cluster.wait_until_visible(revision);
            callback(tokio::time::timeout(wait, visible).await.is_ok());
        }));
    }

    fn write_log(&self, shard: u8, commands: Vec<Command>, callback: ProposalCallback) {
        let cluster = self.cluster.clone();
        let _entered = self.runtime.enter();
        // Detached: the task ends with the node at the latest.
        drop(quorate_core::spawn(async move {
            let result = cluster.write_log(shard, commands).await;
            callback(result.map(|committed| Committed {
                revision: committed.revision,
                replies: committed.replies,
            }));
        }));
    }

    fn read_log(&self, read: LogRead, callback: ReadCallback) {
        let (backoff, shard) = (self.read_backoff.clone(), read.shard);
        let cluster = self.cluster.clone();
        let _entered = self.runtime.enter();
        // Detached: the core's long-poll timeout bounds the task.
        drop(quorate_core::spawn(async move {
            let result = cluster.read_log(read).await;
            backoff.pace(shard, result.is_ok()).await;
            callback(result);
        }));
    }

    fn fetch_for_group(&self, fetch: GroupFetch, callback: AssignmentCallback) {
        let (backoff, shard) = (self.group_backoff.clone(), fetch.shard);
        let (cluster, polls) = (self.cluster.clone(), Arc::clone(&self.group_polls));
        let _entered = self.runtime.enter();
        // The broker has at most one poll per group and shard, which bounds these tasks.
        drop(quorate_core::spawn(async move {
            // Held during the backoff too, which bounds the retry rate. Never closed.
            let _permit = polls.acquire().await;
            let result = cluster.fetch_group(fetch).await;
            backoff.pace(shard, result.is_ok()).await;
            callback(result);
        }));
    }
}

/// Keeps one proposal in flight and merges those that arrive meanwhile into the next, so that
/// commands are committed in submission order.
async fn run_proposer(
    cluster: ClusterHandle,
    mut proposals: mpsc::Receiver<(Vec<Command>, ProposalCallback)>,
) {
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
