//! Checks that retained messages are linearizable. Each topic is modelled as a register: a retained
//! PUBLISH writes it and a SUBSCRIBE reads it.

use std::collections::BTreeMap;

use super::contradiction::RegisterHistory;
use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::IndexedHistory;
use crate::linearizable::unique::Access;

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    // A value is the ID of a message.
    let mut topics = BTreeMap::<&str, RegisterHistory<&str>>::new();
    for read in &history.reads {
        let topic = topics.entry(&read.topic).or_default();
        // Only a read that received a retained message is checked.
        if let Some((received_at, id)) = &read.response {
            let invoked = read.sent_at;
            let completed = Some(*received_at);
            let (client, node) = history.client_and_node(read.connection);
            let interval = format_interval(invoked, completed);
            let description = format!("{client} on {node} read {id} from {interval}");
            topic.add(invoked, completed, Access::Read(id.as_str()), description);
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
            topic.add(invoked, completed, Access::Write(id.as_str()), description);
        }
    }
    let mut result = CheckResult::default();
    for (name, topic) in topics {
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
}
