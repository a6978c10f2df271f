//! Checks that retained messages are linearizable. Each topic is modelled as a register: a retained
//! PUBLISH writes it and a SUBSCRIBE reads it.

use std::collections::BTreeMap;

use super::contradiction::RegisterHistory;
use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::IndexedHistory;
use crate::linearizable::unique::Access;

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    // A value is the ID of a message, or `None` before the first write.
    let mut topics = BTreeMap::<&str, RegisterHistory<Option<&str>>>::new();
    for read in &history.reads {
        let topic = topics.entry(&read.topic).or_default();
        if let Some((received_at, id)) = &read.response {
            let invoked = read.sent_at;
            let completed = Some(*received_at);
            let (client, node) = history.client_and_node(read.connection);
            let interval = format_interval(invoked, completed);
            let value = id.as_deref().unwrap_or("nothing");
            let description = format!("{client} on {node} read {value} from {interval}");
            topic.add(invoked, completed, Access::Read(id.as_deref()), description);
        }
    }
    for sent in history.messages.values().filter(|sent| sent.message.retain) {
        // A topic that was never read cannot violate linearizability.
        if let Some(topic) = topics.get_mut(sent.message.topic.as_str()) {
            let id = &sent.message.id;
            let invoked = sent.sent_at;
            let completed = sent.acknowledged_at;
            let (client, node) = history.client_and_node(sent.connection);
            let interval = format_interval(invoked, completed);
            let description = format!("{client} on {node} wrote {id} from {interval}");
            topic.add(invoked, completed, Access::Write(Some(id)), description);
        }
    }
    let mut result = CheckResult::default();
    for (name, mut topic) in topics {
        topic.add(0, Some(0), Access::Write(None), "it began empty".to_owned());
        let problem = format!("The retained message of {name} is not linearizable");
        topic.check(&mut result, name, &problem);
    }
    result
}

fn format_interval(invoked: u64, completed: Option<u64>) -> String {
    let end = completed.map_or_else(|| "an unknown time".to_owned(), format_seconds);
    format!("{} to {end}", format_seconds(invoked))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn stale_or_non_monotonic_read_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "writer", "rep1")
                .connect(2, "reader", "rep2")
                .publish_retained(1, "m1", "r")
                .acknowledge("m1")
                .publish_retained(1, "m2", "r")
        };
        let read_before_ack = script()
            .read(2, "r", "m2")
            .read(2, "r", "m2")
            .acknowledge("m2");
        assert_eq!(read_before_ack.violations(check), 0);
        let stale = script().acknowledge("m2").read(2, "r", "m1");
        let result = stale.check(check);
        assert_eq!(result.violations.len(), 1);
        let description = &result.violations[0].description;
        assert!(
            description.contains("reader on rep2 read m1"),
            "{description}"
        );
        let non_monotonic = script().read(2, "r", "m2").read(2, "r", "m1");
        assert_eq!(non_monotonic.violations(check), 1);
    }

    #[test]
    fn empty_read_is_a_violation_once_a_write_has_taken_effect() {
        let writing = Script::new()
            .connect(1, "writer", "rep1")
            .connect(2, "reader", "rep2")
            .publish_retained(1, "m1", "r");
        for (script, expected) in [
            (writing.clone(), 0),
            (writing.clone().acknowledge("m1"), 1),
            (writing.read(2, "r", "m1"), 1),
        ] {
            assert_eq!(script.read_nothing(2, "r").violations(check), expected);
        }
    }
}
