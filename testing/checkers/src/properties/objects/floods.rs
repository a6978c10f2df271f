//! Checks that a flooded stream or queue drops and refuses only the messages of its flood. Those of
//! the *bystanders* must reach each reader from `earliest`, or some worker.
//!
//! Each case is a bystander's message in an object whose flood has paid, so a run that fills no
//! object leaves the property untested.

use std::collections::BTreeSet;

use super::{is_subscribed_at_end, must_be_stored, published_to, subscribers};
use crate::indexed::{IndexedHistory, SentMessage, Session};
use crate::objects::Object;
use crate::properties::{CheckResult, Tolerance, format_seconds};

/// A reader or a queue's workers, which must have received all that the object has kept.
struct Consumer<'a> {
    name: &'a str,
    received: BTreeSet<&'a str>,
}

pub(crate) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for object in &history.objects {
        if object.flood.is_none() {
            continue;
        }
        let consumers = consumers(history, object);
        let mut has_flood_paid = false;
        let mut cases = 0;
        for sent in published_to(history, object) {
            let cost = cost(sent, &consumers, tolerance);
            if object.is_flooded_on(&sent.message.topic) {
                has_flood_paid |= cost.is_some();
                continue;
            }
            cases += 1;
            if let Some(cost) = cost {
                let id = &sent.message.id;
                let (client, _) = history.client_and_node(sent.first_connection);
                let description = format!(
                    "In {}, {id} {cost}, although {client}, which sent it at {}, held little.",
                    object.name,
                    format_seconds(sent.sent_at),
                );
                let span = sent.sent_at..sent.rejected_at.unwrap_or(history.end);
                result.add_violation(span, &[id, client], description);
            }
        }
        if has_flood_paid {
            result.checked += cases;
        }
    }
    result
}

fn cost(sent: &SentMessage, consumers: &[Consumer<'_>], tolerance: &Tolerance) -> Option<String> {
    if sent.rejected_at.is_some() {
        return Some(String::from("was refused"));
    }
    if !must_be_stored(sent, tolerance) {
        return None;
    }
    let id = sent.message.id.as_str();
    let consumer = consumers.iter().find(|each| !each.received.contains(id))?;
    Some(format!("never reached {}", consumer.name))
}

fn consumers<'a>(history: &'a IndexedHistory, object: &'a Object) -> Vec<Consumer<'a>> {
    let mut consumers = Vec::new();
    let mut worked = BTreeSet::new();
    let mut has_worker_at_end = false;
    for (session, filter) in subscribers(history, object) {
        let is_at_end = is_subscribed_at_end(history, session);
        if object.is_queue() {
            worked.extend(received(session));
            has_worker_at_end |= is_at_end;
        } else if is_at_end && filter.start == Some(0) && filter.topics == "#" {
            consumers.push(Consumer {
                name: &session.client,
                received: received(session).collect(),
            });
        }
    }
    if has_worker_at_end {
        consumers.push(Consumer {
            name: "a worker",
            received: worked,
        });
    }
    consumers
}

fn received(session: &Session) -> impl Iterator<Item = &str> {
    let deliveries = session.from_object.iter();
    deliveries.map(|delivery| delivery.message.id.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::Source;
    use crate::properties::availability;
    use crate::script::Script;

    fn connected() -> Script {
        Script::new()
            .create(Object::flooded())
            .connect(1, "publisher", "rep1")
    }

    #[test]
    fn only_the_flood_may_be_dropped() {
        for (filter, name) in [
            ("$stream/history@earliest", "history"),
            ("$queue/alerts", "alerts"),
        ] {
            for (kept, checked, violations) in [("ab", 0, 0), ("a", 1, 0), ("b", 0, 1)] {
                let mut script = connected()
                    .publish(1, "a", &format!("{name}/0"), 1)
                    .acknowledge("a")
                    .publish(1, "b", &format!("{name}/flood"), 1)
                    .acknowledge("b")
                    .connect(2, "consumer", "rep1")
                    .subscribe(2, filter, 1);
                for id in kept.chars() {
                    script = script.receive_from(2, &id.to_string(), Source::Stream { offset: 0 });
                }
                let result = script.finish().check(check);
                assert_eq!(result.checked, checked, "{name} {kept}");
                assert_eq!(result.violations.len(), violations, "{name} {kept}");
            }
        }
    }

    #[test]
    fn only_the_flood_of_a_refusing_queue_may_be_refused() {
        for (topic, wrong_payers, unavailable) in [
            ("orders/flood", 0, 0),
            ("orders/0", 1, 1),
            ("alerts/flood", 0, 1),
        ] {
            let script = connected().publish(1, "a", topic, 1).reject("a").finish();
            assert_eq!(script.violations(check), wrong_payers, "{topic}");
            assert_eq!(script.violations(availability::check), unavailable);
        }
    }
}
