//! Handles the results of commands that this reactor (broker thread) proposed to the cluster's Raft
//! group, and reports publish results to the publishing sessions.
//!
//! Each command's `Continuation` names the operation to resume.
//!
//! A *claim* makes this node the owner of a client ID, and a *route* makes other nodes forward a
//! filter's messages here. After rejoining the cluster, the node registers both again in a
//! *resync*. Each command of a resync holds a *guard*, a channel sender that is never used to send;
//! the resync is complete once all guards have been dropped. `schedule_resync_retry` proposes a
//! command again later, whether or not the command is part of a resync.
//!
//! Persistent sessions read their messages from the replicated *message log* and save their
//! progress in a *checkpoint*. A *slot* identifies a pending SUBSCRIBE, UNSUBSCRIBE or append to
//! the message log in the reactor's tables. A session's key can be reused after it ends, but its
//! *session number* cannot.

use quorate_model::ids::Revision;
use quorate_model::state::reply::Reply;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{Accepted, Input};
use tokio::sync::mpsc;

use super::Reactor;
use super::resync::RetryItem;
use crate::proposals::{Continuation, ProposalResult, Publisher};

impl Reactor {
    pub(super) fn on_proposal_results(&mut self, results: Vec<ProposalResult>) {
        for result in results {
            let ProposalResult {
                continuation,
                reply,
                revision,
            } = result;
            match reply {
                Some(reply) => self.on_reply(continuation, reply, revision),
                None => self.on_no_reply(continuation),
            }
        }
        // A node that subscribed while a retained message was being committed may have missed it.
        // Forward the newly committed retained messages to such nodes.
        self.forward_to_late_subscribers();
    }

    /// Resumes the operation that waited for `reply`. `revision` is the command's Raft log index.
    fn on_reply(&mut self, continuation: Continuation, reply: Reply, revision: Revision) {
        match continuation {
            Continuation::Nothing => {}
            Continuation::Claim {
                connection, client, ..
            } => self.on_claim_reply(connection, client, reply),
            // The client ID of an existing session was claimed again. `was_lost` is set if the
            // cluster had dropped the previous claim, and `had_stored_will` if this node had stored
            // the client's will in the cluster state.
            Continuation::Reclaim {
                session,
                session_number,
                had_stored_will,
                was_lost: claim_was_lost,
                done: guard,
            } => self.on_reclaimed(
                (session, session_number),
                had_stored_will,
                claim_was_lost,
                guard,
                reply,
            ),
            // This node asked to take a will from the cluster state, so that only one node
            // publishes it.
            Continuation::Will(will) => self.on_take_will_result(will, Some(reply)),
            Continuation::ResyncRoute {
                filter,
                done: _guard,
            } => {
                // While a route is marked as pending, new subscriptions to its filter do not rely
                // on it. Clear the mark, whatever the result.
                self.shared.proposals.clear_pending_route(&filter);
                if matches!(reply, Reply::Rejected(_)) {
                    // The cluster has no capacity for the route. Retry with a dummy guard, so that
                    // the resync does not wait for it.
                    let (dummy_guard, _) = mpsc::channel(1);
                    self.schedule_resync_retry(RetryItem::Route(filter, dummy_guard));
                }
            }
            // The route for one filter of a SUBSCRIBE.
            Continuation::Route {
                subscribe_slot,
                filter_index,
            } => {
                let granted = !matches!(reply, Reply::Rejected(_));
                self.on_add_route_result(subscribe_slot, filter_index, granted);
            }
            // One filter of a persistent session's SUBSCRIBE. Such a subscription is itself stored
            // in the cluster state, and takes effect at `revision`.
            Continuation::Subscription {
                subscribe_slot,
                filter_index,
                ..
            } => {
                let granted = !matches!(reply, Reply::Rejected(_));
                self.on_persistent_subscribe_result(
                    subscribe_slot,
                    filter_index,
                    granted.then_some(revision),
                );
            }
            Continuation::Unsubscription(unsubscription) => match reply {
                // The command was sent under an outdated claim, or the session has ended. The retry
                // uses the current claim, or just completes if the session is gone.
                Reply::Rejected(_) => {
                    self.schedule_resync_retry(RetryItem::Unsubscription(unsubscription));
                }
                _ => self.on_unsubscribe_done(unsubscription.unsubscribe_slot),
            },
            Continuation::Checkpoint {
                session,
                session_number,
                checkpoint_seq,
            } => self.on_checkpoint_result(session, session_number, checkpoint_seq, Some(&reply)),
            // A retained message was set or cleared. `publisher` is `None` if no client waits for
            // an ack.
            Continuation::Retain {
                append_slot,
                publisher,
                forwarded_to,
            } => {
                // The append to the message log was held back until now, so that a persistent
                // session that subscribed too early to find the message retained gets it from the
                // log.
                if let Some(slot) = append_slot {
                    self.unblock_append(slot);
                }
                if matches!(reply, Reply::Rejected(_)) {
                    return self.on_retained_quota_exceeded(publisher);
                }
                // Remember which nodes already have the message, for `forward_to_late_subscribers`.
                if let Some(forwarded_to) = forwarded_to {
                    self.forwarding.record_retained(*forwarded_to);
                }
                self.on_local_publish_done(publisher);
            }
        }
    }

    /// Handles a command that got no reply, usually because this node's lease (its permission to
    /// serve clients) expired and the node must rejoin. Most client requests fail; removals of
    /// subscriptions and state that the node still holds are proposed again later.
    pub(super) fn on_no_reply(&mut self, continuation: Continuation) {
        match continuation {
            Continuation::Nothing => {}
            // The claim's outcome is unknown, so the client is refused.
            Continuation::Claim { connection, .. } => self.on_claim_unresolved(connection),
            Continuation::Reclaim {
                session,
                session_number,
                done: guard,
                ..
            } => self.schedule_resync_retry(RetryItem::Client(session, session_number, guard)),
            Continuation::Will(will) => self.on_take_will_result(will, None),
            Continuation::ResyncRoute {
                filter,
                done: guard,
            } => {
                self.shared.proposals.clear_pending_route(&filter);
                self.schedule_resync_retry(RetryItem::Route(filter, guard));
            }
            Continuation::Route {
                subscribe_slot,
                filter_index,
            } => self.on_add_route_result(subscribe_slot, filter_index, false),
            Continuation::Subscription {
                subscribe_slot,
                filter_index,
                ..
            } => {
                self.on_persistent_subscribe_result(subscribe_slot, filter_index, None);
            }
            Continuation::Unsubscription(unsubscription) => {
                self.schedule_resync_retry(RetryItem::Unsubscription(unsubscription));
            }
            Continuation::Checkpoint {
                session,
                session_number,
                checkpoint_seq,
            } => self.on_checkpoint_result(session, session_number, checkpoint_seq, None),
            Continuation::Retain {
                append_slot,
                publisher,
                ..
            } => {
                if let Some(slot) = append_slot {
                    self.unblock_append(slot);
                }
                self.on_retain_failed(publisher, ReasonCode::UnspecifiedError);
            }
        }
    }

    /// Completes this node's part of a publish. The ack may still wait for other nodes or the
    /// message log. `publisher` is `None` if no client waits for an ack.
    pub(super) fn on_local_publish_done(&mut self, publisher: Option<Publisher>) {
        let Some(publisher) = publisher else {
            return;
        };
        match publisher.pending_ack {
            // The ack waits for confirmations. Count this one; the last sends the ack.
            Some(ack_id) => self.confirm_publish(ack_id),
            None => self.ack_publish(&publisher),
        }
    }

    /// Tells the publisher's session that the publish succeeded, so that it sends the PUBACK or
    /// PUBREC. The `ack_token` identifies the packet to acknowledge.
    pub(super) fn ack_publish(&mut self, publisher: &Publisher) {
        let has_subscribers = publisher.is_matched;
        let accepted = Ok(Accepted { has_subscribers });
        self.notify_publisher(
            publisher,
            Input::PublishResult(publisher.ack_token, accepted),
        );
    }

    /// Tells the publisher that its message was delivered but not retained.
    pub(super) fn on_retain_failed(&mut self, publisher: Option<Publisher>, reason: ReasonCode) {
        if let Some(publisher) = publisher {
            let ack_id = publisher.pending_ack;
            if ack_id.is_some_and(|ack_id| !self.pending_acks.remove(ack_id)) {
                // `remove` found no pending ack, so the publish has already been answered.
                return;
            }
            self.notify_publisher(
                &publisher,
                Input::DeliveredNotStored(publisher.ack_token, reason),
            );
        }
    }

    /// Passes a publish result to the publisher's session, if that still exists.
    pub(super) fn notify_publisher(&mut self, publisher: &Publisher, input: Input<'static>) {
        let session = self.sessions.get(publisher.session);
        // Session keys are reused, so also compare the unique session number.
        if session.is_some_and(|entry| entry.session.number() == publisher.session_number) {
            let entry = &mut self.sessions[publisher.session];
            let is_persistent = entry.persistent.is_some();
            if is_persistent {
                // `take_sent_rejections` drains the packet IDs for which the session has sent an
                // error PUBREC. Discard those recorded so far, so that the loop below sees only the
                // ones that `input` causes. The earlier publishes were refused on arrival and never
                // reached the message log.
                entry.session.take_sent_rejections();
            }
            let output = self.drive_session(publisher.session, input);
            if is_persistent {
                // The client may reuse a rejected QoS 2 packet ID, so the message log must stop
                // treating a publish with that ID as a duplicate.
                for packet_id in self.sessions[publisher.session]
                    .session
                    .take_sent_rejections()
                {
                    self.release_rejected_publish(publisher.session, packet_id);
                }
            }
            self.on_session_output(publisher.session, output);
            // Two things may have waited for this result. A disconnected session is marked as
            // offline in the cluster only once all its QoS 2 publishes have a result, and a queued
            // SUBSCRIBE or UNSUBSCRIBE proceeds only once earlier publishes have been acknowledged.
            self.mark_offline_if_settled(publisher.session);
            self.wake_backlog_if_acked(publisher.session);
        }
    }
}
