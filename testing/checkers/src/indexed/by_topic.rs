//! Finds the messages that match a topic filter without testing every topic of a run.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::SentMessage;
use crate::topics;

/// The messages of each topic are in the order in which they were sent.
pub(crate) struct MessagesByTopic<'a>(BTreeMap<&'a str, Vec<&'a SentMessage>>);

impl<'a> MessagesByTopic<'a> {
    pub(crate) fn new(messages: impl Iterator<Item = &'a SentMessage>) -> Self {
        let mut by_topic = BTreeMap::<&str, Vec<&SentMessage>>::new();
        for sent in messages {
            by_topic.entry(&sent.message.topic).or_default().push(sent);
        }
        for messages in by_topic.values_mut() {
            messages.sort_unstable_by_key(|sent| sent.sequence);
        }
        Self(by_topic)
    }

    /// Tests only the topics that begin with the levels before the filter's first wildcard.
    pub(crate) fn matching(&self, filter: &str) -> Vec<(&'a str, &[&'a SentMessage])> {
        let plain = topics::split_shared(filter).map_or(filter, |(_, filter)| filter);
        let literal = plain.split(['+', '#']).next().unwrap_or_default();
        // `a/#` also matches `a`.
        let prefix = literal.trim_end_matches('/');
        self.0
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(|(topic, _)| topic.starts_with(prefix))
            .filter(|(topic, _)| topics::matches(filter, topic))
            .map(|(topic, messages)| (*topic, messages.as_slice()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn finds_exactly_the_matching_topics() {
        let names = ["a", "a/b", "a/b/c", "ab", "b/b"];
        let script = names.iter().fold(Script::new(), |script, name| {
            script.publish(1, name, name, 1)
        });
        let history = script.to_history();
        let index = MessagesByTopic::new(history.messages.values());
        for filter in ["a", "a/#", "a/+", "+/b", "#", "$share/g/a/b", "c"] {
            let found: Vec<&str> = index.matching(filter).iter().map(|found| found.0).collect();
            let mut expected = names.to_vec();
            expected.retain(|name| topics::matches(filter, name));
            assert_eq!(found, expected, "{filter}");
        }
    }
}
