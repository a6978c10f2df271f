//! Aggregates derived from the retained message table: its total size and an index by expiry time.

use std::collections::BTreeSet;

use crate::ids::Timestamp;
use crate::retained::Retained;
use crate::topic::name::TopicName;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedTotals {
    bytes: u64,
    /// The topics of the messages that have an expiry time, ordered by that time.
    by_expiry: BTreeSet<(Timestamp, TopicName)>,
}

impl RetainedTotals {
    pub(crate) fn from_rows<'a>(rows: impl Iterator<Item = (&'a TopicName, &'a Retained)>) -> Self {
        let mut totals = Self::default();
        rows.for_each(|(topic, retained)| totals.add(topic, retained));
        totals
    }

    pub(crate) fn add(&mut self, topic: &TopicName, retained: &Retained) {
        self.bytes += retained.size(topic);
        if let Some(expires) = retained.message.expires {
            self.by_expiry.insert((expires, topic.clone()));
        }
    }

    pub(crate) fn remove(&mut self, topic: &TopicName, retained: &Retained) {
        self.bytes -= retained.size(topic);
        if let Some(expires) = retained.message.expires {
            self.by_expiry.remove(&(expires, topic.clone()));
        }
    }

    /// The total size of all retained messages, as counted towards their limit.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The topics of the messages that expire before `time`, earliest first.
    pub(crate) fn expired_before(&self, time: Timestamp) -> impl Iterator<Item = &TopicName> {
        let entries = self.by_expiry.iter();
        entries
            .take_while(move |(expires, _)| *expires < time)
            .map(|(_, topic)| topic)
    }
}
