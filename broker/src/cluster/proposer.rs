//! Submits the reactors' queued commands to the cluster in batches, and routes the replies back.
//!
//! Some replies, such as the one that leads to a SUBACK, are held until the change is *visible*:
//! every node has applied its revision.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::ids::Revision;
use quorate_model::state::reply::Reply;

use super::Peers;
use crate::control_plane::{Committed, ControlPlane, Unavailable, VisibilityWait};
use crate::ids::ReactorNumber;
use crate::mailbox::{Mailbox, Mailboxes, ReactorEvent};
use crate::metrics::Metrics;
use crate::proposals::{ProposalResult, Proposals, Waiter};

pub(crate) struct Proposer {
    proposals: Arc<Proposals>,
    control: Arc<dyn ControlPlane>,
    mailboxes: Arc<Mailboxes>,
    peers: Peers,
    metrics: Arc<Metrics>,
}

/// Command outcomes, grouped by the reactor that proposed them.
struct ResultsByReactor(Vec<Vec<ProposalResult>>);

impl ResultsByReactor {
    fn new(reactors: usize) -> Self {
        Self((0..reactors).map(|_| Vec::new()).collect())
    }

    fn add(&mut self, reactor: ReactorNumber, result: ProposalResult) {
        self.0[reactor.index()].push(result);
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    /// Sends each reactor its results. Even results that need no handling are sent: they wake the
    /// reactor, which then proposes the commands queued in the meantime.
    fn send_to(self, mailboxes: &[Mailbox]) {
        for (mailbox, results) in mailboxes.iter().zip(self.0) {
            if !results.is_empty() {
                mailbox.push(ReactorEvent::ProposalResults(results));
            }
        }
    }
}

/// A cluster state revision that all nodes must have applied before a client gets its response.
#[derive(Clone, Copy, Debug)]
struct VisibilityBarrier {
    /// How long to wait for nodes that lag behind.
    wait: VisibilityWait,
    required_revision: Revision,
    /// `required_revision` is the one that this proposal has just committed, rather than an older
    /// one that most nodes will already have applied.
    is_new: bool,
}

impl VisibilityBarrier {
    /// `commit_revision` is the revision at which the proposal committed.
    fn new(wait: VisibilityWait, required_revision: Revision, commit_revision: Revision) -> Self {
        Self {
            wait,
            required_revision,
            is_new: required_revision >= commit_revision,
        }
    }

    /// Whether the two barriers can share one wait. Newly committed and older revisions are kept
    /// apart, so that a client that repeats an existing subscription does not wait for another
    /// client's new one.
    fn can_merge_with(self, other: Self) -> bool {
        (self.wait, self.is_new) == (other.wait, other.is_new)
    }
}

impl Proposer {
    pub(crate) fn new(
        proposals: &Arc<Proposals>,
        control: &Arc<dyn ControlPlane>,
        mailboxes: &Arc<Mailboxes>,
        peers: &Peers,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            proposals: Arc::clone(proposals),
            control: Arc::clone(control),
            mailboxes: Arc::clone(mailboxes),
            peers: peers.clone(),
            metrics: Arc::clone(metrics),
        }
    }

    /// Proposes the queued commands, as far as the limit on proposals in flight allows.
    pub(crate) fn submit(self: &Arc<Self>) {
        let is_unblocked = self.proposals.submit_ready(|commands, waiters| {
            let proposer = Arc::clone(self);
            let done = move |outcome| proposer.on_proposal_done(waiters, outcome);
            self.control.propose(commands, Box::new(done));
        });
        if is_unblocked {
            self.peers.notify_capacity_available(&self.mailboxes);
        }
    }

    /// Sends the results of a proposal to the reactors that wait for them. `waiters` has one entry
    /// per command. Results that must be visible first are held back until they are, or until the
    /// wait times out.
    fn on_proposal_done(
        self: &Arc<Self>,
        waiters: Vec<Waiter>,
        outcome: Result<Committed, Unavailable>,
    ) {
        self.proposals.complete(&waiters);
        let (revision, mut replies) = match outcome {
            Ok(committed) if committed.replies.len() != waiters.len() => {
                // This callback may run on any thread, so leave it to a reactor to panic on the
                // broken invariant, which stops the broker.
                return self.mailboxes[0].push(ReactorEvent::ReplyCountMismatch {
                    commands: waiters.len(),
                    replies: committed.replies.len(),
                });
            }
            Ok(committed) => (Some(committed.revision), committed.replies.into_iter()),
            Err(unavailable) => {
                tracing::warn!(%unavailable, commands = waiters.len(), "proposal failed; outcome unknown");
                (None, Vec::new().into_iter())
            }
        };
        let has_peers = self.peers.has_peers();
        let mut immediate = ResultsByReactor::new(self.mailboxes.len());
        let mut deferred: Vec<(VisibilityBarrier, ResultsByReactor)> = Vec::new();
        for waiter in waiters {
            let (reactor, continuation) = (waiter.reactor, waiter.continuation);
            let reply = replies.next();
            // Only a command that took effect has a change to wait for.
            let is_granted = !matches!(reply, None | Some(Reply::Rejected(_)));
            let needs_visibility = has_peers && is_granted;
            let visibility_wait = continuation.visibility_wait().filter(|_| needs_visibility);
            let barrier = visibility_wait
                .zip(revision)
                .map(|(wait, revision)| match reply {
                    // A repeated subscription has been in effect since an earlier revision, and
                    // only that one needs to be visible.
                    Some(Reply::Subscribed { since }) => {
                        VisibilityBarrier::new(wait, since, revision)
                    }
                    _ => VisibilityBarrier::new(wait, revision, revision),
                });
            let result = ProposalResult {
                continuation,
                reply,
                revision: revision.unwrap_or_default(),
            };
            // A result without a barrier is sent at once. The others are grouped so that each group
            // shares one wait, for the highest revision that any of its results requires.
            let Some(barrier) = barrier else {
                immediate.add(reactor, result);
                continue;
            };
            let is_mergeable =
                |(other, _): &(VisibilityBarrier, ResultsByReactor)| other.can_merge_with(barrier);
            let index = deferred.iter().position(is_mergeable).unwrap_or_else(|| {
                deferred.push((barrier, ResultsByReactor::new(self.mailboxes.len())));
                deferred.len() - 1
            });
            let (merged, results) = &mut deferred[index];
            merged.required_revision = merged.required_revision.max(barrier.required_revision);
            results.add(reactor, result);
        }
        if immediate.is_empty() && !deferred.is_empty() {
            // No result will wake a reactor now, so send an empty list: a reactor has to propose
            // the commands queued in the meantime.
            self.mailboxes[0].push(ReactorEvent::ProposalResults(Vec::new()));
        }
        for (barrier, results) in deferred {
            let proposer = Arc::clone(self);
            let on_visible = move |is_visible: bool| {
                if !is_visible {
                    // The wait timed out. Count that, and respond to the clients anyway.
                    let timeouts = &proposer.metrics.visibility_timeouts;
                    timeouts.fetch_add(1, Ordering::Relaxed);
                }
                results.send_to(&proposer.mailboxes);
            };
            let (revision, wait) = (barrier.required_revision, barrier.wait);
            self.control
                .when_visible(revision, wait, Box::new(on_visible));
        }
        immediate.send_to(&self.mailboxes);
    }
}
