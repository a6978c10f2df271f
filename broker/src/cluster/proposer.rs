//! Submits the reactors' queued commands to the cluster in batches, and routes the replies back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_model::ids::Revision;
use quorate_mqtt::time::MonotonicTime;

use super::Peers;
use crate::internode::control_plane::{Committed, ControlPlane, Unavailable};
use crate::internode::proposals::{ProposalResult, Proposals, Waiter};
use crate::state::mailbox::{Mailbox, Mailboxes, ReactorEvent};
use crate::util::ids::ReactorNumber;

pub(crate) struct Proposer {
    proposals: Arc<Proposals>,
    control: Arc<dyn ControlPlane>,
    mailboxes: Arc<Mailboxes>,
    peers: Peers,
    commit_count: AtomicU64,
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

impl Proposer {
    pub(crate) fn new(
        proposals: &Arc<Proposals>,
        control: &Arc<dyn ControlPlane>,
        mailboxes: &Arc<Mailboxes>,
        peers: &Peers,
    ) -> Self {
        Self {
            proposals: Arc::clone(proposals),
            control: Arc::clone(control),
            mailboxes: Arc::clone(mailboxes),
            peers: peers.clone(),
            commit_count: AtomicU64::new(0),
        }
    }

    /// The number of proposals that the cluster has committed.
    pub(crate) fn commit_count(&self) -> u64 {
        self.commit_count.load(Ordering::Relaxed)
    }

    /// Like [`Self::submit`], but first decides whether the commands linger. If so, returns when to
    /// call this again.
    pub(crate) fn submit_if_due(
        self: &Arc<Self>,
        now: MonotonicTime,
        interval_ms: u64,
    ) -> MonotonicTime {
        let cluster_time = || self.control.cluster_time();
        let lingers_until = self.proposals.poll(now, interval_ms, cluster_time);
        self.submit();
        lingers_until
    }

    /// Proposes the commands that are due, as far as the limit on proposals in flight allows.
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
    /// per command.
    fn on_proposal_done(&self, waiters: Vec<Waiter>, outcome: Result<Committed, Unavailable>) {
        self.proposals.complete(&waiters, outcome.is_ok());
        if let Ok(committed) = &outcome {
            self.proposals
                .record_commit(committed.revision, waiters.len());
            self.commit_count.fetch_add(1, Ordering::Relaxed);
        }
        let (revision, mut replies) = match outcome {
            Ok(committed) if committed.replies.len() != waiters.len() => {
                // This callback may run on any thread, so leave it to a reactor to panic on the
                // broken invariant, which stops the broker.
                return self.mailboxes[0].push(ReactorEvent::ReplyCountMismatch {
                    commands: waiters.len(),
                    replies: committed.replies.len(),
                });
            }
            Ok(committed) => (committed.revision, committed.replies.into_iter()),
            Err(unavailable) => {
                tracing::warn!(%unavailable, commands = waiters.len(), "proposal failed; outcome unknown");
                (Revision::default(), Vec::new().into_iter())
            }
        };
        let mut results = ResultsByReactor::new(self.mailboxes.len());
        for waiter in waiters {
            let result = ProposalResult {
                continuation: waiter.continuation,
                reply: replies.next(),
                revision,
            };
            results.add(waiter.reactor, result);
        }
        results.send_to(&self.mailboxes);
    }
}
