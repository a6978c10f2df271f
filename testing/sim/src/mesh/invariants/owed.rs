//! Who should have got what.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use crate::mesh::history::{History, Message, Micros, Session, Subscription};

/// Looks at all who are connected at the end, and at what they wanted before it was published.
/// `is_owed` says whether a message has to reach a subscription that holds since that time.
pub(super) fn check(
    history: &History,
    is_owed: impl Fn(&Message, Micros) -> bool,
) -> Result<(), String> {
    for session in history.present_sessions() {
        let received = session.receipts.iter().map(|(_, receipt)| receipt.message);
        let received: BTreeSet<u32> = received.collect();
        let wanted = session.subscriptions.iter();
        for subscription in wanted.filter(|it| it.until.is_none() && !it.is_shared()) {
            let missing = history.messages.iter().find(|(number, message)| {
                subscription.since <= message.began
                    && !received.contains(number)
                    && subscription.filter.matches(&message.topic)
                    && is_served(history, session, message, subscription)
                    && is_owed(message, subscription.since)
            });
            if let Some((number, message)) = missing {
                return Err(format!(
                    "client {} at machine {} has {} since {:.3} s and did not get {number}: \
                     {message:?}",
                    session.client,
                    session.machine,
                    subscription.filter,
                    subscription.since as f64 / 1e6
                ));
            }
        }
    }
    Ok(())
}

/// Whether its node was there for it all the time, and what it had to send was not for a
/// client that was away. Who was connected all the time gets what was acknowledged though the
/// node was given up meanwhile: otherwise it would have been told to connect anew. And a session
/// that is kept gets it whatever has failed, and wherever its client was.
fn is_served(
    history: &History,
    session: &Session,
    message: &Message,
    subscription: &Subscription,
) -> bool {
    let has_settled = history.settled.is_some_and(|at| message.began >= at);
    if has_settled {
        return true;
    }
    let is_kept = message.qos.min(subscription.qos) != QoS::AtMostOnce;
    if session.is_kept && is_kept && message.was_taken() {
        return true;
    }
    let stayed = session.visits.last().is_some_and(|visit| {
        let entered = history.visits[visit].entered;
        entered.is_some_and(|entered| entered <= subscription.since)
    });
    let lives = history.lives_since(session.machine, subscription.since);
    (is_kept || stayed) && lives || stayed && is_kept && message.was_taken()
}
