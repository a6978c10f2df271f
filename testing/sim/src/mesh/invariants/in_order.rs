//! What one connection publishes to one topic with one QoS comes in the order in which it was
//! sent. What comes again is not new, and members of a group get what others may have left.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;

use super::Invariant;
use crate::mesh::event::{Deed, Event, Observation};
use crate::mesh::history::History;

/// Who publishes what, on which connection.
type Stream = (u32, TopicName, QoS);

#[derive(Debug, Default)]
pub(super) struct InOrder {
    /// The latest message of each stream, by session.
    latest: BTreeMap<(u32, Stream), u32>,
    received: BTreeSet<(u32, u32)>,
}

impl Invariant for InOrder {
    fn name(&self) -> &'static str {
        "in order"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let Observation::Client {
            client,
            deed: Deed::Received(receipt),
        } = &event.what
        else {
            return Ok(());
        };
        let Some(sent) = history.messages.get(&receipt.message) else {
            return Err(format!(
                "client {client} got {receipt:?}, which nobody sent"
            ));
        };
        let is_new = self.received.insert((receipt.session, receipt.message));
        // Who has come between a message and its repetition gets that alone.
        let was_there = history.wanted_at(receipt, sent.began);
        let is_late = sent.is_repeated && (sent.qos != QoS::ExactlyOnce || !was_there);
        // It has come by way of the node where the client was before.
        let is_detoured =
            receipt.qos == QoS::AtMostOnce && history.has_moved_since(receipt.session, sent.began);
        let is_any = is_late || is_detoured || sent.is_for_group();
        if receipt.is_retained || is_any || !is_new {
            return Ok(());
        }
        let stream = (sent.visit, sent.topic.clone(), sent.qos);
        let latest = self.latest.entry((receipt.session, stream)).or_default();
        // A client numbers its messages as it sends them.
        if receipt.message < *latest {
            return Err(format!(
                "client {client} got {} after {latest}: {sent:?}",
                receipt.message
            ));
        }
        *latest = receipt.message;
        Ok(())
    }
}
