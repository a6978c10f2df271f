//! A history by what it is about, instead of by time.

mod parts;

use std::collections::BTreeMap;
use std::ops::Range;

pub use self::parts::{
    Connection, Fault, Leaving, Read, Request, Sent, Session, Subscription, View, Wish,
};
use crate::history::{
    Action, Census, Entry, Event, FaultEffect, Message, Micros, Phase, Response, Stage,
};

#[derive(Debug, Default)]
pub struct IndexedHistory {
    pub connections: BTreeMap<u32, Connection>,
    pub sessions: Vec<Session>,
    /// By their ids.
    pub messages: BTreeMap<String, Sent>,
    /// For subscriptions.
    pub requests: Vec<Request>,
    pub reads: Vec<Read>,
    pub faults: Vec<Fault>,
    pub views: Vec<View>,
    pub censuses: Vec<Census>,
    /// Nodes that ended by themselves, and how.
    pub crashes: Vec<(Micros, String, String)>,
    /// What operators have said, and why it was not done.
    pub commands: Vec<(Micros, String, Option<String>)>,
    pub phases: BTreeMap<Phase, Micros>,
    /// The time of the last entry.
    pub end: Micros,
    /// How much clients have asked for.
    pub operations_begun: usize,
    pub operations_done: usize,
    operations: BTreeMap<u64, Operation>,
    /// The last operation that has ended a filter's subscription on a connection.
    unsubscribed: BTreeMap<(u32, String), u64>,
    /// The session of each client that a next connection may go on with.
    latest: BTreeMap<String, usize>,
    /// By their numbers in the history.
    fault_places: BTreeMap<u32, usize>,
}

#[derive(Debug)]
enum Operation {
    Connect(u32),
    Subscribe {
        request: usize,
        qos: u8,
    },
    Unsubscribe {
        connection: u32,
        filter: String,
        asked: Micros,
    },
    Publish(String),
    Read(usize),
    /// Its answer changes nothing.
    Other,
}

impl IndexedHistory {
    pub fn of(entries: &[Entry]) -> Self {
        let mut story = Self::default();
        for entry in entries {
            if story.phase(Phase::Stopped).is_some() {
                break;
            }
            let is_over = story.phase(Phase::Over).is_some();
            // Clients end after that. Nodes are stopped, and should not fall over even then.
            if !is_over || matches!(entry.event, Event::Crashed { .. }) {
                story.take(entry.at, &entry.event);
            }
            if !is_over {
                story.end = story.end.max(entry.at);
            }
        }
        for session in &mut story.sessions {
            // What an older connection got was sent before, whichever was read first.
            let receipts = &mut session.receipts;
            receipts.sort_by_key(|(_, receipt)| receipt.connection);
        }
        for fault in &mut story.faults {
            fault.span.end = fault.span.end.min(story.end);
        }
        story
    }

    fn take(&mut self, at: Micros, event: &Event) {
        match event {
            Event::Invoke { operation, action } => {
                self.operations_begun += 1;
                let begun = self.begin(at, *operation, action);
                self.operations.insert(*operation, begun);
            }
            Event::Ok { operation, answer } => {
                self.operations_done += 1;
                self.complete(at, *operation, answer);
            }
            Event::Again {
                operation,
                connection,
            } => {
                if let Some(Operation::Publish(id)) = self.operations.get(operation)
                    && let Some(sent) = self.messages.get_mut(id)
                {
                    let node = |it: &u32| self.connections.get(it).map(|it| &it.node);
                    sent.has_moved |= node(&sent.connection) != node(connection);
                    sent.repeated = Some(at);
                    sent.connection = *connection;
                }
            }
            Event::Received(receipt) => {
                if let Some(session) = self.session_of(receipt.connection) {
                    session.receipts.push((at, receipt.clone()));
                }
            }
            Event::Ended { connection, .. } => self.leave(at, *connection, Leaving::Ended),
            Event::Fault { fault, stage } => self.take_fault(at, *fault, stage),
            Event::View {
                node,
                revision,
                digest,
            } => self.views.push(View {
                at,
                node: node.clone(),
                revision: *revision,
                digest: digest.clone(),
            }),
            Event::Phase(phase) => {
                self.phases.insert(*phase, at);
            }
            Event::Census(census) => self.censuses.push(census.clone()),
            Event::Crashed { node, how } => {
                self.crashes.push((at, node.clone(), how.clone()));
            }
            Event::Command { what, refusal } => {
                self.commands.push((at, what.clone(), refusal.clone()));
            }
            // What was refused may have happened before the refusal was made up.
            Event::Fail { operation, .. } => {
                if let Some(Operation::Publish(id)) = self.operations.get(operation)
                    && let Some(sent) = self.messages.get_mut(id)
                {
                    sent.refused = Some(at);
                }
            }
            Event::Began { .. }
            | Event::Info { .. }
            | Event::Up { .. }
            | Event::Down { .. }
            | Event::Leader { .. } => {}
        }
    }

    fn begin(&mut self, at: Micros, number: u64, action: &Action) -> Operation {
        match action {
            Action::Connect {
                connection,
                client,
                node,
                is_lasting,
                will,
            } => {
                self.connections.insert(
                    *connection,
                    Connection {
                        client: client.clone(),
                        node: node.clone(),
                        is_lasting: *is_lasting,
                        asked: at,
                        entered: None,
                        left: None,
                        session: None,
                        session_present: false,
                    },
                );
                if let Some(will) = will {
                    self.send(at, *connection, will, true);
                }
                if !is_lasting {
                    self.end_session(at, client);
                }
                Operation::Connect(*connection)
            }
            Action::Subscribe {
                connection,
                filter,
                qos,
            } => {
                self.wish(at, *connection, filter);
                self.requests.push(Request {
                    connection: *connection,
                    filter: filter.clone(),
                    began: at,
                    granted: None,
                });
                Operation::Subscribe {
                    request: self.requests.len() - 1,
                    qos: *qos,
                }
            }
            Action::Unsubscribe { connection, filter } => {
                if let Some(session) = self.session_of(*connection) {
                    session.unsubscribe(at, filter);
                }
                let place = (*connection, filter.clone());
                self.unsubscribed.insert(place, number);
                Operation::Unsubscribe {
                    connection: *connection,
                    filter: filter.clone(),
                    asked: at,
                }
            }
            Action::Publish {
                connection,
                message,
            } => {
                self.send(at, *connection, message, false);
                Operation::Publish(message.id.clone())
            }
            Action::Read { connection, topic } => {
                let session = self.session_of(*connection);
                // It may be read again and again, and is wanted as long.
                if !session.is_some_and(|session| session.wishes_for(topic)) {
                    self.wish(at, *connection, topic);
                }
                self.reads.push(Read {
                    connection: *connection,
                    topic: topic.clone(),
                    began: at,
                    answer: None,
                });
                Operation::Read(self.reads.len() - 1)
            }
            Action::Part { connection } => {
                self.leave(at, *connection, Leaving::Parted);
                Operation::Other
            }
            Action::Break { connection } => {
                self.leave(at, *connection, Leaving::Broken);
                Operation::Other
            }
        }
    }

    fn send(&mut self, at: Micros, connection: u32, message: &Message, is_will: bool) {
        let sent = Sent {
            message: message.clone(),
            connection,
            number: self.messages.len(),
            began: at,
            acknowledged: None,
            refused: None,
            is_will,
            repeated: None,
            has_moved: false,
        };
        self.messages.insert(message.id.clone(), sent);
    }

    fn wish(&mut self, at: Micros, connection: u32, filter: &str) {
        if let Some(session) = self.session_of(connection) {
            session.wishes.push(Wish {
                filter: filter.to_owned(),
                since: at,
                until: None,
            });
        }
    }

    fn complete(&mut self, at: Micros, number: u64, answer: &Response) {
        // A message may be sent again after it was acknowledged, so operations are kept.
        let Some(operation) = self.operations.get(&number) else {
            return;
        };
        match (operation, answer) {
            (Operation::Connect(connection), Response::Entered { session_present }) => {
                self.enter(at, *connection, *session_present);
            }
            (Operation::Subscribe { request, qos }, _) => {
                let (request, qos) = (&mut self.requests[*request], *qos);
                request.granted = Some(at);
                let (connection, filter) = (request.connection, request.filter.clone());
                let ended = self.unsubscribed.get(&(connection, filter.clone()));
                if ended.is_some_and(|ended| *ended > number) {
                    return;
                }
                if let Some(session) = self.session_of(connection) {
                    // The same filter again replaces what there was.
                    session.unsubscribe(at, &filter);
                    session.subscriptions.push(Subscription {
                        filter,
                        qos,
                        since: at,
                        until: None,
                    });
                }
            }
            (
                Operation::Unsubscribe {
                    connection,
                    filter,
                    asked,
                },
                _,
            ) => {
                let (connection, filter, asked) = (*connection, filter.clone(), *asked);
                if let Some(session) = self.session_of(connection) {
                    let wishes = session.wishes.iter_mut();
                    let ended = wishes.filter(|it| it.filter == filter && it.since <= asked);
                    ended.for_each(|wish| wish.until = wish.until.or(Some(at)));
                }
            }
            (Operation::Publish(id), _) => {
                if let Some(sent) = self.messages.get_mut(id) {
                    sent.acknowledged = Some(at).filter(|_| sent.message.qos > 0);
                }
            }
            (Operation::Read(read), Response::Retained { message }) => {
                self.reads[*read].answer = Some((at, message.clone()));
            }
            _ => {}
        }
    }

    fn enter(&mut self, at: Micros, number: u32, session_present: bool) {
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        connection.entered = Some(at);
        let client = connection.client.clone();
        let node = connection.node.clone();
        let is_lasting = connection.is_lasting;
        let former = self.latest.get(&client).filter(|_| session_present);
        let session = match former {
            Some(session) => *session,
            None => {
                self.end_session(at, &client);
                self.sessions.push(Session {
                    client: client.clone(),
                    node: node.clone(),
                    is_lasting,
                    connections: Vec::new(),
                    subscriptions: Vec::new(),
                    wishes: Vec::new(),
                    receipts: Vec::new(),
                    ended: None,
                });
                self.sessions.len() - 1
            }
        };
        self.latest.insert(client, session);
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.session = Some(session);
            connection.session_present = session_present;
        }
        let session = &mut self.sessions[session];
        session.node = node;
        session.connections.push(number);
    }

    fn end_session(&mut self, at: Micros, client: &str) {
        if let Some(session) = self.latest.remove(client) {
            self.sessions[session].ended.get_or_insert(at);
        }
    }

    fn session_of(&mut self, connection: u32) -> Option<&mut Session> {
        let session = self.connections.get(&connection)?.session?;
        Some(&mut self.sessions[session])
    }

    fn leave(&mut self, at: Micros, connection: u32, how: Leaving) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.left.get_or_insert((at, how));
        }
    }

    fn take_fault(&mut self, at: Micros, number: u32, stage: &Stage) {
        if let Stage::Begins { what, nodes, harm } = stage {
            self.fault_places.insert(number, self.faults.len());
            self.faults.push(Fault {
                what: what.clone(),
                nodes: nodes.clone(),
                harm: *harm,
                span: at..Micros::MAX,
                evidence: None,
            });
        }
        let Some(place) = self.fault_places.get(&number) else {
            return;
        };
        let fault = &mut self.faults[*place];
        match stage {
            Stage::Begins { .. } => {}
            Stage::Bites { evidence } => fault.evidence = Some(evidence.clone()),
            Stage::Ends => fault.span.end = at,
        }
    }

    pub fn phase(&self, phase: Phase) -> Option<Micros> {
        self.phases.get(&phase).copied()
    }

    pub fn connection_of(&self, sent: &Sent) -> Option<&Connection> {
        self.connections.get(&sent.connection)
    }

    /// Faults that keep any of those nodes from their work, and what comes of them for `aftermath`
    /// more. With `FaultEffect::Delay`, work goes on.
    pub fn troubles<'a>(
        &'a self,
        nodes: &'a [&'a str],
        within: Range<Micros>,
        aftermath: Micros,
    ) -> impl Iterator<Item = &'a Fault> {
        self.faults.iter().filter(move |fault| {
            let is_then = fault.span.start < within.end
                && within.start < fault.span.end.saturating_add(aftermath);
            is_then
                && fault.harm != FaultEffect::None
                && fault
                    .nodes
                    .iter()
                    .any(|node| nodes.contains(&node.as_str()))
        })
    }

    /// Whether the disk of some node is full, or was so until `aftermath` ago.
    pub fn has_full_disk(&self, at: Micros, aftermath: Micros) -> bool {
        let mut faults = self.faults.iter().filter(|it| it.what.ends_with("is full"));
        faults.any(|it| it.span.start <= at && at < it.span.end.saturating_add(aftermath))
    }

    /// Whether one of those nodes has lost what it had, or did not hear of others.
    pub fn is_struck(&self, nodes: &[&str], within: Range<Micros>, aftermath: Micros) -> bool {
        let mut troubles = self.troubles(nodes, within, aftermath);
        troubles.any(|it| it.harm != FaultEffect::Delay)
    }
}

#[cfg(test)]
mod tests {
    use crate::script::Script;

    #[test]
    fn who_unsubscribes_before_the_answer_has_no_subscription() {
        let script = Script::new().enter(1, "hasty", "rep1");
        let script = script.subscribe_and_unsubscribe(1, "t");
        let subscriptions = &script.story().sessions[0].subscriptions;
        assert!(subscriptions.is_empty(), "{subscriptions:?}");
    }
}
