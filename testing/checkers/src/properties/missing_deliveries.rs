//! Finds messages that a subscriber should have received but did not. Shared by the delivery
//! checkers, each of which supplies its own rule for when a delivery is required.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{CheckResult, DISCONNECT_GRACE, SECOND, Tolerance, format_seconds};
use crate::history::{Access, Micros, Phase};
use crate::indexed::{IndexedHistory, SentMessage, Session, Subscription};

/// Time allowed for an accepted message to be sent on to its subscribers.
pub(super) const DISPATCH_GRACE: Micros = SECOND / 20;
/// Time allowed for a message to arrive while no fault is active. Until it has, a revocation may
/// withdraw it.
const DELIVERY_GRACE: Micros = 3 * SECOND;

/// The messages that share a publisher connection, topic and QoS. They are delivered in order.
type Stream<'a> = (u32, &'a str, u8);

/// Checks every non-shared subscription against the messages published while it was active.
///
/// `required_since` is the checker's rule. It returns the time from which the message is owed to
/// the subscriber, or `None` if it need not be delivered. It may assume that the subscriber stays
/// connected.
pub(super) fn check(
    history: &IndexedHistory,
    tolerance: &dyn Tolerance,
    required_since: impl Fn(&SentMessage, &Session, &Subscription) -> Option<Micros>,
) -> CheckResult {
    let mut by_topic = BTreeMap::<&str, Vec<&SentMessage>>::new();
    for sent in history.messages.values().filter(|sent| !sent.is_will) {
        by_topic.entry(&sent.message.topic).or_default().push(sent);
    }
    for messages in by_topic.values_mut() {
        messages.sort_unstable_by_key(|sent| sent.sent_at);
    }
    let mut result = CheckResult::default();
    for session in &history.sessions {
        let received_ids = session
            .received
            .iter()
            .map(|(_, received)| received.id.as_str());
        let received_ids: BTreeSet<&str> = received_ids.collect();
        let newest = newest_received(history, session);
        let subscriptions = session.subscriptions.iter();
        for subscription in subscriptions.filter(|subscription| subscription.group().is_none()) {
            let matching_topics = by_topic
                .iter()
                .filter(|(topic, _)| subscription.matches(topic));
            for sent in matching_topics.flat_map(|(_, sent)| published_during(sent, subscription)) {
                let Some(required_at) = required_since(sent, session, subscription) else {
                    continue;
                };
                let allowed = allowed_period(history, sent, session);
                if sent.sent_at < allowed.start {
                    continue;
                }
                // Messages that are still queued when the client unsubscribes may be dropped.
                let is_still_subscribed = subscription
                    .until
                    .is_none_or(|until| tolerance.is_dispatched(required_at..until));
                // Whether a later message of the same stream has arrived.
                let has_later_message = newest
                    .get(&stream(sent))
                    .is_some_and(|newest_sequence| sent.sequence < *newest_sequence);
                // A missing message counts only if it can no longer be on its way: either the
                // subscriber waited long enough, or a later message arrived and no fault explains
                // the gap.
                let deadline = required_at + DELIVERY_GRACE;
                let has_waited = || match allowed.end {
                    Micros::MAX => stayed_connected(history, session),
                    end => {
                        deadline < end && is_undisturbed(history, session, sent.sent_at..deadline)
                    }
                };
                let is_overdue = || {
                    has_waited()
                        || has_later_message
                            && !tolerance.may_be_skipped(sent, session, required_at)
                };
                if !is_still_subscribed || !is_overdue() {
                    continue;
                }
                result.checked += 1;
                if !received_ids.contains(sent.message.id.as_str()) {
                    report_violation(
                        &mut result,
                        history,
                        session,
                        subscription,
                        sent,
                        required_at,
                    );
                }
            }
        }
    }
    result
}

/// The period in which the rights that the delivery needs were certainly held. An acknowledgement
/// proves that the publisher had its right.
fn allowed_period(
    history: &IndexedHistory,
    sent: &SentMessage,
    session: &Session,
) -> Range<Micros> {
    let (rights, topic) = (&history.rights, &sent.message.topic);
    let receive = rights.held(session.user.as_deref(), Access::Subscribe, topic);
    if sent.acknowledged_at.is_some() {
        return receive;
    }
    let publish = rights.held(history.publisher_user(sent), Access::Publish, topic);
    receive.start.max(publish.start)..receive.end.min(publish.end)
}

/// Whether the session had one connection throughout `window`, and no node had a fault during or
/// shortly before it.
fn is_undisturbed(history: &IndexedHistory, session: &Session, window: Range<Micros>) -> bool {
    let mut faults = history.faults.iter();
    let has_fault = faults.any(|fault| {
        fault.span.start < window.end && window.start < fault.span.end + DISCONNECT_GRACE
    });
    let mut connections = session
        .connections
        .iter()
        .map(|id| &history.connections[id]);
    !has_fault
        && connections.any(|connection| {
            connection.connected_at.is_some_and(|at| at <= window.start)
                && connection.outlives(window.end)
        })
}

/// The messages published while `subscription` was active. `messages` must be sorted by time.
fn published_during<'a, 'b>(
    messages: &'a [&'b SentMessage],
    subscription: &Subscription,
) -> &'a [&'b SentMessage] {
    let first = messages.partition_point(|message| message.sent_at < subscription.since);
    let until = subscription.until.unwrap_or(Micros::MAX);
    let end = messages.partition_point(|message| message.sent_at < until);
    &messages[first..end.max(first)]
}

fn stream(sent: &SentMessage) -> Stream<'_> {
    (sent.connection, &sent.message.topic, sent.message.qos)
}

/// The highest sequence number that `session` received from each stream. All earlier messages of
/// that stream should have arrived too.
fn newest_received<'a>(
    history: &'a IndexedHistory,
    session: &Session,
) -> BTreeMap<Stream<'a>, usize> {
    let mut newest = BTreeMap::new();
    let live_messages = session.live_messages();
    for sent in live_messages.filter_map(|(_, received)| history.messages.get(&received.id)) {
        let sequence: &mut usize = newest.entry(stream(sent)).or_default();
        *sequence = sent.sequence.max(*sequence);
    }
    newest
}

/// Whether the session stayed connected until the run finished, so that every delivery was due.
fn stayed_connected(history: &IndexedHistory, session: &Session) -> bool {
    history.is_connected(session) && history.phase(Phase::Finished).is_some()
}

/// Whether the subscriber's node was neither crashed nor unreachable between the publish and
/// `required_at`. A partitioned node may miss messages and still deliver later ones before it
/// disconnects its clients, so a fault counts until `DISCONNECT_GRACE` after it was healed.
pub(super) fn is_fault_free(
    history: &IndexedHistory,
    session: &Session,
    sent: &SentMessage,
    required_at: Micros,
) -> bool {
    !history.is_disrupted(
        &[&session.node],
        sent.sent_at..required_at + 1,
        DISCONNECT_GRACE,
    )
}

fn report_violation(
    result: &mut CheckResult,
    history: &IndexedHistory,
    session: &Session,
    subscription: &Subscription,
    sent: &SentMessage,
    required_at: Micros,
) {
    let message = &sent.message;
    let (publisher_client, publisher_node) = history.client_and_node(sent.connection);
    let ack_clause = match sent.acknowledged_at {
        Some(acknowledged_at) => format!(", acknowledged at {}", format_seconds(acknowledged_at)),
        None => String::new(),
    };
    result.add_violation(
        sent.sent_at..required_at,
        &[&message.id, &session.client, &message.topic],
        format!(
            "{} on {} subscribed to {} at {} but never received {}, which {publisher_client} on \
             {publisher_node} published to {} with QoS {} at {}{ack_clause}.",
            session.client,
            session.node,
            subscription.filter,
            format_seconds(subscription.since),
            message.id,
            message.topic,
            message.qos,
            format_seconds(sent.sent_at),
        ),
    );
}
