//! Checks that retained messages are linearizable. Each topic is modelled as a register: a retained
//! PUBLISH writes it and a SUBSCRIBE reads it.

use std::collections::BTreeMap;

use super::contradiction::find_contradiction;
use super::{CheckResult, format_seconds};
use crate::indexed::{IndexedHistory, RetainedRead, SentMessage};
use crate::linearizable::Span;
use crate::linearizable::unique::Access;

/// The writes and reads of one topic, each with a description for reports.
#[derive(Default)]
struct TopicRegister<'a> {
    /// Each operation with its start and end time. A value is the ID of a message.
    spans: Vec<Span<Access<&'a str>>>,
    descriptions: Vec<String>,
}

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    let mut topics = BTreeMap::<&str, TopicRegister<'_>>::new();
    for read in &history.reads {
        topics
            .entry(&read.topic)
            .or_default()
            .add_read(history, read);
    }
    for sent in history.messages.values().filter(|sent| sent.message.retain) {
        // A topic that was never read cannot violate linearizability.
        if let Some(topic) = topics.get_mut(sent.message.topic.as_str()) {
            topic.add_write(history, sent);
        }
    }
    let mut result = CheckResult::default();
    for (name, topic) in topics {
        result.checked += topic.spans.len() as u64;
        if let Some((span, counterexample)) = find_contradiction(&topic.spans, &topic.descriptions)
        {
            let description =
                format!("The retained message of {name} is not linearizable: {counterexample}.");
            result.add_violation(span, &[name], description);
        }
    }
    result
}

impl<'a> TopicRegister<'a> {
    fn add_write(&mut self, history: &IndexedHistory, sent: &'a SentMessage) {
        // An unacknowledged write has no end time: it may take effect at any later time, or never.
        let completed = sent.acknowledged_at;
        self.spans.push(Span {
            invoked: sent.sent_at,
            completed,
            step: Access::Write(&sent.message.id),
        });
        let publisher = history.publisher_connection(sent);
        let (client, node) = publisher.map_or(("?", "?"), |connection| {
            (&connection.client, &connection.node)
        });
        self.descriptions.push(format!(
            "{client} on {node} wrote {} from {}",
            sent.message.id,
            format_interval(sent.sent_at, completed)
        ));
    }

    fn add_read(&mut self, history: &IndexedHistory, read: &'a RetainedRead) {
        // Only a read that received a retained message is checked.
        let Some((received_at, message_id)) = &read.response else {
            return;
        };
        self.spans.push(Span {
            invoked: read.sent_at,
            completed: Some(*received_at),
            step: Access::Read(message_id),
        });
        let reader = history.connections.get(&read.connection);
        let (client, node) = reader.map_or(("?", "?"), |connection| {
            (&connection.client, &connection.node)
        });
        self.descriptions.push(format!(
            "{client} on {node} read {message_id} from {}",
            format_interval(read.sent_at, Some(*received_at))
        ));
    }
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
        // A `Script` builds a history step by step: `connect(connection, client, node)`,
        // `publish_retained(connection, message, topic)` and `read(connection, topic, message)`,
        // whose last argument is the message that the read returns.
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
        assert_eq!(check(&read_before_ack.to_history()).violations.len(), 0);
        let stale = script().acknowledge("m2").read(2, "r", "m1");
        let result = check(&stale.to_history());
        assert_eq!(result.violations.len(), 1);
        let description = &result.violations[0].description;
        assert!(
            description.contains("reader on rep2 read m1"),
            "{description}"
        );
        let non_monotonic = script().read(2, "r", "m2").read(2, "r", "m1");
        assert_eq!(check(&non_monotonic.to_history()).violations.len(), 1);
    }
}
