//! Turns the chronological event list of a fault-injection test run into an [`IndexedHistory`],
//! which groups the events by connection, session, message and fault for the property checkers.
//!
//! A session records each subscription as two periods. The one in `subscriptions` lasts from SUBACK
//! to UNSUBSCRIBE, when messages *must* arrive. The one in `requested_filters` lasts from SUBSCRIBE
//! to UNSUBACK, when messages *may* arrive.

mod by_topic;
mod records;
mod rights;

use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) use self::by_topic::MessagesByTopic;
pub use self::records::{
    CloseReason, Connection, Fault, ObjectDelivery, RequestedFilter, RetainedRead, SentMessage,
    Session, SubscribeRequest, Subscription, View,
};
pub use self::rights::Rights;
use crate::history::{
    Action, Entry, Event, FaultEffect, FaultStage, Message, Micros, Phase, Response, RightChange,
    StateDump,
};
use crate::objects::{Object, QueueDump, SinkDelivery, split_delayed};

/// The history of a run, grouped by subject.
#[derive(Debug, Default)]
pub struct IndexedHistory {
    /// By connection ID.
    pub connections: BTreeMap<u32, Connection>,
    pub sessions: Vec<Session>,
    /// Published messages and wills, by message ID.
    pub messages: BTreeMap<String, SentMessage>,
    pub subscribe_requests: Vec<SubscribeRequest>,
    pub reads: Vec<RetainedRead>,
    pub rights: Rights,
    /// The value of `sessions.max_log_bytes`, if the run is meant to reach it.
    pub log_limit: Option<u64>,
    pub objects: Vec<Object>,
    pub queue_dumps: Vec<QueueDump>,
    pub sink_deliveries: Vec<(Micros, SinkDelivery)>,
    pub faults: Vec<Fault>,
    /// For each node, the times at which a probe found it ready, in ascending order.
    pub ready_at: BTreeMap<String, Vec<Micros>>,
    /// The periods in which the test machine was starved. Ordered and disjoint.
    pub starved: Vec<Range<Micros>>,
    /// When cores first became voters. Any other core has been one from the start.
    pub promotions: BTreeMap<String, Micros>,
    pub views: Vec<View>,
    pub state_dumps: Vec<StateDump>,
    /// Time, node and cause of each unexpected node exit.
    pub crashes: Vec<(Micros, String, String)>,
    /// Time, description and error (if it failed) of each admin command.
    pub admin_commands: Vec<(Micros, String, Option<String>)>,
    /// The start time of each phase that the run reached.
    pub phases: BTreeMap<Phase, Micros>,
    /// The time at which the run finished or was aborted, or else of the last entry.
    pub end: Micros,
    pub operations_invoked: usize,
    pub operations_succeeded: usize,
    /// Every invoked operation, by operation ID. IDs increase in order of invocation.
    operations: BTreeMap<u64, Operation>,
    /// The ID of the latest UNSUBSCRIBE operation for each connection and filter.
    last_unsubscribe: BTreeMap<(u32, String), u64>,
    /// For each client ID, the index of the session that its next connection may resume.
    resumable_sessions: BTreeMap<String, usize>,
    /// The ID of each client's latest connection attempt.
    latest_attempts: BTreeMap<String, u32>,
    /// Maps a fault ID to its index in `faults`.
    fault_indices: BTreeMap<u32, usize>,
}

/// What to update when an invoked operation completes.
#[derive(Debug)]
enum Operation {
    /// Contains the connection ID.
    Connect(u32),
    /// Contains the index in `subscribe_requests`.
    Subscribe(usize),
    Unsubscribe {
        connection: u32,
        filter: String,
        sent_at: Micros,
    },
    /// Contains the message ID.
    Publish(String),
    /// Contains the index in `reads`.
    Read(usize),
    /// Contains the index in `rights`.
    ChangeRight(usize, RightChange),
    /// An operation whose response needs no handling.
    Other,
}

impl IndexedHistory {
    pub fn from_entries(entries: &[Entry]) -> Self {
        let mut history = Self::default();
        for entry in entries {
            if history.phase(Phase::Aborted).is_some() {
                break;
            }
            let is_finished = history.phase(Phase::Finished).is_some();
            // After the run finishes, only crashes count: nodes must also shut down cleanly.
            if !is_finished || matches!(entry.event, Event::Crashed { .. }) {
                history.apply_event(entry.at, &entry.event);
            }
            if !is_finished {
                history.end = history.end.max(entry.at);
            }
        }
        for session in &mut history.sessions {
            // Messages on an older connection were sent first, even if the client read them later.
            let messages = &mut session.received;
            messages.sort_by_key(|(_, received)| received.connection);
        }
        // A fault that was never healed lasts until the end of the run.
        for fault in &mut history.faults {
            fault.span.end = fault.span.end.min(history.end);
        }
        history
    }

    fn apply_event(&mut self, at: Micros, event: &Event) {
        match event {
            Event::Invoke { operation, action } => {
                self.operations_invoked += 1;
                let pending = self.invoke(at, *operation, action);
                self.operations.insert(*operation, pending);
            }
            Event::Ok {
                operation,
                response,
            } => {
                self.operations_succeeded += 1;
                self.complete(at, *operation, response);
            }
            Event::Retransmitted {
                operation,
                connection,
            } => {
                if let Some(Operation::Publish(id)) = self.operations.get(operation)
                    && let Some(sent) = self.messages.get_mut(id)
                {
                    sent.retransmitted_at = Some(at);
                    sent.connection = *connection;
                }
            }
            Event::Received(received) => {
                let sent = self.messages.get(&received.id);
                let delay = sent.and_then(|sent| split_delayed(&sent.message.topic));
                let is_delayed = delay.is_some();
                match self.session_mut(received.connection) {
                    Some(session) if is_delayed => session.delayed.push((at, received.clone())),
                    Some(session) => session.received.push((at, received.clone())),
                    None => {}
                }
            }
            Event::ReceivedFromObject { message, source } => {
                if let Some(session) = self.session_mut(message.connection) {
                    session.from_object.push(ObjectDelivery {
                        at,
                        message: message.clone(),
                        source: *source,
                    });
                }
            }
            Event::SinkDelivery(delivery) => self.sink_deliveries.push((at, delivery.clone())),
            Event::ObjectCreated(object) => self.objects.push(object.clone()),
            Event::QueueDump(dump) => self.queue_dumps.push(dump.clone()),
            Event::ConnectionLost { connection, .. } => {
                self.close_connection(at, *connection, CloseReason::Lost);
            }
            Event::Ready { node } => self.ready_at.entry(node.clone()).or_default().push(at),
            Event::Starved { duration } => {
                let since = at.saturating_sub(*duration);
                match self.starved.last_mut() {
                    Some(last) if since <= last.end => last.end = at,
                    _ => self.starved.push(since..at),
                }
            }
            Event::Fault { fault_id, stage } => self.apply_fault_stage(at, *fault_id, stage),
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
            Event::LogLimit { bytes } => self.log_limit = Some(*bytes),
            Event::StateDump(dump) => self.state_dumps.push(dump.clone()),
            Event::Crashed { node, cause } => {
                self.crashes.push((at, node.clone(), cause.clone()));
            }
            Event::AdminCommand { description, error } => {
                self.admin_commands
                    .push((at, description.clone(), error.clone()));
            }
            // A rejected message may still have been delivered, so only record the rejection.
            Event::Fail { operation, .. } => {
                if let Some(Operation::Publish(id)) = self.operations.get(operation)
                    && let Some(sent) = self.messages.get_mut(id)
                {
                    sent.rejected_at = Some(at);
                }
                self.abandon(at, *operation);
            }
            Event::Info { operation, .. } => self.abandon(at, *operation),
            Event::Started { .. }
            | Event::Up { .. }
            | Event::Down { .. }
            | Event::Leader { .. } => {}
        }
    }

    /// Records that the client no longer waits for a response.
    fn abandon(&mut self, at: Micros, operation_id: u64) {
        match self.operations.get(&operation_id) {
            Some(&Operation::Connect(connection)) => {
                self.close_connection(at, connection, CloseReason::Aborted);
            }
            Some(&Operation::Subscribe(request)) => {
                self.subscribe_requests[request].failed_at = Some(at);
            }
            _ => {}
        }
    }

    /// Records the start of an operation, and returns what `complete` needs if it succeeds.
    fn invoke(&mut self, at: Micros, operation_id: u64, action: &Action) -> Operation {
        match action {
            Action::Connect {
                connection,
                client,
                user,
                node,
                is_persistent,
                will,
            } => {
                let previous = self.latest_attempts.insert(client.clone(), *connection);
                if let Some(replaced) = previous.and_then(|id| self.connections.get_mut(&id)) {
                    replaced.replaced_at = Some(at);
                }
                self.connections.insert(
                    *connection,
                    Connection {
                        client: client.clone(),
                        user: user.clone(),
                        node: node.clone(),
                        is_persistent: *is_persistent,
                        connect_sent_at: at,
                        previous,
                        ..Connection::default()
                    },
                );
                if let Some(will) = will {
                    self.add_message(at, *connection, will, true);
                }
                // A clean start discards the client's previous session.
                if !is_persistent {
                    self.end_session(at, client);
                }
                Operation::Connect(*connection)
            }
            Action::Subscribe {
                connection,
                filter,
                qos,
            } => {
                self.add_requested_filter(at, *connection, filter, *qos);
                self.subscribe_requests.push(SubscribeRequest {
                    connection: *connection,
                    filter: filter.clone(),
                    qos: *qos,
                    sent_at: at,
                    granted_at: None,
                    failed_at: None,
                });
                Operation::Subscribe(self.subscribe_requests.len() - 1)
            }
            Action::Unsubscribe { connection, filter } => {
                // Messages are no longer required, but stay allowed until the UNSUBACK.
                if let Some(session) = self.session_mut(*connection) {
                    session.unsubscribe(at, filter);
                }
                let key = (*connection, filter.clone());
                self.last_unsubscribe.insert(key, operation_id);
                Operation::Unsubscribe {
                    connection: *connection,
                    filter: filter.clone(),
                    sent_at: at,
                }
            }
            Action::Publish {
                connection,
                message,
            } => {
                self.add_message(at, *connection, message, false);
                Operation::Publish(message.id.clone())
            }
            Action::ReadRetained { connection, topic } => {
                let session = self.session_mut(*connection);
                // A topic may be read repeatedly; one open filter covers all of those reads.
                if !session.is_some_and(|session| session.has_requested(topic)) {
                    self.add_requested_filter(at, *connection, topic, 1);
                }
                self.reads.push(RetainedRead {
                    connection: *connection,
                    topic: topic.clone(),
                    sent_at: at,
                    response: None,
                });
                Operation::Read(self.reads.len() - 1)
            }
            Action::Disconnect { connection } => {
                self.close_connection(at, *connection, CloseReason::Disconnected);
                Operation::Other
            }
            Action::Abort { connection } => {
                self.close_connection(at, *connection, CloseReason::Aborted);
                Operation::Other
            }
            Action::ChangeRight { right, change, .. } => {
                Operation::ChangeRight(self.rights.invoke(at, right, *change), *change)
            }
        }
    }

    fn add_message(&mut self, at: Micros, connection: u32, message: &Message, is_will: bool) {
        let sent = SentMessage {
            message: message.clone(),
            first_connection: connection,
            connection,
            sequence: self.messages.len(),
            sent_at: at,
            acknowledged_at: None,
            acknowledgement_sequence: 0,
            rejected_at: None,
            is_will,
            retransmitted_at: None,
        };
        self.messages.insert(message.id.clone(), sent);
    }

    fn add_requested_filter(&mut self, at: Micros, connection: u32, filter: &str, qos: u8) {
        if let Some(session) = self.session_mut(connection) {
            session.requested_filters.push(RequestedFilter {
                filter: filter.to_owned(),
                qos,
                since: at,
                until: None,
            });
        }
    }

    fn complete(&mut self, at: Micros, operation_id: u64, response: &Response) {
        // Operations are never removed, because a message may be retransmitted after its
        // acknowledgement.
        let Some(operation) = self.operations.get(&operation_id) else {
            return;
        };
        match (operation, response) {
            (Operation::Connect(connection), Response::Connected { session_present }) => {
                self.on_connack(at, *connection, *session_present);
            }
            (Operation::Subscribe(request), _) => {
                let request = &mut self.subscribe_requests[*request];
                let qos = request.qos;
                request.granted_at = Some(at);
                let connection = request.connection;
                let filter = request.filter.clone();
                // If the client has sent an UNSUBSCRIBE since this SUBSCRIBE, the subscription was
                // never certain to be active.
                let unsubscribe_id = self.last_unsubscribe.get(&(connection, filter.clone()));
                if unsubscribe_id.is_some_and(|unsubscribe_id| *unsubscribe_id > operation_id) {
                    return;
                }
                let is_equal = |active: &Subscription| active.filter == filter && active.qos == qos;
                if let Some(session) = self.session_mut(connection)
                    && !session.active_subscriptions().any(is_equal)
                {
                    // Subscribing again with another QoS replaces the existing subscription.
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
                    sent_at,
                },
                _,
            ) => {
                let connection = *connection;
                let filter = filter.clone();
                let sent_at = *sent_at;
                if let Some(session) = self.session_mut(connection) {
                    let filters = session.requested_filters.iter_mut();
                    // An UNSUBSCRIBE does not cancel a SUBSCRIBE that was sent after it.
                    let removed = filters.filter(|requested| {
                        requested.filter == filter && requested.since <= sent_at
                    });
                    removed.for_each(|requested| requested.until = requested.until.or(Some(at)));
                }
            }
            (Operation::Publish(id), _) => {
                // A connection that was taken over can acknowledge a message long after its
                // retransmission has been acknowledged on the new one.
                if let Some(sent) = self.messages.get_mut(id)
                    && !sent.is_last_transmission_acknowledged()
                {
                    // A QoS 0 publish completes without an acknowledgement from the broker.
                    sent.acknowledged_at = (sent.message.qos > 0).then_some(at);
                    sent.acknowledgement_sequence = self.operations_succeeded;
                }
            }
            (Operation::Read(read), Response::Retained { message_id }) => {
                self.reads[*read].response = Some((at, Some(message_id.clone())));
            }
            (Operation::Read(read), Response::NothingRetained) => {
                self.reads[*read].response = Some((at, None));
            }
            (Operation::ChangeRight(index, change), _) => self.rights.complete(at, *index, *change),
            _ => {}
        }
    }

    /// Attaches the connection to the client's previous session if the broker resumed it, and
    /// otherwise to a new session.
    fn on_connack(&mut self, at: Micros, connection_id: u32, session_present: bool) {
        let Some(connection) = self.connections.get_mut(&connection_id) else {
            return;
        };
        connection.connected_at = Some(at);
        let client = connection.client.clone();
        let user = connection.user.clone();
        let node = connection.node.clone();
        let is_persistent = connection.is_persistent;
        let resumed = self
            .resumable_sessions
            .get(&client)
            .filter(|_| session_present);
        let session = match resumed {
            Some(session) => *session,
            None => {
                self.end_session(at, &client);
                self.sessions.push(Session {
                    client: client.clone(),
                    user,
                    is_persistent,
                    ..Session::default()
                });
                self.sessions.len() - 1
            }
        };
        self.resumable_sessions.insert(client, session);
        if let Some(connection) = self.connections.get_mut(&connection_id) {
            connection.session = Some(session);
            connection.session_present = session_present;
        }
        let session = &mut self.sessions[session];
        session.node = node;
        session.connections.push(connection_id);
    }

    fn end_session(&mut self, at: Micros, client: &str) {
        if let Some(session) = self.resumable_sessions.remove(client) {
            self.sessions[session].ended_at.get_or_insert(at);
        }
    }

    fn session_mut(&mut self, connection: u32) -> Option<&mut Session> {
        let session = self.connections.get(&connection)?.session?;
        Some(&mut self.sessions[session])
    }

    /// Records the end of a connection. Only the first time and reason are kept.
    fn close_connection(&mut self, at: Micros, connection: u32, reason: CloseReason) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.closed.get_or_insert((at, reason));
        }
    }

    fn apply_fault_stage(&mut self, at: Micros, fault_id: u32, stage: &FaultStage) {
        let index = self.fault_indices.get(&fault_id).copied();
        match (stage, index) {
            (
                FaultStage::Injected {
                    description,
                    nodes,
                    effect,
                },
                _,
            ) => {
                self.fault_indices.insert(fault_id, self.faults.len());
                self.faults.push(Fault {
                    description: description.clone(),
                    nodes: nodes.clone(),
                    effect: *effect,
                    span: at..Micros::MAX,
                    evidence: None,
                });
            }
            (FaultStage::Confirmed { evidence }, Some(index)) => {
                self.faults[index].evidence = Some(evidence.clone());
            }
            (FaultStage::Healed, Some(index)) => {
                let fault = &mut self.faults[index];
                fault.span.end = at;
                if fault.effect == FaultEffect::Rollback {
                    let backup_at = fault.span.start;
                    self.roll_back(backup_at, at);
                }
            }
            (_, None) => {}
        }
    }

    /// Records that the sessions and subscriptions that were confirmed since `backup_at` may be gone.
    fn roll_back(&mut self, backup_at: Micros, restored_at: Micros) {
        for session in &mut self.sessions {
            let first_connection = &self.connections[&session.connections[0]];
            if first_connection.connected_at >= Some(backup_at) {
                session.rolled_back_at = Some(restored_at);
            }
            session
                .subscriptions
                .retain(|subscription| subscription.since < backup_at);
        }
    }

    /// The time at which `phase` started, if the run reached it.
    pub fn phase(&self, phase: Phase) -> Option<Micros> {
        self.phases.get(&phase).copied()
    }

    pub fn publisher_connection(&self, sent: &SentMessage) -> Option<&Connection> {
        self.connections.get(&sent.connection)
    }

    pub fn publisher_user(&self, sent: &SentMessage) -> Option<&str> {
        self.publisher_connection(sent)?.user.as_deref()
    }

    /// The client ID and node of a connection, for reports.
    pub fn client_and_node(&self, connection: u32) -> (&str, &str) {
        match self.connections.get(&connection) {
            Some(connection) => (&connection.client, &connection.node),
            None => ("?", "?"),
        }
    }

    pub(crate) fn client_count(&self) -> usize {
        self.latest_attempts.len()
    }

    /// The client's attempts before `connection`, latest first, back to one that succeeded.
    pub(crate) fn earlier_attempts(
        &self,
        connection: &Connection,
    ) -> impl Iterator<Item = &Connection> {
        let latest = connection.previous.and_then(|id| self.connections.get(&id));
        std::iter::successors(latest, move |attempt| {
            let previous = attempt.previous.filter(|_| attempt.connected_at.is_none());
            self.connections.get(&previous?)
        })
    }

    /// The session's latest connection whose CONNACK had arrived by `at`.
    pub(crate) fn connection_at(&self, session: &Session, at: Micros) -> Option<&Connection> {
        let ids = &session.connections;
        let count = ids.partition_point(|id| self.connections[id].connected_at <= Some(at));
        self.connections.get(ids[..count].last()?)
    }

    /// Whether the session was connected when the run finished, so that every delivery was due.
    pub(crate) fn has_drained(&self, session: &Session) -> bool {
        self.is_connected(session) && self.phase(Phase::Finished).is_some()
    }

    /// Whether the session is still connected at the end of the history.
    pub fn is_connected(&self, session: &Session) -> bool {
        let last = session.connections.last();
        let last = last.and_then(|id| self.connections.get(id));
        session.ended_at.is_none() && last.is_some_and(|connection| connection.closed.is_none())
    }

    pub fn connected_sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions
            .iter()
            .filter(|session| self.is_connected(session))
    }
}

#[cfg(test)]
mod tests {
    use crate::script::Script;

    #[test]
    fn unsubscribe_before_suback_leaves_no_subscription() {
        let script = Script::new().connect(1, "client", "rep1");
        let script = script.subscribe_and_unsubscribe(1, "t");
        let subscriptions = &script.to_history().sessions[0].subscriptions;
        assert!(subscriptions.is_empty(), "{subscriptions:?}");
    }
}
