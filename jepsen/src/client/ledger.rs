//! What was asked on one connection and is not answered yet.

use std::collections::{BTreeMap, VecDeque};

use quorate_checkers::history::{Event, Receipt, Response};
use rumqttc::v5::mqttbytes::v5::{
    Packet, PubAckReason, PubRecReason, Publish, SubscribeReasonCode, UnsubAckReason,
};

use super::payload;
use crate::recorder::Recorder;

pub(super) struct Ledger {
    pub(super) recorder: Recorder,
    connection: u32,
    /// Handed over, and not sent yet.
    asked: VecDeque<Asked>,
    /// By packet id.
    flying: BTreeMap<u16, Asked>,
    /// Topics whose retained message has yet to come.
    reads: BTreeMap<String, u64>,
    /// The connection ended before a subscription was answered.
    has_lost_wish: bool,
    /// The client has ended the connection itself.
    pub(super) is_left: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Asked {
    Publish {
        operation: u64,
        qos: u8,
    },
    Subscribe {
        operation: u64,
    },
    Unsubscribe {
        operation: u64,
    },
    /// Its answer is the message that is retained.
    Read {
        topic: String,
    },
    /// Only to end a read.
    Forget,
}

impl Ledger {
    pub(super) const fn new(recorder: Recorder, connection: u32) -> Self {
        Self {
            recorder,
            connection,
            asked: VecDeque::new(),
            flying: BTreeMap::new(),
            reads: BTreeMap::new(),
            has_lost_wish: false,
            is_left: false,
        }
    }

    pub(super) fn ask(&mut self, asked: Asked) {
        self.asked.push_back(asked);
    }

    /// It is sent before all that was asked.
    pub(super) fn ask_first(&mut self, asked: Asked) {
        self.asked.push_front(asked);
    }

    /// The last one could not be handed over.
    pub(super) fn take_back(&mut self) {
        if let Some(
            Asked::Publish { operation, .. }
            | Asked::Subscribe { operation }
            | Asked::Unsubscribe { operation },
        ) = self.asked.pop_back()
        {
            self.recorder
                .fail(operation, "the connection takes no more");
        }
    }

    /// Whether the topic is not being read already.
    pub(super) fn begins_read(&self, topic: &str) -> bool {
        !self.reads.contains_key(topic)
    }

    pub(super) fn has_read(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) fn read(&mut self, topic: &str, operation: u64) {
        self.reads.insert(topic.to_owned(), operation);
    }

    /// Nothing is open, or only messages are.
    pub(super) fn is_idle(&self, is_all: bool) -> bool {
        let mut open = self.asked.iter().chain(self.flying.values());
        let may_wait = |asked| !is_all && matches!(asked, &Asked::Publish { .. });
        !self.has_lost_wish && open.all(may_wait)
    }

    /// How many messages wait for their acknowledgement.
    pub(super) fn waiting(&self) -> usize {
        self.asked.len() + self.flying.len()
    }

    /// The oldest one of those that were asked is on its way, with that packet id.
    pub(super) fn sent(&mut self, id: u16) {
        match self.asked.pop_front() {
            Some(Asked::Publish { operation, qos: 0 }) => {
                self.recorder.ok(operation, Response::Done)
            }
            Some(asked) => {
                self.flying.insert(id, asked);
            }
            None => {}
        }
    }

    /// Somebody else waits for the answer to the oldest one.
    pub(super) fn hand_on(&mut self) {
        self.asked.pop_front();
    }

    pub(super) const fn connection(&self) -> u32 {
        self.connection
    }

    /// Returns a filter that is to be unsubscribed from: what it was for has come.
    pub(super) fn hear(&mut self, packet: &Packet) -> Option<String> {
        match packet {
            Packet::Publish(publish) => return self.receive(publish),
            Packet::PubAck(ack) => {
                let is_taken = matches!(
                    ack.reason,
                    PubAckReason::Success | PubAckReason::NoMatchingSubscribers
                );
                match ack.reason {
                    PubAckReason::QuotaExceeded => self.refuse(ack.pkid),
                    _ => self.answer(ack.pkid, is_taken, &ack.reason),
                }
            }
            Packet::PubRec(ack) => {
                let is_taken = matches!(
                    ack.reason,
                    PubRecReason::Success | PubRecReason::NoMatchingSubscribers
                );
                match ack.reason {
                    PubRecReason::QuotaExceeded => self.refuse(ack.pkid),
                    _ => self.answer(ack.pkid, is_taken, &ack.reason),
                }
            }
            Packet::SubAck(ack) => {
                let is_granted = |code| matches!(code, &SubscribeReasonCode::Success(_));
                let is_granted = ack.return_codes.iter().all(is_granted);
                self.answer(ack.pkid, is_granted, &ack.return_codes);
            }
            Packet::UnsubAck(ack) => {
                let is_done = |reason| {
                    matches!(
                        reason,
                        &UnsubAckReason::Success | &UnsubAckReason::NoSubscriptionExisted
                    )
                };
                let is_done = ack.reasons.iter().all(is_done);
                self.answer(ack.pkid, is_done, &ack.reasons);
            }
            _ => {}
        }
        None
    }

    /// There is no room for the message.
    fn refuse(&mut self, id: u16) {
        if let Some(Asked::Publish { operation, .. }) = self.flying.remove(&id) {
            self.recorder.fail(operation, "there is no room for it");
        }
    }

    fn answer(&mut self, id: u16, is_granted: bool, reason: &dyn std::fmt::Debug) {
        match self.flying.remove(&id) {
            Some(
                Asked::Publish { operation, .. }
                | Asked::Subscribe { operation }
                | Asked::Unsubscribe { operation },
            ) => match is_granted {
                true => self.recorder.ok(operation, Response::Done),
                // The node may have lost its patience, and others may do it yet.
                false => self.recorder.info(operation, format!("{reason:?}")),
            },
            Some(Asked::Read { topic }) if !is_granted => {
                if let Some(operation) = self.reads.remove(&topic) {
                    self.recorder.info(operation, format!("{reason:?}"));
                }
            }
            Some(Asked::Read { .. } | Asked::Forget) | None => {}
        }
    }

    fn receive(&mut self, publish: &Publish) -> Option<String> {
        let topic = String::from_utf8_lossy(&publish.topic).into_owned();
        let id = payload::decode(&publish.payload);
        self.recorder.note(Event::Received(Receipt {
            connection: self.connection,
            id: id.clone(),
            topic: topic.clone(),
            qos: publish.qos as u8,
            retain: publish.retain,
            duplicate: publish.dup,
        }));
        let read = self.reads.remove(&topic)?;
        match publish.retain {
            true => self.recorder.ok(read, Response::Retained { message: id }),
            // It was published just now; whether it is retained yet, nobody says.
            false => self.recorder.ok(read, Response::Done),
        }
        Some(topic)
    }

    /// What is open stays so for ever.
    pub(super) fn end(&mut self, why: &str) {
        let asked = std::mem::take(&mut self.asked).into_iter();
        let flying = std::mem::take(&mut self.flying).into_values();
        for asked in asked.chain(flying) {
            self.has_lost_wish |= matches!(asked, Asked::Subscribe { .. });
            if let Asked::Publish { operation, .. }
            | Asked::Subscribe { operation }
            | Asked::Unsubscribe { operation } = asked
            {
                self.recorder.info(operation, why);
            }
        }
        for (_, operation) in std::mem::take(&mut self.reads) {
            self.recorder.info(operation, why);
        }
        if !self.is_left {
            self.is_left = true;
            self.recorder.note(Event::Ended {
                connection: self.connection,
                why: why.to_owned(),
            });
        }
    }
}
