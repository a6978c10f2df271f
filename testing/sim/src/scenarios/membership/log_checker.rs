//! Compares what all cores read from one shard of the message log: they must agree on the message
//! at each offset, no message may be stored twice, no acknowledged message may be lost, and each
//! writer's messages must stay in order.

use std::collections::BTreeMap;

use quorate_model::ids::{Epoch, Offset};
use quorate_model::message_log::{MessageBatch, PublishId};

/// Topic prefix of messages whose publisher disconnects before the acknowledgement and retransmits
/// through another node. Their order is not checked.
pub const RETRANSMIT_PREFIX: &str = "again/";

/// A test message: its unique topic, of the form `<writer>/<sequence>`, and the ID by which the log
/// deduplicates retransmissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestMessage {
    pub topic: String,
    pub id: PublishId,
}

/// Everything written to and read from the shard. Messages are identified by their topics.
#[derive(Debug, Default)]
pub struct LogChecker {
    topic_by_offset: BTreeMap<Offset, String>,
    offset_by_topic: BTreeMap<String, Offset>,
    acknowledged: Vec<String>,
    /// Messages before this offset may have been trimmed.
    trim_offset: Offset,
    /// Unacknowledged messages waiting to be retransmitted.
    retransmissions: Vec<TestMessage>,
}

impl LogChecker {
    /// Records an acknowledged message, which some core must eventually read back.
    pub fn acknowledge(&mut self, message: &TestMessage) {
        self.acknowledged.push(message.topic.clone());
    }

    pub fn queue_retransmission(&mut self, message: TestMessage) {
        self.retransmissions.push(message);
    }

    /// Takes a message to retransmit, and advances the epoch in its ID as if the publishing client
    /// had reconnected to another node.
    pub fn take_retransmission(&mut self) -> Option<TestMessage> {
        let mut message = self.retransmissions.pop()?;
        message.id.epoch = Epoch::new(message.id.epoch.revision().next());
        Some(message)
    }

    pub fn trim_offset(&self) -> Offset {
        self.trim_offset
    }

    pub fn advance_trim_offset(&mut self, before: Offset) {
        self.trim_offset = self.trim_offset.max(before);
    }

    /// Checks that `batch`, which a core read starting at offset `from`, agrees with all earlier
    /// reads. Then records its messages.
    pub fn check_read(&mut self, from: Offset, batch: &MessageBatch) -> Result<(), String> {
        let mut batch_topics = BTreeMap::new();
        for message in batch.messages() {
            batch_topics.insert(message.offset, message.topic.to_owned());
        }
        // The batch ends before `batch.next`, where the next read would start. The log may have
        // been trimmed further since this read started.
        let from = from.max(self.trim_offset).min(batch.next);
        for (offset, topic) in self.topic_by_offset.range(from..batch.next) {
            if batch_topics.get(offset) != Some(topic) {
                let actual = batch_topics.get(offset);
                return Err(format!(
                    "expected {topic} at offset {offset}, read {actual:?}"
                ));
            }
        }
        for (offset, topic) in batch_topics {
            let first_offset = *self.offset_by_topic.entry(topic.clone()).or_insert(offset);
            if first_offset != offset {
                return Err(format!(
                    "{topic} is stored twice, at offsets {first_offset} and {offset}"
                ));
            }
            self.topic_by_offset.insert(offset, topic);
        }
        Ok(())
    }

    /// Describes an acknowledged message that no core has read yet, if there is one.
    pub fn find_unread(&self) -> Option<String> {
        let mut acknowledged = self.acknowledged.iter();
        let missing = acknowledged.find(|topic| !self.offset_by_topic.contains_key(*topic));
        missing.map(|topic| format!("acknowledged message {topic} has not been read"))
    }

    /// Checks that each writer's messages are stored in the order in which they were written.
    pub fn check_order(&self) -> Result<(), String> {
        let mut last_sequence = BTreeMap::new();
        let topics = self.topic_by_offset.values();
        for topic in topics.filter(|topic| !topic.starts_with(RETRANSMIT_PREFIX)) {
            let (writer, sequence) = topic.rsplit_once('/').unwrap_or((topic, ""));
            let sequence: u64 = sequence.parse().unwrap_or_default();
            if let Some(previous) = last_sequence.insert(writer, sequence)
                && previous >= sequence
            {
                return Err(format!(
                    "{writer}: message {sequence} is stored after {previous}"
                ));
            }
        }
        Ok(())
    }
}
