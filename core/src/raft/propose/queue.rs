//! The commands that this node's callers have proposed but that have not been sent to the leader
//! yet.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::state::command::Command;
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::reply::Replies;
use tokio::sync::{Notify, oneshot};

use crate::config::CoreLimits;
use crate::raft::batching::wait_for_batch;
use crate::raft::propose::proposer::ProposeError;

/// A request is sent at the latest when the sending task has yielded this many times in a row
/// without a new proposal arriving.
const MAX_IDLE_YIELDS: u32 = 6;

/// The queue is bounded by command count and bytes; when it is full, callers get `Overloaded`.
/// Proposals that arrive while a request is in flight form the next request.
#[derive(Debug)]
pub(crate) struct ProposalQueue {
    /// The `proposal_*` limits bound the whole queue, and the `request_*` limits one request.
    limits: CoreLimits,
    state: Mutex<State>,
    arrived: Notify,
}

/// One caller's commands, which stay together and in order.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Command>,
    pub(crate) reply: oneshot::Sender<Result<Replies, ProposeError>>,
    bytes: usize,
}

/// Lets a caller await or cancel its proposal.
#[derive(Debug)]
struct ProposalHandle {
    /// The number of proposals that were pushed before this one.
    position: u64,
    reply: oneshot::Receiver<Result<Replies, ProposeError>>,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Proposal>,
    commands: usize,
    bytes: usize,
    /// Running totals, which tell whether a given proposal has left the queue.
    total_pushed: u64,
    total_popped: u64,
    /// The length that the queue is expected to reach soon. `next_batch` briefly waits for it, so
    /// that requests carry larger batches.
    expected_len: usize,
    is_closed: bool,
}

impl ProposalQueue {
    pub(crate) fn new(limits: CoreLimits) -> Self {
        Self {
            limits,
            state: Mutex::default(),
            arrived: Notify::new(),
        }
    }

    pub(crate) async fn propose_with_timeout(
        &self,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> Result<Replies, ProposeError> {
        let mut handle = self.push(commands)?;
        match tokio::time::timeout(timeout, &mut handle.reply).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(ProposeError::Stopped),
            // Cancelling succeeds only while the commands are still queued.
            Err(_) if self.cancel(handle) => Err(ProposeError::NotSent),
            Err(_) => Err(ProposeError::Timeout),
        }
    }

    /// Waits, without a timeout, until the leader has applied the commands.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<Replies, ProposeError> {
        let handle = self.push(commands)?;
        handle.reply.await.map_err(|_| ProposeError::Stopped)?
    }

    fn push(&self, commands: Vec<Command>) -> Result<ProposalHandle, ProposeError> {
        // Empty proposals would not count towards the limits, so the queue could grow without
        // bound.
        if commands.is_empty() {
            return Err(ProposeError::NoCommands);
        }
        let bytes: usize = commands.iter().map(command_bytes).sum();
        let limits = &self.limits;
        if bytes > limits.request_bytes {
            let limit = limits.request_bytes;
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        if commands.len() > limits.request_commands {
            let limit = limits.request_commands;
            let commands = commands.len();
            return Err(ProposeError::TooMany { commands, limit });
        }
        let (reply, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(ProposeError::Stopped);
        }
        if state.commands + commands.len() > limits.proposal_commands
            || state.bytes + bytes > limits.proposal_bytes
        {
            return Err(ProposeError::Overloaded);
        }
        state.commands += commands.len();
        state.bytes += bytes;
        state.waiting.push_back(Proposal {
            commands,
            reply,
            bytes,
        });
        let position = state.total_pushed;
        state.total_pushed += 1;
        drop(state);
        self.arrived.notify_one();
        Ok(ProposalHandle {
            position,
            reply: receiver,
        })
    }

    /// Cancels a proposal. Returns `true` if it was still queued and so will never be applied.
    fn cancel(&self, mut handle: ProposalHandle) -> bool {
        // Close the channel under the lock, so that `try_next_batch` is sure to skip the proposal.
        let state = self.state.lock();
        handle.reply.close();
        handle.position >= state.total_popped
    }

    /// Records that `callers` callers are about to get replies, so that the next request briefly
    /// waits for their next proposals.
    pub(crate) fn expect_more(&self, callers: usize) {
        let mut state = self.state.lock();
        state.expected_len = state.waiting.len() + callers;
    }

    /// Waits for proposals and returns, in order, as many as fit into one request.
    pub(crate) async fn next_batch(&self) -> Vec<Proposal> {
        loop {
            let expected_len = self.state.lock().expected_len;
            if self.proposal_count() > 0 {
                wait_for_batch(expected_len, MAX_IDLE_YIELDS, || self.proposal_count()).await;
            }
            let batch = self.try_next_batch();
            if !batch.is_empty() {
                return batch;
            }
            self.arrived.notified().await;
        }
    }

    /// Rejects all future proposals and returns the queued ones.
    pub(crate) fn close(&self) -> Vec<Proposal> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.commands = 0;
        state.bytes = 0;
        state.waiting.drain(..).collect()
    }

    fn proposal_count(&self) -> usize {
        self.state.lock().waiting.len()
    }

    pub(crate) fn command_count(&self) -> usize {
        self.state.lock().commands
    }

    fn try_next_batch(&self) -> Vec<Proposal> {
        let mut state = self.state.lock();
        let mut commands = 0;
        let mut bytes = 0;
        let mut batch = Vec::new();
        while let Some(next) = state.waiting.front() {
            let fits = commands + next.commands.len() <= self.limits.request_commands
                && bytes + next.bytes <= self.limits.request_bytes;
            if !fits {
                break;
            }
            let Some(proposal) = state.waiting.pop_front() else {
                break;
            };
            state.total_popped += 1;
            state.commands -= proposal.commands.len();
            state.bytes -= proposal.bytes;
            // The caller has cancelled the proposal or stopped waiting.
            if proposal.reply.is_closed() {
                continue;
            }
            commands += proposal.commands.len();
            bytes += proposal.bytes;
            batch.push(proposal);
        }
        batch
    }
}
