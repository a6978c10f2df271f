//! What the faults of a simulated run excuse. The simulator knows when each node failed, so a fault
//! alone excuses little.

use std::ops::Range;

use quorate_checkers::history::{Micros, Phase};
use quorate_checkers::indexed::{CloseReason, Connection, SentMessage, Session, Subscription};
use quorate_checkers::properties::{Delivery, Group, GroupExpectation, SECOND, Tolerance};

use super::{EXPIRY_MARGIN, RunSummary};
use crate::engine::driver::TICK;
use crate::engine::fault::FaultKind;
use crate::scenarios::full_cluster::event::node_name;

/// Time within which a running broker reads a packet, or sends on a message that it has accepted.
const MAX_BROKER_DELAY: Micros = SECOND;
/// Maximum delay between a node's failure and its clients noticing it.
const FAILURE_NOTICE_DELAY: Micros = 20_000;
/// Time for a DISCONNECT to be committed to the cluster state, which holds the wills.
const DISCONNECT_COMMIT_DELAY: Micros = 100_000;

impl Tolerance for RunSummary {
    /// True after the cluster has recovered. Before that, the subscriber's node must not have
    /// failed since the SUBACK, and at QoS 0 the client must also have stayed connected.
    fn is_reachable(
        &self,
        sent: &SentMessage,
        session: &Session,
        subscription: &Subscription,
    ) -> bool {
        let is_reliable = sent.message.qos.min(subscription.qos) > 0;
        let stayed_connected = !self.has_connected(session, subscription.since + 1..Micros::MAX);
        self.is_after_recovery(sent)
            || (is_reliable || stayed_connected)
                && self.failures.is_up_since(&session.node, subscription.since)
    }

    /// Covers the messages that `acknowledged delivery` does not. One may be lost if its
    /// publisher's node fails or, at QoS 2, if its publisher loses its session.
    fn owed_since(
        &self,
        sent: &SentMessage,
        session: &Session,
        subscription: &Subscription,
    ) -> Option<Micros> {
        let publisher = &self.history.connections[&sent.first_connection];
        let read_window = sent.sent_at..sent.sent_at + MAX_BROKER_DELAY;
        // A paused node reads nothing, and unread data may be lost with the connection.
        let was_read = publisher.closed.is_none_or(|(closed_at, _)| {
            closed_at > read_window.end && !self.was_paused(&publisher.node, &read_window)
        });
        let is_owed = sent.acknowledged_at.is_none()
            && sent.message.qos < 2
            && was_read
            && (self.is_after_recovery(sent)
                || self
                    .failures
                    .is_up_since(&publisher.node, subscription.since))
            && self.is_reachable(sent, session, subscription);
        is_owed.then_some(read_window.end)
    }

    fn is_dispatched(&self, window: Range<Micros>) -> bool {
        window.start + MAX_BROKER_DELAY <= window.end && !self.was_disrupted_by(window.end)
    }

    fn may_be_skipped(&self, sent: &SentMessage, session: &Session, _: Micros) -> bool {
        let last_received = session.received.last();
        sent.retransmitted_at.is_some()
            || last_received.is_none_or(|(at, _)| self.was_disrupted_by(*at))
    }

    fn may_be_duplicate(&self, delivery: Delivery<'_>) -> bool {
        let (session, sent, received_at) = (delivery.session, delivery.sent, delivery.received_at);
        // The message log stores a QoS 2 message only once, under any fault.
        let is_from_log = session.is_persistent
            && session.subscriptions.iter().any(|subscription| {
                subscription.since <= received_at
                    && subscription.qos > 0
                    && subscription.group().is_none()
                    && subscription.matches(&sent.message.topic)
            });
        // Nodes recognise a first retransmission, unless it reaches a group through another node.
        let is_recognised = sent.first_retransmitted_at == sent.retransmitted_at
            && !session.is_group_member_for(&sent.message.topic);
        let is_deduplicated = (is_from_log || is_recognised) && sent.message.qos == 2;
        self.may_be_rerouted(delivery)
            || !is_deduplicated && self.may_be_republished(sent, received_at)
    }

    /// At QoS 2 the broker discards a retransmission, so only a client that subscribed after the
    /// original was published can receive it late.
    fn may_be_reordered(&self, delivery: Delivery<'_>) -> bool {
        let (session, sent, received_at) = (delivery.session, delivery.sent, delivery.received_at);
        let was_subscribed = session.subscriptions.iter().any(|subscription| {
            (subscription.since..subscription.until.unwrap_or(Micros::MAX)).contains(&sent.sent_at)
                && subscription.matches(&sent.message.topic)
        });
        self.may_be_rerouted(delivery)
            || was_retransmitted_by(sent, received_at) && (sent.message.qos < 2 || !was_subscribed)
    }

    fn group_expectation(&self, group: &Group<'_>, sent: &SentMessage) -> Option<GroupExpectation> {
        self.history.phase(Phase::Finished)?;
        let mut deliveries = group.first_deliveries(sent);
        // A message downgraded to QoS 0 cannot carry DUP, so it may be a redelivery.
        deliveries.retain(|(_, received)| received.qos > 0 || sent.message.qos == 0);
        let has_receiver_failed = deliveries.iter().any(|(_, received)| {
            let node = &self.history.connections[&received.connection].node;
            !self.failures.is_up_since(node, sent.sent_at)
        });
        let subscriptions = || {
            group.members.iter().flat_map(|member| {
                member
                    .subscriptions
                    .iter()
                    .map(move |subscription| (*member, subscription))
            })
        };
        // A stable member is connected at the end, and its node has not failed since it subscribed.
        let stable_since = subscriptions()
            .filter(|(member, subscription)| {
                self.history.is_connected(member)
                    && self.failures.is_up_since(&member.node, subscription.since)
            })
            .map(|(_, subscription)| subscription.since)
            .min();
        // A stored message waits for a stable member, but a QoS 0 member may lose it.
        let is_stored = sent.message.qos > 0
            && subscriptions().all(|(_, subscription)| subscription.qos > 0)
            && subscriptions().any(|(member, subscription)| {
                member.is_persistent
                    && subscription.until.is_none()
                    && subscription.since <= sent.sent_at
            });
        // Any other message can be lost with a node that has just accepted it.
        let must_arrive =
            sent.acknowledged_at
                .zip(stable_since)
                .is_some_and(|(acked_at, since)| {
                    let in_flight = sent.sent_at..=acked_at + FAILURE_NOTICE_DELAY;
                    let mut failures = self.failures.times.values().flatten();
                    is_stored || since <= sent.sent_at && !failures.any(|at| in_flight.contains(at))
                });
        Some(GroupExpectation {
            must_arrive,
            may_repeat: deliveries.len() <= 1
                || has_receiver_failed
                || self.may_be_republished(sent, Micros::MAX),
        })
    }

    fn must_publish_will(&self, connection_id: u32, connection: &Connection) -> Option<bool> {
        let connected_at = connection.connected_at?;
        let Some((closed_at, reason)) = connection.closed else {
            return Some(false);
        };
        // A node that dropped a later connection before its CONNACK may have taken over the will
        // and then crashed.
        let dropped = &self.failures.dropped_connections;
        let may_be_lost = dropped.range(connection_id + 1..).any(|id| {
            let later = &self.history.connections[id];
            later.client == connection.client && later.connected_at.is_none()
        });
        match reason {
            _ if may_be_lost => None,
            // During a fault, the cluster may learn of the DISCONNECT only after the client has
            // connected to another node, or never.
            CloseReason::Disconnected => {
                let is_fault_free = self.is_fault_free_at(closed_at)
                    && self.is_fault_free_at(closed_at + DISCONNECT_COMMIT_DELAY);
                is_fault_free.then_some(false)
            }
            CloseReason::Aborted => self
                .failures
                .is_up_since(&connection.node, connected_at)
                .then_some(true),
            // Another node publishes the will of a failed one, and could lose it by failing too.
            CloseReason::Lost => {
                let is_only_failure = self.is_last_failure(&connection.node, closed_at);
                (dropped.contains(&connection_id) && is_only_failure).then_some(true)
            }
        }
    }

    fn may_miss_or_repeat_will(&self, will: &SentMessage, session: &Session) -> bool {
        let is_subscribed = session.active_subscriptions().any(|subscription| {
            subscription.matches(&will.message.topic)
                && self.failures.is_up_since(&session.node, subscription.since)
        });
        !(is_subscribed && session.connections.len() == 1 && self.history.is_connected(session))
    }

    fn retained_by(&self, sent: &SentMessage) -> Micros {
        let responded_at = sent.acknowledged_at.or(sent.rejected_at);
        responded_at.unwrap_or(Micros::MAX)
    }

    fn may_have_expired(&self, previous: &Connection, at: Micros) -> bool {
        let offline = previous
            .closed
            .map_or(0, |(closed_at, _)| at.saturating_sub(closed_at));
        offline + EXPIRY_MARGIN >= self.session_expiries[&previous.client]
            || !self.is_time_reliable()
    }
}

impl RunSummary {
    fn is_after_recovery(&self, sent: &SentMessage) -> bool {
        self.history
            .phase(Phase::Converged)
            .is_some_and(|at| at <= sent.sent_at)
    }

    fn was_disrupted_by(&self, at: Micros) -> bool {
        self.disruptions().any(|period| period.start <= at)
    }

    fn was_paused(&self, node: &str, interval: &Range<Micros>) -> bool {
        let is_node = |machine: &u64| node_name(*machine) == node;
        self.faults.iter().any(|(period, kind)| {
            matches!(kind, FaultKind::Pause(paused) if paused.iter().any(is_node))
                && period.start < interval.end
                && interval.start < period.end
        })
    }

    /// Whether the node failed just before `at`, and no other node failed then or later.
    fn is_last_failure(&self, node: &str, at: Micros) -> bool {
        let since = at.saturating_sub(FAILURE_NOTICE_DELAY);
        let mut own_failures = self.failures.times.get(node).into_iter().flatten();
        let mut others = self.failures.times.keys().filter(|other| *other != node);
        own_failures.any(|failed_at| (since..=at).contains(failed_at))
            && others.all(|other| self.failures.is_up_since(other, since))
    }

    /// Whether one of the session's CONNACKs arrived during `interval`.
    fn has_connected(&self, session: &Session, interval: Range<Micros>) -> bool {
        let mut connections = session
            .connections
            .iter()
            .map(|id| &self.history.connections[id]);
        connections.any(|connection| {
            connection
                .connected_at
                .is_some_and(|at| interval.contains(&at))
        })
    }

    /// A QoS 0 message may travel through both the old and the new node of a reconnecting client.
    fn may_be_rerouted(&self, delivery: Delivery<'_>) -> bool {
        let in_flight = delivery.sent.sent_at + 1..delivery.received_at + 1;
        delivery.received.qos == 0 && self.has_connected(delivery.session, in_flight)
    }

    /// Whether the cluster may have accepted the message twice by `at`. At QoS 2 that takes a
    /// fault, which can keep the publisher's session state from moving to its new node.
    fn may_be_republished(&self, sent: &SentMessage, at: Micros) -> bool {
        let responded_at = sent.acknowledged_at.or(sent.rejected_at);
        let in_doubt_until = responded_at.map_or(at, |responded_at| responded_at.min(at));
        // The driver applies a fault up to one tick before its planned start.
        let tick = TICK.as_micros() as Micros;
        let had_fault = self
            .faults
            .iter()
            .any(|(period, _)| period.start.saturating_sub(tick) <= in_doubt_until);
        was_retransmitted_by(sent, at)
            && (sent.message.qos < 2 || had_fault && !self.is_after_recovery(sent))
    }
}

fn was_retransmitted_by(sent: &SentMessage, at: Micros) -> bool {
    sent.first_retransmitted_at
        .is_some_and(|retransmitted_at| retransmitted_at <= at)
}
