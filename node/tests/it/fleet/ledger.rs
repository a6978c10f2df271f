//! Records when each message of a fleet test is acknowledged to its publisher and delivered to its
//! subscriber, and checks that the messages of a topic are delivered in order.

use std::time::Instant;

struct Message {
    topic: usize,
    /// The preceding message on the same topic.
    previous: Option<usize>,
    acked_at: Option<Instant>,
    delivered_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    /// Messages registered with [`Ledger::plan`], whether or not they have been published yet.
    pub(super) planned: usize,
    pub(super) acked: usize,
    /// Messages delivered at least once. Further deliveries count as `duplicates`.
    pub(super) delivered: usize,
    pub(super) duplicates: usize,
}

pub(super) struct Ledger {
    messages: Vec<Message>,
    /// The ID of the last message planned on each topic.
    last_by_topic: Vec<Option<usize>>,
    counts: Counts,
}

impl Ledger {
    pub(super) fn new(topics: usize) -> Self {
        Self {
            messages: Vec::new(),
            last_by_topic: vec![None; topics],
            counts: Counts::default(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// Registers the next message on `topic` and returns its ID. The order check assumes that each
    /// topic has a single publisher, which sends its messages in the order in which they were
    /// registered.
    pub(super) fn plan(&mut self, topic: usize) -> usize {
        let id = self.messages.len();
        self.messages.push(Message {
            topic,
            previous: self.last_by_topic[topic].replace(id),
            acked_at: None,
            delivered_at: None,
        });
        self.counts.planned += 1;
        id
    }

    pub(super) fn topic(&self, id: usize) -> usize {
        self.messages[id].topic
    }

    pub(super) fn record_ack(&mut self, id: usize) {
        self.messages[id].acked_at = Some(Instant::now());
        self.counts.acked += 1;
    }

    /// Records a delivery, and panics if the topic's preceding message has not been delivered. QoS
    /// 1 allows redelivery, so a duplicate is only counted.
    pub(super) fn record_delivery(&mut self, id: usize) {
        let message = &self.messages[id];
        if message.delivered_at.is_some() {
            self.counts.duplicates += 1;
            return;
        }
        if let Some(previous) = message.previous {
            assert!(
                self.messages[previous].delivered_at.is_some(),
                "topic {}: message {id} arrived, but its predecessor {previous} has not",
                message.topic
            );
        }
        self.messages[id].delivered_at = Some(Instant::now());
        self.counts.delivered += 1;
    }

    /// Returns the eventual delivery times of the messages that were acknowledged but not yet
    /// delivered at `time`. Panics if any of them has still not been delivered.
    pub(super) fn backlog_deliveries(&self, time: Instant) -> Vec<Instant> {
        self.messages
            .iter()
            .filter(|message| message.acked_at.is_some_and(|acked_at| acked_at <= time))
            .map(|message| {
                message
                    .delivered_at
                    .expect("an acknowledged message is missing")
            })
            .filter(|delivered_at| *delivered_at > time)
            .collect()
    }
}
