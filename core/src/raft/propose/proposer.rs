//! Commits the commands of this node's callers to the metadata group, exactly once.
//!
//! ```text
//! propose -> ProposalQueue -> one Request in flight -> LeaderQueue on the leader
//!    ^                                                      |
//!    +----------------------- outcome ----------------------+
//! ```
//!
//! There is no batching timer: an idle node sends a single command at once, and a busy one sends
//! whatever was queued while the previous request was in flight. A request keeps its sequence
//! number across retries, so the cluster applies it once however often it arrives.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_model::ids::{Revision, Sequence};
use quorate_model::message_log::Urgency;
use quorate_model::protocol::wire;
use quorate_model::state::command::{Command, Request};
use quorate_model::state::command_size::command_bytes;
use quorate_model::state::reply::{Replies, Reply, RequestOutcome, RequestRejection};

use crate::metrics::ProposalCounters;
use crate::raft::group::{Group, LeaderCallError};
use crate::raft::propose::leader_queue::LeaderQueue;
use crate::raft::propose::queue::{Proposal, ProposalQueue};
use crate::raft::wire::message::{PeerRequest, PeerResponse, Refusal};

/// Allowance for a request's framing around its commands.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// The result of a committed and applied command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub revision: Revision,
    pub reply: Reply,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The request was sent but timed out. It may have been applied, or may be applied later.
    #[error("proposal timed out and its outcome is unknown; the cluster may have no quorum")]
    Timeout,
    /// The proposal timed out, or the node stopped, before it was sent. It will not be applied.
    #[error("proposal was not sent in time; nothing was changed, try again")]
    NotSent,
    #[error("the proposal queue is full; nothing was changed, try again later")]
    Overloaded,
    #[error("{bytes} bytes exceed the request limit of {limit}; nothing was changed")]
    TooLarge { bytes: usize, limit: usize },
    #[error("{commands} commands exceed the request limit of {limit}; nothing was changed")]
    TooMany { commands: usize, limit: usize },
    #[error("a request needs at least one command; nothing was changed")]
    NoCommands,
    #[error(
        "this needs cluster version {required}; upgrade all nodes, then run \
         `quorate cluster upgrade finalize`"
    )]
    NotFinalized { required: u16 },
    /// The cluster rejected the whole request, so this attempt executed none of its commands. An
    /// earlier attempt may still have been applied if the cluster marked this node down between
    /// retries. In that case the node has lost its clients and routes in the cluster state, and
    /// must rejoin and register them again.
    #[error("the cluster rejected this node's request: {0}")]
    Rejected(RequestRejection),
    #[error("this node is stopping; the outcome is unknown")]
    Stopped,
}

/// The task that sends this node's queued commands to the leader, one request at a time.
pub(crate) struct Proposer {
    group: Arc<Group>,
    queue: Arc<ProposalQueue>,
    /// Where requests wait to be written to the Raft log. Used directly when this node is the
    /// leader.
    leader_queue: Arc<LeaderQueue<Command>>,
    counters: Arc<ProposalCounters>,
    next_sequence: Sequence,
}

impl Proposer {
    pub(crate) fn new(
        group: Arc<Group>,
        queue: Arc<ProposalQueue>,
        leader_queue: Arc<LeaderQueue<Command>>,
        counters: Arc<ProposalCounters>,
    ) -> Self {
        Self {
            group,
            queue,
            leader_queue,
            counters,
            next_sequence: Sequence::new(1),
        }
    }

    pub(crate) async fn run(mut self) {
        let stop = self.group.stop.clone();
        loop {
            let proposals = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                proposals = self.queue.next_batch() => proposals,
            };
            let (request, callers) = self.build_request(proposals);
            let outcome = tokio::select! {
                biased;
                () = stop.cancelled() => {
                    distribute_replies(callers, Err(ProposeError::Stopped));
                    break;
                }
                outcome = self.submit(&request) => outcome,
            };
            // These callers are likely to propose again at once, so the next request briefly waits
            // for them.
            self.queue.expect_more(callers.len());
            distribute_replies(callers, outcome);
        }
        for proposal in self.queue.close() {
            // The caller may have stopped waiting.
            let _ = proposal.reply.send(Err(ProposeError::NotSent));
        }
    }

    fn build_request(&mut self, proposals: Vec<Proposal>) -> (Request, Vec<Caller>) {
        let mut commands = Vec::with_capacity(proposals.len());
        let mut callers = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            callers.push(Caller {
                command_count: proposal.commands.len(),
                reply: proposal.reply,
            });
            commands.extend(proposal.commands);
        }
        let sequence = self.next_sequence;
        self.next_sequence = sequence.next();
        self.counters
            .commands
            .fetch_add(commands.len() as u64, Relaxed);
        let request = Request {
            origin: self.group.origin(),
            sequence,
            commands,
        };
        (request, callers)
    }

    /// Sends the request to the current leader, retrying until a leader returns an outcome.
    async fn submit(&self, request: &Request) -> Result<RequestOutcome, ProposeError> {
        let mut encoded = None;
        let mut search = self.group.search_leader();
        loop {
            let leader = search.next().await;
            let attempt = if leader == self.group.node() {
                let outcome = self
                    .leader_queue
                    .submit(request.clone(), request_bytes(request), Urgency::Immediate)
                    .await;
                outcome.map_err(LeaderCallError::Refused)
            } else {
                let message = encoded.get_or_insert_with(|| {
                    let request = wire::encode_request(request);
                    let urgency = Urgency::Immediate;
                    PeerRequest::Propose { request, urgency }.encode()
                });
                let response = self.group.call_leader(leader, message.clone()).await;
                response.and_then(|response| decode_response(response, request))
            };
            match attempt {
                Ok(outcome) => return Ok(outcome),
                Err(LeaderCallError::Refused(Refusal::TooLarge { bytes, limit })) => {
                    let [bytes, limit] =
                        [bytes, limit].map(|n| usize::try_from(n).unwrap_or(usize::MAX));
                    return Err(ProposeError::TooLarge { bytes, limit });
                }
                Err(error) => {
                    self.counters.retries.fetch_add(1, Relaxed);
                    search.record_failure(&error);
                }
            }
        }
    }
}

/// A caller waiting for its share of a request's replies.
struct Caller {
    command_count: usize,
    reply: tokio::sync::oneshot::Sender<Result<Replies, ProposeError>>,
}

fn request_bytes(request: &Request) -> usize {
    let total_command_bytes: usize = request.commands.iter().map(command_bytes).sum();
    REQUEST_OVERHEAD_BYTES + total_command_bytes
}

fn decode_response(
    response: PeerResponse,
    request: &Request,
) -> Result<RequestOutcome, LeaderCallError> {
    let PeerResponse::Proposed { outcome } = response else {
        return Err(LeaderCallError::UnexpectedResponse);
    };
    let outcome = wire::decode_outcome::<Command>(&outcome)
        .map_err(|error| LeaderCallError::Refused(Refusal::from(error)))?;
    match &outcome {
        Ok(replies) if replies.replies.len() != request.commands.len() => {
            Err(LeaderCallError::UnexpectedResponse)
        }
        _ => Ok(outcome),
    }
}

/// Splits a request's replies among its callers in order, or sends them all the error. Callers
/// that have stopped waiting are ignored.
fn distribute_replies(callers: Vec<Caller>, outcome: Result<RequestOutcome, ProposeError>) {
    let replies = match outcome.and_then(|outcome| outcome.map_err(ProposeError::Rejected)) {
        Ok(replies) => replies,
        Err(error) => {
            for caller in callers {
                let _ = caller.reply.send(Err(error.clone()));
            }
            return;
        }
    };
    let expected: usize = callers.iter().map(|caller| caller.command_count).sum();
    assert_eq!(
        replies.replies.len(),
        expected,
        "expected one reply per command"
    );
    let revision = replies.revision;
    let mut remaining = replies.replies.into_iter();
    for caller in callers {
        let replies = remaining.by_ref().take(caller.command_count).collect();
        let _ = caller.reply.send(Ok(Replies { revision, replies }));
    }
}
