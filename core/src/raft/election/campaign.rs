//! Starts an election as soon as this node rejects a candidate whose log is behind its own.
//!
//! openraft 0.9 rejects such a candidate without adopting its term. When this node's own timeout
//! fires, it campaigns in the term in which the candidate has already voted for itself, and loses.
//! The group then stays leaderless for two or three more timeouts. This happens whenever the first
//! node to notice a leader's failure lacks the latest entries. To avoid the delay, a node that has
//! those entries campaigns promptly, in the term after the candidate's.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::ServerState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::election::higher_vote;
use crate::raft::group::Group;
use crate::raft::types::{RaftState, Vote};

/// Campaigns in response to candidates that were rejected for their stale log.
#[derive(Debug)]
pub(crate) struct CampaignTrigger {
    /// The vote of the latest candidate whose log was behind this node's.
    rejected_vote: watch::Sender<Option<Vote>>,
    /// When a leader last contacted this node; initially the start time.
    last_leader_contact: Mutex<Instant>,
    /// Set while this node transfers its leadership, so that its longer log does not make it
    /// campaign against its own successor.
    is_yielding: AtomicBool,
}

/// Suppresses the trigger's campaigns until dropped.
#[derive(Debug)]
pub(crate) struct YieldGuard(Arc<CampaignTrigger>);

impl CampaignTrigger {
    pub(crate) fn new() -> Self {
        Self {
            rejected_vote: watch::Sender::new(None),
            last_leader_contact: Mutex::new(Instant::now()),
            is_yielding: AtomicBool::new(false),
        }
    }

    /// Suppresses campaigns while this node hands its leadership to another.
    pub(crate) fn yield_leadership(self: &Arc<Self>) -> YieldGuard {
        self.is_yielding.store(true, Ordering::SeqCst);
        YieldGuard(Arc::clone(self))
    }

    pub(crate) fn record_leader_contact(&self) {
        *self.lock_leader_contact() = Instant::now();
    }

    /// Records that a candidate was rejected because its log is behind this node's.
    pub(crate) fn record_rejected_candidate(&self, vote: Vote) {
        self.rejected_vote.send_if_modified(|latest| {
            let term = |vote: &Vote| vote.leader_id.term;
            let is_newer = latest
                .as_ref()
                .is_none_or(|previous| term(previous) <= term(&vote));
            if is_newer {
                *latest = Some(vote);
            }
            is_newer
        });
    }

    /// Campaigns against the latest rejected candidate whenever there is a new one, until `group`
    /// stops.
    pub(crate) async fn run(self: Arc<Self>, group: Arc<Group>) {
        let mut rejected_vote = self.rejected_vote.subscribe();
        let mut stop = group.watch_stop();
        loop {
            let candidate = *rejected_vote.borrow_and_update();
            let handle_candidate = async {
                if let Some(candidate) = candidate {
                    self.campaign_against(&group, candidate).await;
                }
                rejected_vote.changed().await
            };
            tokio::select! {
                biased;
                () = stop.stopped() => return,
                // Cannot fail: `self` owns the sender.
                _ = handle_candidate => {}
            }
        }
    }

    async fn campaign_against(&self, group: &Group, candidate: Vote) {
        // Other nodes may be equally up to date, so stagger the campaigns by `election_slot`, a
        // small number that is unique to each voter.
        tokio::time::sleep(group.config.heartbeat_interval * group.config.election_slot).await;
        if self.should_skip_campaign(group, candidate).await {
            return;
        }
        // Adopt the candidate's vote, and with it its term, so that the election uses the next
        // term.
        higher_vote::inject_vote(group, candidate).await;
        // Adopting the vote waited for a disk sync, during which another node may have won, so
        // check again whether the campaign is still needed.
        if !self.should_skip_campaign(group, candidate).await {
            // Fails only if openraft has stopped, which the supervisor reports.
            let _ = group.raft.trigger().elect().await;
        }
    }

    /// Whether there is a leader, the candidate's election is over, or this node is yielding.
    /// Queries openraft's task directly, because its metrics lag behind its responses.
    async fn should_skip_campaign(&self, group: &Group, candidate: Vote) -> bool {
        let vote_and_state = |state: &RaftState| (*state.vote_ref(), state.server_state);
        let Ok((vote, state)) = group.raft.with_raft_state(vote_and_state).await else {
            return true;
        };
        state == ServerState::Leader
            || is_election_over(candidate, vote)
            || self.has_live_leader(group.config.election_timing().max)
            || self.is_yielding.load(Ordering::SeqCst)
    }

    /// Whether a leader has contacted this node within `lease`, the time for which a leader is
    /// presumed alive.
    fn has_live_leader(&self, lease: Duration) -> bool {
        self.lock_leader_contact().elapsed() <= lease
    }

    fn lock_leader_contact(&self) -> MutexGuard<'_, Instant> {
        self.last_leader_contact
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this node's own `vote` shows that the candidate's term already has a leader or has been
/// superseded. A vote request can arrive long after its election, for example after a pause.
fn is_election_over(candidate: Vote, vote: Vote) -> bool {
    let (term, candidate_term) = (vote.leader_id.term, candidate.leader_id.term);
    term > candidate_term || (term == candidate_term && vote.is_committed())
}

impl Drop for YieldGuard {
    fn drop(&mut self) {
        self.0.is_yielding.store(false, Ordering::SeqCst);
    }
}
