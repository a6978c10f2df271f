//! Of what a story is made.

use std::ops::Range;

use crate::history::{FaultEffect, Message, Micros, Receipt};
use crate::topics;

#[derive(Debug)]
pub struct Connection {
    pub client: String,
    pub node: String,
    pub is_lasting: bool,
    pub asked: Micros,
    pub entered: Option<Micros>,
    pub left: Option<(Micros, Leaving)>,
    /// Set when it has entered.
    pub session: Option<usize>,
    /// As the node said.
    pub session_present: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leaving {
    /// The client said goodbye.
    Parted,
    /// The client was gone without a word.
    Broken,
    /// The node or the network ended it.
    Ended,
}

/// What a node keeps for a client, over one connection or several.
#[derive(Debug)]
pub struct Session {
    pub client: String,
    pub node: String,
    pub is_lasting: bool,
    pub connections: Vec<u32>,
    pub subscriptions: Vec<Subscription>,
    /// Whatever was granted of them.
    pub wishes: Vec<Wish>,
    pub receipts: Vec<(Micros, Receipt)>,
    /// When the client began another one, or ended this one.
    pub ended: Option<Micros>,
}

#[derive(Debug)]
pub struct Subscription {
    pub filter: String,
    pub qos: u8,
    /// When it was acknowledged.
    pub since: Micros,
    /// When it was asked to end.
    pub until: Option<Micros>,
}

/// What a client may get.
#[derive(Debug, Clone)]
pub struct Wish {
    pub filter: String,
    /// When it was asked for.
    pub since: Micros,
    /// When the end of it was acknowledged.
    pub until: Option<Micros>,
}

#[derive(Debug)]
pub struct Sent {
    pub message: Message,
    pub connection: u32,
    /// Counted over all messages, in the order in which they were sent.
    pub number: usize,
    pub began: Micros,
    /// Never, if its QoS is 0.
    pub acknowledged: Option<Micros>,
    /// The cluster would not take it.
    pub refused: Option<Micros>,
    pub is_will: bool,
    /// When the client sent it once more.
    pub repeated: Option<Micros>,
    /// That was to another node.
    pub has_moved: bool,
}

#[derive(Debug)]
pub struct Request {
    pub connection: u32,
    pub filter: String,
    pub began: Micros,
    pub granted: Option<Micros>,
}

#[derive(Debug)]
pub struct Read {
    pub connection: u32,
    pub topic: String,
    pub began: Micros,
    pub answer: Option<(Micros, String)>,
}

#[derive(Debug)]
pub struct Fault {
    pub what: String,
    pub nodes: Vec<String>,
    pub harm: FaultEffect,
    pub span: Range<Micros>,
    pub evidence: Option<String>,
}

#[derive(Debug)]
pub struct View {
    pub at: Micros,
    pub node: String,
    pub revision: u64,
    pub digest: String,
}

impl Session {
    pub(super) fn wishes_for(&self, filter: &str) -> bool {
        let mut wishes = self.wishes.iter();
        wishes.any(|wish| wish.filter == filter && wish.until.is_none())
    }

    pub(super) fn unsubscribe(&mut self, at: Micros, filter: &str) {
        let current = self.subscriptions.iter_mut();
        for subscription in current.filter(|it| it.filter == filter && it.until.is_none()) {
            subscription.until = Some(at);
        }
    }
}

impl Subscription {
    pub fn group(&self) -> Option<&str> {
        topics::group(&self.filter).map(|(group, _)| group)
    }

    pub fn wants(&self, topic: &str) -> bool {
        topics::matches(&self.filter, topic)
    }
}

impl Wish {
    pub fn covers(&self, sent: &Sent, received: Micros) -> bool {
        let is_then = self.since <= received && self.until.is_none_or(|until| sent.began <= until);
        is_then && topics::matches(&self.filter, &sent.message.topic)
    }
}
