//! What must hold of the message log, whoever reads it, and whatever has happened to its cores.

use std::collections::BTreeMap;

use quorate_model::ids::{Epoch, Offset};
use quorate_model::message_log::{MessageBatch, PublishId};

/// What the topics of those begin with who hang up before they have an answer, and come again by
/// way of another node. Nothing is promised of their order.
pub const GOES_ELSEWHERE: &str = "again/";

/// A message of a client, and the ids under which it may come again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub topic: String,
    pub id: PublishId,
}

/// All that is known of one shard. Topics are unique.
#[derive(Debug, Default)]
pub struct LogBook {
    found: BTreeMap<Offset, String>,
    numbers: BTreeMap<String, Offset>,
    acknowledged: Vec<String>,
    /// Nobody needs those before it.
    free: Offset,
    /// Those that a client sends again, since it has no answer.
    again: Vec<Note>,
}

impl LogBook {
    /// From now on it has to be found.
    pub fn acknowledge(&mut self, note: &Note) {
        self.acknowledged.push(note.topic.clone());
    }

    pub fn send_again(&mut self, note: Note) {
        self.again.push(note);
    }

    /// Its client has gone to another node, which has it under a later epoch.
    pub fn take_again(&mut self) -> Option<Note> {
        let mut note = self.again.pop()?;
        note.id.epoch = Epoch::new(note.id.epoch.revision().next());
        Some(note)
    }

    pub fn free(&self) -> Offset {
        self.free
    }

    pub fn set_free(&mut self, before: Offset) {
        self.free = self.free.max(before);
    }

    /// A core has these messages from `from` on. It has all that others have there, and the
    /// same.
    pub fn check(&mut self, from: Offset, portion: &MessageBatch) -> Result<(), String> {
        let mut seen = BTreeMap::new();
        for message in portion.messages() {
            seen.insert(message.number, message.topic.to_owned());
        }
        // More may have become free meanwhile than was read.
        let from = from.max(self.free).min(portion.next);
        for (number, topic) in self.found.range(from..portion.next) {
            if seen.get(number) != Some(topic) {
                let there = seen.get(number);
                return Err(format!("message {number} is {topic}, and {there:?} here"));
            }
        }
        for (number, topic) in seen {
            let first = *self.numbers.entry(topic.clone()).or_insert(number);
            if first != number {
                return Err(format!("{topic} is message {first} and {number}"));
            }
            self.found.insert(number, topic);
        }
        Ok(())
    }

    /// What was acknowledged and has been found by nobody yet.
    pub fn unsettled(&self) -> Option<String> {
        let mut acknowledged = self.acknowledged.iter();
        let missing = acknowledged.find(|topic| !self.numbers.contains_key(*topic));
        missing.map(|topic| format!("nobody has found the message {topic}"))
    }

    /// The messages of each writer stand in the order in which it wrote them.
    pub fn check_order(&self) -> Result<(), String> {
        let mut last = BTreeMap::new();
        let topics = self.found.values();
        for topic in topics.filter(|topic| !topic.starts_with(GOES_ELSEWHERE)) {
            let (writer, count) = topic.rsplit_once('/').unwrap_or((topic, ""));
            let count: u64 = count.parse().unwrap_or_default();
            if let Some(before) = last.insert(writer, count)
                && before >= count
            {
                return Err(format!("{writer} wrote {count} before {before}"));
            }
        }
        Ok(())
    }
}
