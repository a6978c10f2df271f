//! Who should have got what.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, SENT_AWAY, seconds};
use crate::history::{Micros, Phase};
use crate::story::{IndexedHistory, Sent, Session, Subscription};

/// A message that was taken is on its way to its subscribers by then.
const SENT: Micros = SECOND / 20;

/// Messages that follow each other: those of a connection to a topic, with one QoS.
type Stream<'a> = (u32, &'a str, u8);

/// Looks at all subscriptions, each with the messages that were sent while it held. `is_owed` says
/// which of them it must have got, if its client stays, and since when that is certain.
pub(super) fn check(
    story: &IndexedHistory,
    is_owed: impl Fn(&Sent, &Session, &Subscription) -> Option<Micros>,
) -> CheckResult {
    let mut by_topic = BTreeMap::<&str, Vec<&Sent>>::new();
    for sent in story.messages.values().filter(|sent| !sent.is_will) {
        by_topic.entry(&sent.message.topic).or_default().push(sent);
    }
    for sent in by_topic.values_mut() {
        sent.sort_unstable_by_key(|sent| sent.began);
    }
    let mut judgement = CheckResult::default();
    for session in &story.sessions {
        let received = session.receipts.iter().map(|(_, it)| it.id.as_str());
        let received: BTreeSet<&str> = received.collect();
        let latest = latest(story, session);
        let subscriptions = session.subscriptions.iter();
        for subscription in subscriptions.filter(|it| it.group().is_none()) {
            let wanted = by_topic
                .iter()
                .filter(|(topic, _)| subscription.wants(topic));
            for sent in wanted.flat_map(|(_, sent)| while_it_held(sent, subscription)) {
                let Some(certain) = is_owed(sent, session, subscription) else {
                    continue;
                };
                // What waits for a client that unsubscribes may be dropped.
                let is_held = subscription
                    .until
                    .is_none_or(|until| certain + SENT <= until);
                let is_passed = latest
                    .get(&stream(sent))
                    .is_some_and(|latest| sent.number < *latest);
                let had_time =
                    || stays(story, session) || is_passed && is_calm(story, session, sent, certain);
                if !is_held || !had_time() {
                    continue;
                }
                judgement.checked += 1;
                if !received.contains(sent.message.id.as_str()) {
                    report(&mut judgement, story, session, subscription, sent, certain);
                }
            }
        }
    }
    judgement
}

/// `sent` is in the order of time.
fn while_it_held<'a, 'b>(sent: &'a [&'b Sent], subscription: &Subscription) -> &'a [&'b Sent] {
    let first = sent.partition_point(|sent| sent.began < subscription.since);
    let until = subscription.until.unwrap_or(Micros::MAX);
    let end = sent.partition_point(|sent| sent.began < until);
    &sent[first..end.max(first)]
}

fn stream(sent: &Sent) -> Stream<'_> {
    (sent.connection, &sent.message.topic, sent.message.qos)
}

/// Of each stream, the last message that came. All before it should have.
fn latest<'a>(story: &'a IndexedHistory, session: &Session) -> BTreeMap<Stream<'a>, usize> {
    let mut latest = BTreeMap::new();
    let received = session.receipts.iter().filter(|(_, it)| !it.retain);
    for sent in received.filter_map(|(_, it)| story.messages.get(&it.id)) {
        let number: &mut usize = latest.entry(stream(sent)).or_default();
        *number = sent.number.max(*number);
    }
    latest
}

/// To the end: there was time for everything.
fn stays(story: &IndexedHistory, session: &Session) -> bool {
    let last = session.connections.last();
    let last = last.and_then(|connection| story.connections.get(connection));
    let is_left = session.ended.is_some() || last.is_none_or(|it| it.left.is_some());
    !is_left && story.phase(Phase::Over).is_some()
}

/// A node that was cut off may go on with later messages until it sends its clients away.
fn is_calm(story: &IndexedHistory, session: &Session, sent: &Sent, certain: Micros) -> bool {
    !story.is_struck(&[&session.node], sent.began..certain + 1, SENT_AWAY)
}

fn report(
    judgement: &mut CheckResult,
    story: &IndexedHistory,
    session: &Session,
    subscription: &Subscription,
    sent: &Sent,
    certain: Micros,
) {
    let message = &sent.message;
    let publisher = story.connection_of(sent);
    let (from, at) = publisher.map_or(("?", "?"), |it| (&it.client, &it.node));
    let told = match sent.acknowledged {
        Some(at) => format!(", acknowledged at {}", seconds(at)),
        None => String::new(),
    };
    judgement.fault(
        sent.began..certain,
        &[&message.id, &session.client, &message.topic],
        format!(
            "{} on {} had subscribed to {} at {}, and never got {}, which {from} on {at} \
             published to {} with QoS {} at {}{told}.",
            session.client,
            session.node,
            subscription.filter,
            seconds(subscription.since),
            message.id,
            message.topic,
            message.qos,
            seconds(sent.began),
        ),
    );
}
