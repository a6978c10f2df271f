//! Implements the broker's callback-based `ControlPlane` trait on top of the async cluster API.
//!
//! Proposals are batched and committed in the order they were submitted.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_broker::{
    Committed, ControlPlane, LogDriver, MAX_VISIBILITY_WAIT, ProposalCallback, Unavailable,
};
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::view::ClusterView;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::handle::ClusterHandle;
use crate::log_driver::ClusterLogDriver;

/// Proposals that may queue behind the one in flight. Each broker thread submits only a few at a
/// time and batches the rest itself.
const PROPOSAL_QUEUE_CAPACITY: usize = 256;
/// The most commands and bytes that are merged into one batch. Neither limit exceeds what the
/// cores accept in one request. A single proposal that is larger is sent on its own.
const MAX_BATCH_COMMANDS: usize = 16_384;
const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;

pub struct ClusterControlPlane {
    cluster: ClusterHandle,
    proposals: mpsc::Sender<(Vec<Command>, ProposalCallback)>,
    runtime: Handle,
    /// Closed when the proposer task ends.
    running: watch::Receiver<()>,
}

impl ClusterControlPlane {
    /// Returns the control plane and its proposer task, which the caller must spawn. The task ends
    /// when the control plane is dropped. Aborting it also ends all requests to the message log.
    pub fn new(cluster: ClusterHandle) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (proposals, receiver) = mpsc::channel(PROPOSAL_QUEUE_CAPACITY);
        let (running_guard, running) = watch::channel(());
        // An unboxed future would be compiled as part of the crate that spawns it. Release builds
        // do not optimise the server binary's crate, so box the future to have it compiled here.
        let task = Box::pin(run_proposer(cluster.clone(), receiver, running_guard));
        let plane = Self {
            cluster,
            proposals,
            runtime: Handle::current(),
            running,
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
        callback(Err(Unavailable::other(reason)));
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        self.cluster.view(read);
    }

    fn cluster_time(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    fn time_of_day(&self) -> Timestamp {
        let clock = self.cluster.clock();
        if clock.is_synchronized() {
            self.cluster.clock_offset().to_wall(clock.now())
        } else {
            // The guess is this machine's time of day.
            clock.now()
        }
    }

    fn watermark(&self) -> Revision {
        self.cluster.watermark()
    }

    fn when_visible(&self, revision: Revision, callback: Box<dyn FnOnce() + Send>) {
        let cluster = self.cluster.clone();
        // The broker calls from its own threads, outside the runtime.
        let _entered = self.runtime.enter();
        // Detached: the timeout bounds the task.
        drop(quorate_core::spawn(async move {
            let visible = async {
                if !cluster.wait_until_visible(revision).await {
                    // The caller asks again at once, so a core that is restarting must not return
                    // early.
                    std::future::pending::<()>().await;
                }
            };
            let _ = tokio::time::timeout(MAX_VISIBILITY_WAIT, visible).await;
            callback();
        }));
    }

    fn log_driver(self: Arc<Self>) -> Arc<dyn LogDriver> {
        let log = self.cluster.message_log();
        let running = self.running.clone();
        Arc::new(ClusterLogDriver::new(log, self.runtime.clone(), running))
    }
}

/// Keeps one proposal in flight and merges those that arrive meanwhile into the next, so that
/// commands are committed in submission order.
async fn run_proposer(
    cluster: ClusterHandle,
    mut proposals: mpsc::Receiver<(Vec<Command>, ProposalCallback)>,
    _running_guard: watch::Sender<()>,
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
