//! A retained message is a register: publishing writes it, subscribing reads it.

use std::collections::BTreeMap;

use super::contradiction::contradiction;
use super::{CheckResult, seconds};
use crate::linearizable::Span;
use crate::linearizable::unique::Access;
use crate::story::{IndexedHistory, Read, Sent};

/// Writes and reads of one topic.
#[derive(Default)]
struct Topic<'a> {
    spans: Vec<Span<Access<&'a str>>>,
    tales: Vec<String>,
}

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut topics = BTreeMap::<&str, Topic<'_>>::new();
    for read in &story.reads {
        topics.entry(&read.topic).or_default().read(story, read);
    }
    for sent in story.messages.values().filter(|it| it.message.retain) {
        if let Some(topic) = topics.get_mut(sent.message.topic.as_str()) {
            topic.write(story, sent);
        }
    }
    let mut judgement = CheckResult::default();
    for (name, topic) in topics {
        judgement.checked += topic.spans.len() as u64;
        if let Some((span, tale)) = contradiction(&topic.spans, &topic.tales) {
            let what = format!("No order explains what was read from {name}: {tale}.");
            judgement.fault(span, &[name], what);
        }
    }
    judgement
}

impl<'a> Topic<'a> {
    fn write(&mut self, story: &IndexedHistory, sent: &'a Sent) {
        let completed = sent.acknowledged;
        self.spans.push(Span {
            invoked: sent.began,
            completed,
            step: Access::Write(&sent.message.id),
        });
        let publisher = story.connection_of(sent);
        let (client, node) = publisher.map_or(("?", "?"), |it| (&it.client, &it.node));
        self.tales.push(format!(
            "{client} on {node} wrote {} from {}",
            sent.message.id,
            until(sent.began, completed)
        ));
    }

    fn read(&mut self, story: &IndexedHistory, read: &'a Read) {
        let Some((at, message)) = &read.answer else {
            return;
        };
        self.spans.push(Span {
            invoked: read.began,
            completed: Some(*at),
            step: Access::Read(message),
        });
        let reader = story.connections.get(&read.connection);
        let (client, node) = reader.map_or(("?", "?"), |it| (&it.client, &it.node));
        self.tales.push(format!(
            "{client} on {node} read {message} from {}",
            until(read.began, Some(*at))
        ));
    }
}

fn until(began: u64, completed: Option<u64>) -> String {
    let end = completed.map_or_else(|| "an unknown time".to_owned(), seconds);
    format!("{} to {end}", seconds(began))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn an_old_value_after_a_new_one_is_found() {
        let script = || {
            Script::new()
                .enter(1, "writer", "rep1")
                .enter(2, "reader", "rep2")
                .retain(1, "m1", "r")
                .acknowledge("m1")
                .retain(1, "m2", "r")
        };
        let late = script()
            .read(2, "r", "m2")
            .read(2, "r", "m2")
            .acknowledge("m2");
        assert_eq!(check(&late.story()).violations.len(), 0);
        let stale = script().acknowledge("m2").read(2, "r", "m1");
        let judgement = check(&stale.story());
        assert_eq!(judgement.violations.len(), 1);
        let what = &judgement.violations[0].what;
        assert!(what.contains("reader on rep2 read m1"), "{what}");
        let back = script().read(2, "r", "m2").read(2, "r", "m1");
        assert_eq!(check(&back.story()).violations.len(), 1);
    }
}
