//! Checks what each sink sent to the webhook receiver against what was published, and against what
//! the sink holds at the end.

use std::collections::{BTreeMap, BTreeSet};

use super::{count_rolled_back, may_be_stored_twice, must_be_stored, order_key, published_to};
use crate::history::Micros;
use crate::indexed::IndexedHistory;
use crate::objects::{Object, SinkDelivery, SinkOutcome};
use crate::properties::{CheckResult, Tolerance};
use crate::topics;

struct Sink<'a> {
    history: &'a IndexedHistory,
    object: &'a Object,
    /// Ordered by time.
    deliveries: Vec<&'a (Micros, SinkDelivery)>,
}

pub(crate) fn check_delivery(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for object in history.objects.iter().filter(|object| object.is_sink()) {
        let sink = Sink::new(history, object);
        result.excused += count_rolled_back(published_to(history, object), tolerance);
        sink.check_ids(&mut result, tolerance);
        sink.check_drained(&mut result, tolerance);
    }
    result
}

pub(crate) fn check_order(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for object in history.objects.iter().filter(|object| object.is_sink()) {
        Sink::new(history, object).check_order(&mut result);
    }
    result
}

impl<'a> Sink<'a> {
    fn new(history: &'a IndexedHistory, object: &'a Object) -> Self {
        let all = history.sink_deliveries.iter();
        let deliveries = all.filter(|(_, delivery)| delivery.sink == object.name);
        Self {
            history,
            object,
            deliveries: deliveries.collect(),
        }
    }

    fn check_ids(&self, result: &mut CheckResult, tolerance: &Tolerance) {
        let mut owners = BTreeMap::new();
        let mut first_ids = BTreeMap::new();
        for (at, delivery) in &self.deliveries {
            result.checked += 1;
            let SinkDelivery {
                id,
                stable_id,
                topic,
                ..
            } = delivery;
            let is_selected = topics::matches(&self.object.filter, topic);
            let sent = self.history.messages.get(id);
            let Some(sent) = sent.filter(|sent| is_selected && sent.message.topic == *topic) else {
                let problem = format!("was sent on {topic}, but no such message matches the sink");
                self.report(result, id, *at, &problem);
                continue;
            };
            let owner = *owners.entry(stable_id).or_insert(id);
            let first_id = *first_ids.entry(id).or_insert(stable_id);
            if owner != id {
                self.report(result, id, *at, &format!("has the same ID as {owner}"));
            } else if first_id != stable_id && !may_be_stored_twice(sent, tolerance) {
                self.report(result, id, *at, "was sent with two IDs");
            }
        }
    }

    fn check_drained(&self, result: &mut CheckResult, tolerance: &Tolerance) {
        let name = &self.object.name;
        let end = self.history.end;
        let mut dumps = self.history.queue_dumps.iter();
        let Some(dump) = dumps.find(|dump| dump.queue == *name) else {
            return;
        };
        let rejected = self.messages_with(SinkOutcome::Rejected);
        for id in &dump.dead_letters {
            if !rejected.contains(id.as_str()) {
                self.report(result, id, end, "is a dead letter, but was never rejected");
            }
        }
        if dump.waiting > 0 {
            let description = format!("{name} still holds {} messages.", dump.waiting);
            return result.add_violation(end..end, &[], description);
        }
        let accepted = self.messages_with(SinkOutcome::Accepted);
        for sent in published_to(self.history, self.object) {
            let id = &sent.message.id;
            let is_done = accepted.contains(id.as_str()) || dump.dead_letters.contains(id);
            if must_be_stored(sent, tolerance) && !is_done {
                let problem = "was acknowledged, but is neither delivered nor a dead letter";
                self.report(result, id, end, problem);
            }
        }
    }

    fn check_order(&self, result: &mut CheckResult) {
        let mut accepted = BTreeSet::new();
        let mut latest = BTreeMap::new();
        for (at, SinkDelivery { id, outcome, .. }) in &self.deliveries {
            let is_first_copy = *outcome == SinkOutcome::Accepted && accepted.insert(id);
            if is_first_copy
                && let Some(sent) = self.history.messages.get(id)
                && let Some(previous) = latest.insert(order_key(sent), sent)
            {
                result.checked += 1;
                if previous.sequence > sent.sequence {
                    let later = &previous.message.id;
                    let problem = format!("was first accepted after its publisher's later {later}");
                    self.report(result, id, *at, &problem);
                }
            }
        }
    }

    fn messages_with(&self, outcome: SinkOutcome) -> BTreeSet<&str> {
        self.deliveries
            .iter()
            .filter(|(_, delivery)| delivery.outcome == outcome)
            .map(|(_, delivery)| delivery.id.as_str())
            .collect()
    }

    fn report(&self, result: &mut CheckResult, id: &str, at: Micros, problem: &str) {
        let sent = self.history.messages.get(id);
        let start = sent.map_or(at, |sent| sent.sent_at);
        let description = format!("In {}, {id} {problem}.", self.object.name);
        result.add_violation(start..at, &[id], description);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::QueueDump;
    use crate::script::Script;

    /// Publishes `a` and `b`. A delivery such as `a7+` has the message, its stable ID, and `+` for
    /// accepted, `-` for rejected or `?` for failed.
    fn run(deliveries: &str, waiting: u64, dead_letters: &str) -> Script {
        let mut script = Script::new()
            .create(Object::sinks())
            .connect(1, "client", "rep1");
        for id in ["a", "b"] {
            script = script.publish(1, id, "hooks/0", 1).acknowledge(id);
        }
        for delivery in deliveries.split_whitespace() {
            script = script.sink_delivery(SinkDelivery {
                sink: "hooks".to_owned(),
                id: delivery[..1].to_owned(),
                stable_id: delivery[1..2].to_owned(),
                topic: "hooks/0".to_owned(),
                outcome: match &delivery[2..] {
                    "+" => SinkOutcome::Accepted,
                    "-" => SinkOutcome::Rejected,
                    _ => SinkOutcome::Failed,
                },
            });
        }
        let dump = QueueDump {
            queue: "hooks".to_owned(),
            waiting,
            dead_letters: dead_letters.split_whitespace().map(String::from).collect(),
        };
        script.queue_dump(dump).finish()
    }

    #[test]
    fn each_message_keeps_its_id_until_it_is_accepted_or_a_rejected_dead_letter() {
        for (deliveries, waiting, dead_letters, expected) in [
            ("a1? a1+ b2+ a1+", 0, "", 0),
            ("a1- b2+", 0, "a", 0),
            ("a1- b2+", 0, "", 1),
            ("a1? b2+", 0, "a", 1),
            ("a1? b2+", 0, "", 1),
            ("a1+ b2+", 1, "", 1),
            ("a1? a3+ b2+", 0, "", 1),
            ("a1+ b1+", 0, "", 1),
            ("a1+ b2+ c3+", 0, "", 1),
        ] {
            let script = run(deliveries, waiting, dead_letters);
            assert_eq!(script.violations(check_delivery), expected, "{deliveries}");
        }
    }

    #[test]
    fn only_first_accepted_copies_must_be_in_order() {
        for (deliveries, expected) in [("a1+ b2+ a1+", 0), ("b2? a1+ b2+", 0), ("a1? b2+ a1+", 1)] {
            let script = run(deliveries, 0, "");
            assert_eq!(script.violations(check_order), expected, "{deliveries}");
        }
    }
}
