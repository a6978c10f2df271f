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
/// Paces the offers that remind nodes of the wills that they have taken.
const REMINDER_INTERVAL: Duration = Duration::from_millis(50);
/// How often to look for the next step while the others wait.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Paces the entries that delete sessions, each of which can disconnect thousands of clients.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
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
    last_recipient: NodeId,
    next_reminder: Option<Instant>,
    /// The previous step was a deletion. The pause starts once that has committed, however long it
    /// takes, so that the wills get their turn.
    has_just_deleted: bool,
    next_deletion: Option<Instant>,
}

impl Pacer {
    fn next_step(&mut self, state: &ClusterState, time: Timestamp, now: Instant) -> Step {
        if !state.is_complete() {
            return Step::Done;
        }
        if std::mem::take(&mut self.has_just_deleted) {
            self.next_deletion = Some(now + DELETE_INTERVAL);
        }
        let has_expired = state.has_expired_sessions(time);
        let must_delete =
            has_expired || state.has_dropped_sessions() || state.has_expired_passwords(time);
        if must_delete && self.next_deletion.is_none_or(|next| next <= now) {
            self.has_just_deleted = true;
            // Any entry deletes dropped sessions and expired passwords.
            let command = if has_expired {
                Command::ExpireSessions
            } else {
                Command::Barrier
            };
            return Step::Commit(Box::new(command));
        }
        if state.has_due_wills(time) && state.view().members().any(Member::is_serving) {
            return self.offer(state, time, now);
        }
        if state.has_orphans() {
            return Step::Commit(Box::new(Command::Barrier));
        }
        if must_delete { Step::Wait } else { Step::Done }
    }

    fn offer(&mut self, state: &ClusterState, time: Timestamp, now: Instant) -> Step {
        self.offers
            .retain(|_, (will, deadline)| now < *deadline && state.has_will(will));
        let Some(to) = self.next_idle_node(state) else {
            return Step::Wait;
        };
        if let Some(first) = state.next_due_will(time) {
            self.offers.insert(to, (first, now + OFFER_TIMEOUT));
        } else if self.next_reminder.is_none_or(|next| next <= now) {
            self.next_reminder = Some(now + REMINDER_INTERVAL);
        } else {
            return Step::Wait;
        }
        self.last_recipient = to;
        Step::Commit(Box::new(Command::OfferWills { to }))
    }

    /// Goes round the nodes in the order of their IDs.
    fn next_idle_node(&self, state: &ClusterState) -> Option<NodeId> {
        let idle = || {
            let serving = state.view().members().filter(|member| member.is_serving());
            serving
                .map(|member| member.id)
                .filter(|node| !self.offers.contains_key(node))
        };
        let later = idle().find(|node| *node > self.last_recipient);
        later.or_else(|| idle().next())
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Incarnation, Origin, Sequence};
    use quorate_model::retained::{Message, QoS};
    use quorate_model::session::client_id::ClientId;
    use quorate_model::session::will::Will;
    use quorate_model::state::command::{Batch, Request};
    use quorate_model::topic::name::TopicName;

    use super::*;
    use crate::samples;

    const ORIGIN: Origin = Origin {
        node: NodeId::new(1),
        incarnation: Incarnation::new(1),
    };
    const TIME: Timestamp = Timestamp::new(1);

    fn apply(state: &mut ClusterState, command: Command) {
        let revision = state.revision().next();
        let request = Request {
            origin: ORIGIN,
            sequence: Sequence::new(revision.get()),
            commands: vec![command],
        };
        let batch = Batch {
            time: TIME,
            requests: vec![request],
        };
        state.apply(revision, &batch, &[]);
    }

    fn add_due_will(state: &mut ClusterState, name: &str) -> WillId {
        let client = ClientId::new(name).unwrap();
        let will = Will {
            topic: TopicName::new(name).unwrap(),
            message: Message {
                qos: QoS::AtMostOnce,
                payload: Vec::new(),
                properties: Vec::new(),
                expires: None,
            },
            retain: false,
            delay_s: 0,
            expiry_s: None,
            is_persistent: false,
            author: None,
        };
        let claim = Command::ClaimWithWill {
            client: client.clone(),
            will,
            expected_epoch: None,
        };
        apply(state, claim);
        let epoch = state.owner(&client).unwrap().epoch;
        let leave = Command::LeaveSession {
            client: client.clone(),
            epoch,
            expiry_s: None,
        };
        apply(state, leave);
        WillId::of_client(client, epoch)
    }

    #[test]
    fn node_gets_more_wills_when_it_has_published_the_last_or_timed_out() {
        let mut state = ClusterState::new(1);
        apply(&mut state, samples::form(ORIGIN));
        let mut pacer = Pacer::default();
        let now = Instant::now();
        let offer = Command::OfferWills { to: ORIGIN.node };
        let offering = Step::Commit(Box::new(offer.clone()));
        assert_eq!(pacer.next_step(&state, TIME, now), Step::Done);

        let id = add_due_will(&mut state, "a");
        assert_eq!(pacer.next_step(&state, TIME, now), offering);
        apply(&mut state, offer.clone());
        add_due_will(&mut state, "b");
        apply(&mut state, Command::TakeWill { id: id.clone() });
        assert_eq!(pacer.next_step(&state, TIME, now), Step::Wait);
        apply(&mut state, Command::RemoveWill { id });
        assert_eq!(pacer.next_step(&state, TIME, now), offering);

        apply(&mut state, offer);
        add_due_will(&mut state, "c");
        assert_eq!(pacer.next_step(&state, TIME, now), Step::Wait);
        assert_eq!(pacer.next_step(&state, TIME, now + OFFER_TIMEOUT), offering);
    }
}
