//! The properties of streams, queues, sinks and delayed messages, and the rules that they share.

pub(super) mod delayed;
pub(super) mod floods;
pub(super) mod queues;
pub(super) mod sinks;
pub(super) mod streams;

use super::{CheckResult, Tolerance};
use crate::indexed::{IndexedHistory, ObjectDelivery, SentMessage, Session};
use crate::objects::{Object, ObjectFilter};
use crate::topics;

/// The sessions that have asked to read or consume `object`.
fn subscribers<'a>(
    history: &'a IndexedHistory,
    object: &'a Object,
) -> impl Iterator<Item = (&'a Session, ObjectFilter<'a>)> {
    history.sessions.iter().filter_map(|session| {
        let filter = ObjectFilter::parse(&session.requested_filters.first()?.filter)?;
        (filter.name == object.name).then_some((session, filter))
    })
}

/// Whether the session was connected and subscribed when the run finished.
fn is_subscribed_at_end(history: &IndexedHistory, session: &Session) -> bool {
    history.has_drained(session) && session.active_subscriptions().next().is_some()
}

fn published_to<'a>(
    history: &'a IndexedHistory,
    object: &'a Object,
) -> impl Iterator<Item = &'a SentMessage> {
    let messages = history.messages.values();
    messages.filter(|sent| topics::matches(&object.filter, &sent.message.topic))
}

/// Whether the message has an acknowledgement that no restore may have undone.
fn must_be_stored(sent: &SentMessage, tolerance: &Tolerance) -> bool {
    sent.acknowledged_at
        .is_some_and(|at| !tolerance.is_rolled_back(sent.sent_at, at))
}

/// The number of acknowledged `messages` that a restore may have undone.
fn count_rolled_back<'a>(
    messages: impl Iterator<Item = &'a SentMessage>,
    tolerance: &Tolerance,
) -> u64 {
    let acknowledged = messages.filter(|sent| sent.acknowledged_at.is_some());
    acknowledged
        .filter(|sent| !must_be_stored(sent, tolerance))
        .count() as u64
}

/// A backup lacks the QoS 2 exchanges of sessions.
fn may_be_stored_twice(sent: &SentMessage, tolerance: &Tolerance) -> bool {
    sent.retransmitted_at
        .is_some_and(|at| sent.message.qos == 1 || tolerance.is_rolled_back(sent.sent_at, at))
}

/// Messages with the same key must stay in the order in which they were sent.
const fn order_key(sent: &SentMessage) -> (u32, u8) {
    (sent.first_connection, sent.message.qos)
}

/// Each delivery must be a published message that matches both the object and the subscription.
fn check_integrity(result: &mut CheckResult, history: &IndexedHistory, object: &Object) {
    for (session, filter) in subscribers(history, object) {
        for ObjectDelivery { at, message, .. } in &session.from_object {
            let id = &message.id;
            let topic = &message.topic;
            let sent = history.messages.get(id);
            let is_published = sent.is_some_and(|sent| sent.message.topic == *topic);
            let is_selected =
                topics::matches(&object.filter, topic) && topics::matches(filter.topics, topic);
            if !is_published || !is_selected {
                let description = format!(
                    "{} received {id} on {topic} from {}, but no such message matches its \
                     subscription.",
                    session.client, object.name
                );
                result.add_violation(*at..*at, &[id, &session.client], description);
            }
        }
    }
}
