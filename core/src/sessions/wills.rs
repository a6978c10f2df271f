//! The leader's task that expires persistent sessions and arranges the publication of due will
//! messages, such as those of a failed node's clients. For the wills it commits *offers*, each of
//! which assigns some of them to one live node for publishing. A failed node's clients are
//! released a bounded number per entry, and dropped sessions are deleted likewise, so the task also
//! keeps entries coming until none is left.
//!
//! Stale reads are safe here, because each command works out what is due when it is applied.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_model::cluster::member::Member;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::session::will::WillId;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use tokio::time::Instant;

use crate::leader_task::leader_task;
use crate::metrics::Role;
use crate::state::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A node gets its next offer when it has begun to remove the wills of the last, or after this time.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to look for the next step while the others wait.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Paces the entries that delete sessions, each of which can disconnect thousands of clients.
const DELETE_INTERVAL: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Offers due wills to the serving nodes in round-robin order, to spread the work. A will is
/// offered again until a node has published and removed it.
pub(crate) async fn run(core: Core) {
    leader_task(core.replica(), CHECK_INTERVAL, |pacer| check(&core, pacer)).await;
}

async fn check(core: &Core, mut pacer: Pacer) -> Pacer {
    while core.metrics().role == Role::Leader {
        let time = core.entry_time();
        match core.read_local(|state| pacer.next_step(state, time, Instant::now())) {
            Step::Commit(command) => {
                if !commit(core, *command).await {
                    break;
                }
            }
            Step::Wait => tokio::time::sleep(POLL_INTERVAL).await,
            Step::Done => break,
        }
    }
    pacer
}

/// Returns whether the command was accepted. If not, the next check tries again.
async fn commit(core: &Core, command: Command) -> bool {
    let result = core.propose_with_timeout(command, COMMIT_TIMEOUT).await;
    match result.map(|committed| committed.reply) {
        // The node has gone down or left since it was chosen.
        Ok(Reply::Rejected(rejection)) => tracing::debug!(%rejection, "will offer rejected"),
        Ok(_) => return true,
        Err(error) => tracing::warn!(%error, "failed to offer wills or end sessions; will retry"),
    }
    false
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Commit(Box<Command>),
    Wait,
    Done,
}

/// Decides what to commit next. Each node has about one offer at a time, so the wills go out as fast
/// as the nodes publish them, and never queue ahead of a node's own clients.
#[derive(Default)]
struct Pacer {
    /// The first will of each node's unfinished offer, and when the offer times out.
    offers: BTreeMap<NodeId, (WillId, Instant)>,
    last_recipient: Option<NodeId>,
    next_deletion: Option<Instant>,
}

impl Pacer {
    fn next_step(&mut self, state: &ClusterState, time: Timestamp, now: Instant) -> Step {
        let has_expired = state.has_expired_sessions(time);
        let must_delete = has_expired || state.has_dropped_sessions();
        if must_delete && self.next_deletion <= Some(now) {
            self.next_deletion = Some(now + DELETE_INTERVAL);
            // Any entry deletes dropped sessions.
            let command = if has_expired {
                Command::ExpireSessions
            } else {
                Command::Barrier
            };
            return Step::Commit(Box::new(command));
        }
        if let Some(will) = state.next_due_will(time)
            && state.view().members().any(Member::is_serving)
        {
            return self.offer(state, will, now);
        }
        if state.has_orphans() {
            return Step::Commit(Box::new(Command::Barrier));
        }
        if must_delete { Step::Wait } else { Step::Done }
    }

    fn offer(&mut self, state: &ClusterState, first: WillId, now: Instant) -> Step {
        self.offers
            .retain(|_, (will, deadline)| now < *deadline && state.has_will(will));
        let serving = state.view().members().filter(|member| member.is_serving());
        let idle = serving
            .map(|member| member.id)
            .filter(|node| !self.offers.contains_key(node));
        // The members are in the order of their IDs, so this finds the next after the last recipient.
        let Some(to) = idle.min_by_key(|node| Some(*node) <= self.last_recipient) else {
            return Step::Wait;
        };
        self.last_recipient = Some(to);
        self.offers.insert(to, (first, now + OFFER_TIMEOUT));
        Step::Commit(Box::new(Command::OfferWills { to }))
    }
}
