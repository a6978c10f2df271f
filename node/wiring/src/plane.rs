//! The cluster, as this node's broker sees it.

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

use crate::member::{ClusterHandle, unavailable};

/// Proposals of reactors that wait while one is on its way. A reactor has a few at a
/// time, and gathers the rest itself.
const WAITING_PROPOSALS: usize = 256;
/// What is proposed at once, if no single proposal is larger: less than a request of the
/// core tier takes.
const COMMANDS_AT_ONCE: usize = 16_384;
const BYTES_AT_ONCE: usize = 4 * 1024 * 1024;
/// Long polls for shared subscriptions that may be in flight; further ones queue in order. They
/// share an RPC channel of 1,024 calls with the appends and reads of the message log. Without this
/// limit they would starve those, time out while they wait for the channel, and retry.
const MAX_GROUP_POLLS: usize = 768;

pub struct ClusterControlPlane {
    member: ClusterHandle,
    proposals: mpsc::Sender<(Vec<Command>, ProposalCallback)>,
    runtime: Handle,
    read_backoff: ShardBackoff,
    group_backoff: ShardBackoff,
    group_polls: Arc<Semaphore>,
    /// How long all others are waited for.
    visibility_wait: Duration,
}

/// Retry backoff per shard. The broker repeats a request as soon as it learns of the failure, so
/// the delay is applied before the failure is reported.
#[derive(Clone, Default)]
struct ShardBackoff(Arc<Mutex<BTreeMap<u8, Backoff>>>);

impl ShardBackoff {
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
    /// The plane, and the task that serves it until the plane is gone.
    pub fn new(
        member: ClusterHandle,
        visibility_wait: Duration,
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (proposals, receiver) = mpsc::channel(WAITING_PROPOSALS);
        // Boxed, so that the task is compiled with this crate's optimization level.
        let serving = Box::pin(serve(member.clone(), receiver));
        let plane = Self {
            member,
            proposals,
            runtime: Handle::current(),
            read_backoff: ShardBackoff::default(),
            group_backoff: ShardBackoff::default(),
            group_polls: Arc::new(Semaphore::new(MAX_GROUP_POLLS)),
            visibility_wait,
        };
        (Arc::new(plane), serving)
    }
}

impl ControlPlane for ClusterControlPlane {
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback) {
        let Err(refused) = self.proposals.try_send((commands, done)) else {
            return;
        };
        let why = match refused {
            mpsc::error::TrySendError::Full(_) => "too many proposals wait already",
            mpsc::error::TrySendError::Closed(_) => "the node stops",
        };
        let (_, done) = refused.into_inner();
        done(Err(unavailable(why)));
    }

    fn view(&self, look: &mut dyn FnMut(&ClusterView)) {
        self.member.view(look);
    }

    fn when_heeded(
        &self,
        revision: Revision,
        patience: VisibilityWait,
        then: Box<dyn FnOnce(bool) + Send>,
    ) {
        let member = self.member.clone();
        let wait = match patience {
            VisibilityWait::Brief => self.visibility_wait,
            VisibilityWait::Lasting => self
                .visibility_wait
                .max(self.member.timing().failover_timeout),
        };
        // Whoever calls may be outside of the runtime.
        let _entered = self.runtime.enter();
        // It ends by itself, after the wait at the latest.
        drop(quorate_core::spawn(async move {
            let heeded = member.heeded_by_all(revision);
            then(tokio::time::timeout(wait, heeded).await.is_ok());
        }));
    }

    fn write_log(&self, shard: u8, commands: Vec<Command>, done: ProposalCallback) {
        let member = self.member.clone();
        let _entered = self.runtime.enter();
        // It ends with the node.
        drop(quorate_core::spawn(async move {
            let written = member.write_log(shard, commands).await;
            done(written.map(|written| Committed {
                revision: written.revision,
                replies: written.replies,
            }));
        }));
    }

    fn read_log(&self, read: LogRead, done: ReadCallback) {
        let (backoff, shard) = (self.read_backoff.clone(), read.shard);
        let member = self.member.clone();
        let _entered = self.runtime.enter();
        // It ends by itself: a core holds a question back for a while at most.
        drop(quorate_core::spawn(async move {
            let portion = member.read_log(read).await;
            backoff.pace(shard, portion.is_ok()).await;
            done(portion);
        }));
    }

    fn take_for_group(&self, wish: GroupFetch, done: AssignmentCallback) {
        let (backoff, shard) = (self.group_backoff.clone(), wish.shard);
        let (member, polls) = (self.member.clone(), Arc::clone(&self.group_polls));
        let _entered = self.runtime.enter();
        // The broker has at most one poll per group and shard, which bounds these tasks.
        drop(quorate_core::spawn(async move {
            // Held during the backoff too, which bounds the retry rate. Never closed.
            let _permit = polls.acquire().await;
            let dealt = member.take_for_group(wish).await;
            backoff.pace(shard, dealt.is_ok()).await;
            done(dealt);
        }));
    }
}

/// One proposal is on its way; what comes meanwhile becomes the next. So the order of
/// the callers is the order of the log.
async fn serve(
    member: ClusterHandle,
    mut proposals: mpsc::Receiver<(Vec<Command>, ProposalCallback)>,
) {
    let mut next = proposals.recv().await;
    while let Some((mut commands, done)) = next.take() {
        let mut callers = vec![(commands.len(), done)];
        let mut bytes = bytes_of(&commands);
        while let Ok((more, done)) = proposals.try_recv() {
            bytes += bytes_of(&more);
            if commands.len() + more.len() > COMMANDS_AT_ONCE || bytes > BYTES_AT_ONCE {
                next = Some((more, done));
                break;
            }
            callers.push((more.len(), done));
            commands.extend(more);
        }
        match member.propose(commands).await {
            Ok(decided) => answer(callers, decided),
            Err(error) => {
                for (_, done) in callers {
                    done(Err(error.clone()));
                }
            }
        }
        if next.is_none() {
            next = proposals.recv().await;
        }
    }
}

fn bytes_of(commands: &[Command]) -> usize {
    commands.iter().map(command_bytes).sum()
}

fn answer(callers: Vec<(usize, ProposalCallback)>, decided: Committed) {
    let revision = decided.revision;
    let mut rest = decided.replies.into_iter();
    for (count, done) in callers {
        let replies = rest.by_ref().take(count).collect();
        done(Ok(Committed { revision, replies }));
    }
}
