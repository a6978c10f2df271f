//! Lists the requests that the availability table covers, with the time for which each was pending.

use std::collections::{BTreeMap, BTreeSet};

use super::Tolerance;
use super::limits::{Operation, Row};
use crate::history::{Access, Micros};
use crate::indexed::{Connection, IndexedHistory, MessagesByTopic, Session};
use crate::topics;

pub(super) struct Request<'a> {
    pub(super) connection: &'a Connection,
    pub(super) operation: Operation,
    /// The message ID, topic filter or client ID.
    pub(super) subject: &'a str,
    pub(super) since: Micros,
    /// When the request succeeded, or else when its connection or the run ended.
    pub(super) until: Micros,
    pub(super) is_answered: bool,
    /// Whether this subscribes, so that every node must learn the route.
    needs_all_nodes: bool,
    /// For a CONNECT, the nodes that may own the client ID.
    owners: Vec<&'a str>,
}

impl<'a> Request<'a> {
    fn new(
        history: &IndexedHistory,
        connection: &'a Connection,
        operation: Operation,
        subject: &'a str,
        since: Micros,
        answered_at: Option<Micros>,
    ) -> Self {
        let ended_at = connection.ended_at().min(history.end);
        let answered_at = answered_at.filter(|at| *at <= ended_at);
        Self {
            connection,
            operation,
            subject,
            since,
            until: answered_at.unwrap_or(ended_at),
            is_answered: answered_at.is_some(),
            needs_all_nodes: false,
            owners: Vec::new(),
        }
    }

    pub(super) const fn delay(&self) -> Micros {
        self.until.saturating_sub(self.since)
    }

    /// Whether the request must wait for `node` to be suspended if that node is unreachable.
    pub(super) fn needs_lease(&self, node: &str) -> bool {
        self.needs_all_nodes || self.owners.contains(&node)
    }

    /// The history does not tell a denial from a missing response.
    fn may_be_denied(&self, history: &IndexedHistory, access: Access, topic: &str) -> bool {
        let user = self.connection.user.as_deref();
        let held = history.rights.held(user, access, topic);
        !self.is_answered && (self.since < held.start || held.end <= self.until)
    }
}

pub(super) fn all<'a>(history: &'a IndexedHistory, tolerance: &Tolerance) -> Vec<Request<'a>> {
    let mut by_connection = BTreeMap::<u32, Vec<Request<'a>>>::new();
    let publishes = publishes(history);
    let subscribes = subscribes(history, tolerance);
    for (connection, request) in publishes.into_iter().chain(subscribes) {
        by_connection.entry(connection).or_default().push(request);
    }
    let mut all = connects(history, tolerance);
    for mut requests in by_connection.into_values() {
        exclude_queueing(&mut requests);
        all.append(&mut requests);
    }
    all.retain(|request| request.since <= request.until);
    all
}

/// A connection's packets take effect in order, so a request may wait behind one with a higher
/// limit. Its own delay counts from when the earlier requests of other kinds were answered.
fn exclude_queueing(requests: &mut [Request<'_>]) {
    // Requests with equal times may be the filters of one SUBSCRIBE, which share a SUBACK.
    requests.sort_by_key(|request| (request.since, !request.needs_all_nodes));
    let mut latest = BTreeMap::<(Operation, bool), Micros>::new();
    for request in requests {
        let kind = (request.operation, request.needs_all_nodes);
        let others = latest.iter().filter(|(other, _)| **other != kind);
        let unblocked_at = others.map(|(_, until)| *until).max().unwrap_or(0);
        request.since = request.since.max(unblocked_at);
        let until = latest.entry(kind).or_default();
        *until = request.until.max(*until);
    }
}

/// The delay of a CONNECT includes that of the failed attempts on healthy nodes just before it.
fn connects<'a>(history: &'a IndexedHistory, tolerance: &Tolerance) -> Vec<Request<'a>> {
    let mut first_attempts = BTreeMap::<&str, &Connection>::new();
    let mut requests = Vec::new();
    for connection in history.connections.values() {
        let client = connection.client.as_str();
        let first = first_attempts.remove(client).unwrap_or(connection);
        let since = first.connect_sent_at;
        let answered_at = connection.connected_at;
        let mut request = Request::new(
            history,
            connection,
            Operation::Connect,
            client,
            since,
            answered_at,
        );
        let user = connection.user.as_deref();
        if history.rights.may_be_removed(user, request.until) {
            continue;
        }
        if !request.is_answered && !tolerance.is_faulty(&connection.node, since, request.until) {
            first_attempts.insert(client, first);
        }
        let owners = history.earlier_attempts(first);
        request.owners = owners.map(|owner| owner.node.as_str()).collect();
        request.owners.sort_unstable();
        request.owners.dedup();
        requests.push(request);
    }
    requests
}

fn subscribes<'a>(history: &'a IndexedHistory, tolerance: &Tolerance) -> Vec<(u32, Request<'a>)> {
    let requests = history.subscribe_requests.iter().filter_map(|subscribe| {
        let connection = history.connections.get(&subscribe.connection)?;
        // Without a majority of the cores, a refusal is the correct response.
        let refused_at = subscribe
            .failed_at
            .filter(|at| tolerance.has_row(Row::MajorityLost, subscribe.sent_at, *at));
        let mut request = Request::new(
            history,
            connection,
            Operation::Subscribe,
            &subscribe.filter,
            subscribe.sent_at,
            subscribe.granted_at.or(refused_at),
        );
        request.needs_all_nodes = true;
        let may_be_denied = request.may_be_denied(history, Access::Subscribe, &subscribe.filter);
        (!may_be_denied).then_some((subscribe.connection, request))
    });
    requests.collect()
}

/// Covers the first and the last transmission of each QoS 1 and 2 message.
fn publishes(history: &IndexedHistory) -> Vec<(u32, Request<'_>)> {
    let stored_topics = stored_topics(history);
    let storing = storing_connections(history);
    let mut requests = Vec::new();
    let messages = history.messages.values();
    for sent in messages.filter(|sent| sent.message.qos > 0 && !sent.is_will) {
        let topic = sent.message.topic.as_str();
        let may_be_refused = history.objects.iter().any(|each| each.may_refuse(topic));
        let refused_at = sent.rejected_at.filter(|_| may_be_refused);
        let retransmission = sent.retransmitted_at.map(|at| (sent.connection, at));
        let transmissions = [(sent.first_connection, sent.sent_at)].into_iter();
        for (id, since) in transmissions.chain(retransmission) {
            let Some(connection) = history.connections.get(&id) else {
                continue;
            };
            let operation = if stored_topics.contains(topic) || storing.contains(&id) {
                Operation::StoredPublish
            } else {
                Operation::Publish
            };
            let subject = &sent.message.id;
            let answered_at = sent.acknowledged_at.into_iter().chain(refused_at).min();
            let request = Request::new(history, connection, operation, subject, since, answered_at);
            if !request.may_be_denied(history, Access::Publish, topic) {
                requests.push((id, request));
            }
        }
    }
    requests
}

/// The topics that, at any time in the run, have a QoS 1 or 2 subscriber with a persistent session
/// or a QoS 1 or 2 group with members on several nodes, and those of objects and delayed messages.
fn stored_topics(history: &IndexedHistory) -> BTreeSet<&str> {
    // The nodes with subscribers, whether one is persistent, and the highest QoS.
    let mut filters = BTreeMap::<&str, (BTreeSet<&str>, bool, u8)>::new();
    for subscribe in &history.subscribe_requests {
        if let Some(connection) = history.connections.get(&subscribe.connection) {
            let (nodes, is_persistent, qos) = filters.entry(&subscribe.filter).or_default();
            nodes.insert(&connection.node);
            *is_persistent |= connection.is_persistent && subscribe.qos > 0;
            *qos = subscribe.qos.max(*qos);
        }
    }
    let messages = MessagesByTopic::new(history.messages.values());
    let mut stored = BTreeSet::new();
    for (filter, (nodes, is_persistent, qos)) in filters {
        let spans_nodes = topics::split_shared(filter).is_some() && nodes.len() > 1;
        if is_persistent || spans_nodes && qos > 0 {
            stored.extend(messages.matching(filter).iter().map(|(topic, _)| *topic));
        }
    }
    let captured = history.objects.iter().map(|object| object.filter.as_str());
    for filter in captured.chain(["$delayed/#"]) {
        stored.extend(messages.matching(filter).iter().map(|(topic, _)| *topic));
    }
    stored
}

/// The connections on which any publish may wait for the cores, because of its own kind or behind a
/// packet that is not measured: a retained message, the QoS 2 state or retransmissions of a
/// persistent session, a retained read or an UNSUBSCRIBE.
fn storing_connections(history: &IndexedHistory) -> BTreeSet<u32> {
    let mut storing: BTreeSet<u32> = history.reads.iter().map(|read| read.connection).collect();
    for sent in history.messages.values().filter(|sent| !sent.is_will) {
        let publisher = history.publisher_connection(sent);
        let is_persistent = publisher.is_some_and(|publisher| publisher.is_persistent);
        if sent.message.retain || is_persistent && sent.message.qos == 2 {
            storing.extend([sent.first_connection, sent.connection]);
        }
    }
    let has_unsubscribed = |session: &&Session| {
        let mut subscriptions = session.subscriptions.iter();
        subscriptions.any(|subscription| subscription.until.is_some())
    };
    for session in history.sessions.iter().filter(has_unsubscribed) {
        storing.extend(&session.connections);
    }
    let connections = history.connections.iter();
    let resumed = connections.filter(|(_, connection)| connection.session_present);
    storing.extend(resumed.map(|(id, _)| *id));
    storing
}
