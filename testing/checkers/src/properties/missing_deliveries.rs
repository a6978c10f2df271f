//! Finds messages that a subscriber should have received but did not. Shared by the delivery
//! checkers, each of which supplies its own rule for when a delivery is required.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::backlogs::{Backlogs, Consumer};
use super::{CheckResult, Tolerance, format_seconds};
use crate::history::{Access, Micros};
use crate::indexed::{IndexedHistory, MessagesByTopic, SentMessage, Session, Subscription};
use crate::topics;

/// The messages that share a publisher connection, a topic, and the QoS with which they were sent
/// and received. They are delivered in order.
type Stream<'a> = (u32, &'a str, u8, u8);

/// A message that a subscription requires from `required_at` on.
struct Owed<'a> {
    session: &'a Session,
    subscription: &'a Subscription,
    sent: &'a SentMessage,
    required_at: Micros,
    /// When an UNSUBSCRIBE or a revocation may have withdrawn the message; `Micros::MAX` if never.
    until: Micros,
}

/// A message that was owed and never arrived.
pub(super) struct Missing<'a> {
    owed: Owed<'a>,
    /// When the arrival of a later message showed that this one was gone; `Micros::MAX` if never.
    pub(super) gone_at: Micros,
}

impl<'a> Missing<'a> {
    pub(super) const fn session(&self) -> &'a Session {
        self.owed.session
    }

    pub(super) const fn sent(&self) -> &'a SentMessage {
        self.owed.sent
    }
}

#[derive(Default)]
pub(super) struct Findings<'a> {
    /// The number of messages that were owed and arrived.
    delivered: u64,
    /// The number of messages that would have been owed but for a fault.
    excused: u64,
    pub(super) missing: Vec<Missing<'a>>,
}

/// Reports each message that [`find`] misses, unless a full message log may have dropped it.
pub(super) fn check(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    required_since: impl Fn(&Tolerance, &SentMessage, &Session, &Subscription) -> Option<Micros>,
) -> CheckResult {
    let findings = find(history, tolerance, required_since);
    let backlogs = Backlogs::new(history);
    let mut result = CheckResult {
        checked: findings.delivered,
        excused: findings.excused,
        violations: Vec::new(),
    };
    for Missing { owed, gone_at } in &findings.missing {
        let is_stored = owed.qos() > 0;
        let consumer = Consumer::session(owed.session);
        if is_stored && backlogs.may_have_dropped(consumer, owed.sent, *gone_at) {
            continue;
        }
        result.checked += 1;
        report_violation(&mut result, history, owed);
    }
    result
}

/// Compares every non-shared subscription with the messages published while it was active.
///
/// `required_since` is the checker's rule. It returns the time from which the message is owed to
/// the subscriber, or `None` if it need not be delivered. It may assume that the subscriber stays
/// connected.
pub(super) fn find<'a>(
    history: &'a IndexedHistory,
    tolerance: &Tolerance,
    required_since: impl Fn(&Tolerance, &SentMessage, &Session, &Subscription) -> Option<Micros>,
) -> Findings<'a> {
    let messages = MessagesByTopic::new(history.messages.values().filter(|sent| !sent.is_will));
    let fault_free = tolerance.without_faults();
    let mut findings = Findings::default();
    for session in &history.sessions {
        let received = session.received.iter();
        let received_ids: BTreeSet<&str> = received.map(|(_, message)| &*message.id).collect();
        let arrivals = Arrivals::new(history, session);
        let subscriptions = session.subscriptions.iter();
        for subscription in subscriptions.filter(|subscription| subscription.group().is_none()) {
            let matching = messages.matching(&subscription.filter).into_iter();
            for sent in matching.flat_map(|(_, sent)| published_during(sent, subscription)) {
                let allowed = allowed_period(history, sent, session);
                if sent.sent_at < allowed.start {
                    continue;
                }
                let if_absent = |tolerance: &Tolerance| {
                    let owed = Owed {
                        session,
                        subscription,
                        sent,
                        required_at: required_since(tolerance, sent, session, subscription)?,
                        until: allowed.end.min(subscription.until.unwrap_or(Micros::MAX)),
                    };
                    owed.into_missing(history, tolerance, &arrivals)
                };
                match if_absent(tolerance) {
                    Some(_) if received_ids.contains(&*sent.message.id) => findings.delivered += 1,
                    Some(missing) => findings.missing.push(missing),
                    None => findings.excused += u64::from(if_absent(&fault_free).is_some()),
                }
            }
        }
    }
    findings
}

impl<'a> Owed<'a> {
    /// Returns `None` if the message's absence would prove nothing.
    fn into_missing(
        self,
        history: &IndexedHistory,
        tolerance: &Tolerance,
        arrivals: &Arrivals<'_>,
    ) -> Option<Missing<'a>> {
        if tolerance.is_rolled_back(self.required_at, self.required_at) {
            return None;
        }
        let gone_at = match self.skipped_at(history, tolerance, arrivals) {
            Some(skipped_at) => skipped_at,
            None if self.is_overdue(history, tolerance) => Micros::MAX,
            None => return None,
        };
        Some(Missing {
            owed: self,
            gone_at,
        })
    }

    fn qos(&self) -> u8 {
        self.sent.message.qos.min(self.subscription.qos)
    }

    fn nodes<'b>(&'b self, history: &'b IndexedHistory) -> [&'b str; 2] {
        let (_, publisher_node) = history.client_and_node(self.sent.connection);
        [publisher_node, self.session.node.as_str()]
    }

    /// Whether the subscriber stayed for so long that the message can no longer be on its way.
    fn is_overdue(&self, history: &IndexedHistory, tolerance: &Tolerance) -> bool {
        if self.until == Micros::MAX && history.has_drained(self.session) {
            return true;
        }
        self.session.connections.iter().any(|id| {
            let connection = &history.connections[id];
            let since = self.required_at.max(connection.connected_at.unwrap_or(0));
            // Only a persistent session's messages pass through the cores.
            let due_at = if self.session.is_persistent {
                let [publisher_node, _] = self.nodes(history);
                tolerance.committed_by(&[publisher_node, &connection.node], since)
            } else {
                tolerance.forwarded_by(&self.nodes(history), since)
            };
            due_at < connection.ended_at().min(self.until).min(history.end)
        })
    }

    /// When a later message of the same stream arrived. Around a node's failure, a clean session
    /// may have such a gap shortly before it is disconnected, which does not count.
    fn skipped_at(
        &self,
        history: &IndexedHistory,
        tolerance: &Tolerance,
        arrivals: &Arrivals<'_>,
    ) -> Option<Micros> {
        let sent = self.sent;
        let message = &self.sent.message;
        let qos = self.qos();
        let stream = (sent.connection, message.topic.as_str(), message.qos, qos);
        let at = arrivals.first_after(stream, sent.sequence)?;
        let is_faulty = |node: &str| tolerance.is_faulty(node, sent.sent_at, at);
        let is_stored = self.session.is_persistent && qos > 0;
        let is_skipped = at < self.until
            && sent.retransmitted_at.is_none()
            && (is_stored || !self.nodes(history).into_iter().any(is_faulty));
        is_skipped.then_some(at)
    }
}

/// For each stream that a session received: the messages' sequence numbers in ascending order, each
/// with the earliest arrival of that message or a later one.
struct Arrivals<'a>(BTreeMap<Stream<'a>, Vec<(usize, Micros)>>);

impl<'a> Arrivals<'a> {
    fn new(history: &'a IndexedHistory, session: &Session) -> Self {
        let shared = session.shared_filters();
        let mut streams = BTreeMap::<Stream<'a>, Vec<(usize, Micros)>>::new();
        for (at, received) in session.live_messages() {
            let is_shared = |filter: &&str| topics::matches(filter, &received.topic);
            if let Some(sent) = history.messages.get(&received.id)
                && !shared.iter().any(is_shared)
            {
                let message = &sent.message;
                let stream = (sent.connection, &*message.topic, message.qos, received.qos);
                streams
                    .entry(stream)
                    .or_default()
                    .push((sent.sequence, *at));
            }
        }
        for arrivals in streams.values_mut() {
            arrivals.sort_unstable();
            let mut earliest = Micros::MAX;
            for (_, at) in arrivals.iter_mut().rev() {
                earliest = earliest.min(*at);
                *at = earliest;
            }
        }
        Self(streams)
    }

    /// When the first message arrived that was sent after the one numbered `sequence`.
    fn first_after(&self, stream: Stream<'a>, sequence: usize) -> Option<Micros> {
        let arrivals = self.0.get(&stream)?;
        let later = arrivals.partition_point(|(other, _)| *other <= sequence);
        arrivals.get(later).map(|(_, at)| *at)
    }
}

/// The period in which the rights that the delivery needs were certainly held. The publisher needs
/// its right only until the acknowledgement, which in MQTT 3.1.1 does not prove that it had it.
fn allowed_period(
    history: &IndexedHistory,
    sent: &SentMessage,
    session: &Session,
) -> Range<Micros> {
    let rights = &history.rights;
    let topic = &sent.message.topic;
    let receive = rights.held(session.user.as_deref(), Access::Subscribe, topic);
    let mut publish = rights.held(history.publisher_user(sent), Access::Publish, topic);
    if sent.acknowledged_at.is_some_and(|at| at < publish.end) {
        publish.end = Micros::MAX;
    }
    receive.start.max(publish.start)..receive.end.min(publish.end)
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

fn report_violation(result: &mut CheckResult, history: &IndexedHistory, owed: &Owed<'_>) {
    let session = owed.session;
    let subscription = owed.subscription;
    let sent = owed.sent;
    let message = &sent.message;
    let (publisher_client, publisher_node) = history.client_and_node(sent.connection);
    let ack_clause = match sent.acknowledged_at {
        Some(acknowledged_at) => format!(", acknowledged at {}", format_seconds(acknowledged_at)),
        None => String::new(),
    };
    result.add_violation(
        sent.sent_at..owed.required_at,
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
