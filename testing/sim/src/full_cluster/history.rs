//! Client history of the full-cluster simulation: indexes the event stream by connection, session
//! and message, and records node failures. The invariant checks query it.
//!
//! Each simulated *machine* runs one node. The *message log* is the replicated store from which
//! persistent sessions read their QoS 1 and 2 messages. The Raft leader *marks a node down* in the
//! cluster state when it has not heard from the node in time.

use std::collections::BTreeMap;

use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::full_cluster::event::{
    ClientEvent, CloseReason, Delivery, Event, Observation, Publication,
};

/// Microseconds since the start of the simulation.
pub type Micros = u64;

/// Maximum delay between a node's failure and its clients noticing it.
const FAILURE_NOTICE_DELAY: Micros = 20_000;

/// Everything recorded so far. Connections, sessions and messages are keyed by their IDs.
#[derive(Debug, Default)]
pub struct History {
    pub connections: BTreeMap<u32, Connection>,
    pub sessions: BTreeMap<u32, Session>,
    pub messages: BTreeMap<u32, Message>,
    /// When each machine's node failed: it crashed, was marked down or got a new incarnation.
    failures: BTreeMap<u64, Vec<Micros>>,
    /// The latest incarnation of each machine's node. It increases when the node restarts or
    /// rejoins.
    incarnations: BTreeMap<u64, u64>,
    first_fault_at: Option<Micros>,
    /// When the cluster had recovered from all faults. No fault occurs after this.
    pub settled_at: Option<Micros>,
}

/// One connection of a client.
#[derive(Debug, Clone)]
pub struct Connection {
    pub client: u32,
    pub machine: u64,
    /// When the successful CONNACK arrived.
    pub connected_at: Option<Micros>,
    pub closed: Option<(Micros, CloseReason)>,
}

/// An MQTT session, which may span several connections of one client.
#[derive(Debug, Clone)]
pub struct Session {
    pub client: u32,
    /// The machine of its latest connection.
    pub machine: u64,
    /// Whether the session outlives its connection and its node.
    pub is_persistent: bool,
    /// The IDs of its connections, oldest first.
    pub connections: Vec<u32>,
    /// Every acknowledged subscription, whether or not it is still active.
    pub subscriptions: Vec<Subscription>,
    /// The messages that the client received, with their arrival times.
    pub deliveries: Vec<(Micros, Delivery)>,
}

#[derive(Debug, Clone)]
pub struct Subscription {
    pub filter: TopicFilter,
    pub qos: QoS,
    /// When the SUBACK arrived.
    pub subscribed_at: Micros,
    /// When the UNSUBSCRIBE was sent.
    pub unsubscribed_at: Option<Micros>,
}

/// A published message or registered will, with the publisher's client, connection and machine.
#[derive(Debug, Clone)]
pub struct Message {
    pub client: u32,
    pub connection: u32,
    pub machine: u64,
    pub topic: TopicName,
    pub qos: QoS,
    pub is_retained: bool,
    pub is_will: bool,
    pub published_at: Micros,
    /// Whether the publisher sent it more than once.
    pub is_retransmitted: bool,
    /// When the PUBACK or PUBREC arrived, and whether it reported success.
    pub ack: Option<(Micros, bool)>,
}

impl History {
    pub fn observe(&mut self, event: &Event) {
        match &event.observation {
            Observation::Crashed => self.record_failure(event.machine, event.at),
            // A node has applied a Raft entry and reports the members in its cluster state.
            Observation::Applied(state) => {
                for member in &state.members {
                    let latest = self.incarnations.entry(member.machine).or_default();
                    // Both checks exclude incarnation 0, a member that was admitted but has not
                    // come up yet.
                    let is_superseded = *latest < member.incarnation && *latest > 0;
                    let is_down = *latest == member.incarnation && !member.is_up && *latest > 0;
                    *latest = member.incarnation.max(*latest);
                    if is_superseded || is_down {
                        self.record_failure(member.machine, event.at);
                    }
                }
            }
            Observation::FaultStarted { .. } => {
                self.first_fault_at.get_or_insert(event.at);
            }
            Observation::Client {
                client,
                client_event,
            } => self.record_client_event(event.at, *client, client_event),
            _ => {}
        }
    }

    /// The latest incarnation of the machine's node in the cluster state, or 0 if unknown.
    pub fn incarnation(&self, machine: u64) -> u64 {
        self.incarnations.get(&machine).copied().unwrap_or_default()
    }

    fn record_failure(&mut self, machine: u64, at: Micros) {
        self.failures.entry(machine).or_default().push(at);
    }

    /// The machines whose node failed at least once.
    pub fn failed_machines(&self) -> Vec<u64> {
        self.failures.keys().copied().collect()
    }

    /// Whether the machine's node has not failed, as recorded in `failures`, since `since`.
    pub fn is_up_since(&self, machine: u64, since: Micros) -> bool {
        let failures = self.failures.get(&machine);
        failures.is_none_or(|failures| failures.iter().all(|at| *at < since))
    }

    /// Whether any node failed while the message was in flight: from its PUBLISH until just after
    /// its acknowledgement, or indefinitely if there was none.
    pub fn node_failed_in_flight(&self, message: &Message) -> bool {
        let until = message
            .ack
            .map_or(Micros::MAX, |(at, _)| at + FAILURE_NOTICE_DELAY);
        let mut failures = self.failures.values().flatten();
        failures.any(|failed_at| (message.published_at..=until).contains(failed_at))
    }

    /// Whether the cluster may have accepted the message twice. A fault can prevent the publisher's
    /// session state from moving to the node to which it reconnects. That node then treats a
    /// retransmission as a new message, so subscribers may receive it twice, unless they read it
    /// from the message log, which stores it only once.
    pub fn may_have_been_republished(&self, message: &Message) -> bool {
        let is_acked_before = |at: Micros| message.ack.is_some_and(|(acked_at, _)| acked_at < at);
        let had_fault = self.first_fault_at.is_some_and(|at| !is_acked_before(at));
        let published_after_recovery = self.settled_at.is_some_and(|at| at <= message.published_at);
        message.is_retransmitted && had_fault && !published_after_recovery
    }

    /// Whether the session's client connected again, to any node, after `since`.
    pub fn has_reconnected_since(&self, session: u32, since: Micros) -> bool {
        let connections = self.sessions[&session].connections.iter();
        let mut connect_times =
            connections.filter_map(|connection| self.connections.get(connection)?.connected_at);
        connect_times.any(|at| at > since)
    }

    /// Whether the receiving session had a subscription matching the message at time `at`.
    pub fn was_subscribed_at(&self, delivery: &Delivery, at: Micros) -> bool {
        let topic = self
            .messages
            .get(&delivery.message_id)
            .map(|message| &message.topic);
        let mut subscriptions = self.sessions[&delivery.session].subscriptions.iter();
        subscriptions.any(|subscription| {
            let was_active = subscription.subscribed_at <= at
                && subscription
                    .unsubscribed_at
                    .is_none_or(|unsubscribed_at| at < unsubscribed_at);
            was_active && topic.is_some_and(|topic| subscription.filter.matches(topic))
        })
    }

    /// Whether the message was delivered from the message log of persistent sessions.
    pub fn is_from_log(&self, delivery: &Delivery) -> bool {
        let session = &self.sessions[&delivery.session];
        let topic = self
            .messages
            .get(&delivery.message_id)
            .map(|message| &message.topic);
        let mut subscriptions = session.subscriptions.iter();
        let reads_from_log = |subscription: &Subscription| {
            subscription.uses_log() && topic.is_some_and(|topic| subscription.filter.matches(topic))
        };
        session.is_persistent && subscriptions.any(reads_from_log)
    }

    /// Whether the machine's node failed within `FAILURE_NOTICE_DELAY` before `at`, and no other
    /// node failed in that interval or later.
    pub fn is_only_failure(&self, machine: u64, at: Micros) -> bool {
        let is_just_before =
            |failed_at: &Micros| *failed_at <= at && at - *failed_at <= FAILURE_NOTICE_DELAY;
        let own_failures = self.failures.get(&machine);
        let mut others = self.failures.iter().filter(|(other, _)| **other != machine);
        own_failures.is_some_and(|failures| failures.iter().any(is_just_before))
            && others.all(|(_, failures)| {
                failures
                    .iter()
                    .all(|failed_at| *failed_at + FAILURE_NOTICE_DELAY < at)
            })
    }

    /// Whether the will's client later connected to a node that closed the socket before sending a
    /// CONNACK, as a crashing node does.
    pub fn reconnected_to_failing_node(&self, will: &Message) -> bool {
        // Each client numbers its connections in increasing order.
        let later = self.connections.range(will.connection + 1..);
        let mut later = later.filter(|(_, connection)| connection.client == will.client);
        later.any(|(_, connection)| {
            let was_dropped = matches!(connection.closed, Some((_, CloseReason::ByBroker(None))));
            connection.connected_at.is_none() && was_dropped
        })
    }

    fn record_client_event(&mut self, at: Micros, client: u32, client_event: &ClientEvent) {
        match client_event {
            ClientEvent::ConnectSent {
                connection,
                machine,
            } => {
                let entry = Connection {
                    client,
                    machine: *machine,
                    connected_at: None,
                    closed: None,
                };
                self.connections.insert(*connection, entry);
            }
            ClientEvent::Connected {
                connection,
                session,
                expiry_s,
            } => {
                let entry = self.connection_mut(*connection);
                entry.connected_at = Some(at);
                let machine = entry.machine;
                let session = self.sessions.entry(*session).or_insert_with(|| Session {
                    client,
                    machine,
                    is_persistent: *expiry_s > 0,
                    connections: Vec::new(),
                    subscriptions: Vec::new(),
                    deliveries: Vec::new(),
                });
                session.machine = machine;
                session.connections.push(*connection);
            }
            ClientEvent::Disconnected { connection, reason } => {
                self.connection_mut(*connection).closed = Some((at, *reason));
            }
            ClientEvent::Subscribed {
                session,
                filter,
                qos,
            } => {
                let subscription = Subscription {
                    filter: parse_filter(filter),
                    qos: *qos,
                    subscribed_at: at,
                    unsubscribed_at: None,
                };
                self.session_mut(*session).subscriptions.push(subscription);
            }
            ClientEvent::UnsubscribeSent { session, filter } => {
                let subscriptions = &mut self.session_mut(*session).subscriptions;
                for subscription in subscriptions.iter_mut() {
                    if subscription.filter.as_str() == filter {
                        subscription.unsubscribed_at.get_or_insert(at);
                    }
                }
            }
            ClientEvent::Published(publication) => self.record_publish(at, client, publication),
            ClientEvent::Acknowledged {
                message_id,
                is_accepted,
            } => {
                if let Some(message) = self.messages.get_mut(message_id) {
                    message.ack.get_or_insert((at, *is_accepted));
                }
            }
            ClientEvent::Retransmitted { message_id } => {
                if let Some(message) = self.messages.get_mut(message_id) {
                    message.is_retransmitted = true;
                }
            }
            ClientEvent::ServedOnOldConnection { .. } => {}
            ClientEvent::Received(delivery) => {
                let session = self.session_mut(delivery.session);
                session.deliveries.push((at, *delivery));
            }
        }
    }

    fn record_publish(&mut self, at: Micros, client: u32, publication: &Publication) {
        let machine = self.connections[&publication.connection].machine;
        // Keep the first record if the message is reported again.
        self.messages
            .entry(publication.message_id)
            .or_insert_with(|| Message {
                client,
                connection: publication.connection,
                machine,
                topic: parse_topic(&publication.topic),
                qos: publication.qos,
                is_retained: publication.is_retained,
                is_will: publication.is_will,
                published_at: at,
                is_retransmitted: false,
                ack: None,
            });
    }

    fn connection_mut(&mut self, connection: u32) -> &mut Connection {
        let entry = self.connections.get_mut(&connection);
        entry.unwrap_or_else(|| panic!("unknown connection {connection}"))
    }

    fn session_mut(&mut self, session: u32) -> &mut Session {
        let entry = self.sessions.get_mut(&session);
        entry.unwrap_or_else(|| panic!("unknown session {session}"))
    }

    /// The sessions whose latest connection is still open.
    pub fn connected_sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().filter(|session| {
            let last = session
                .connections
                .last()
                .map(|connection| &self.connections[connection]);
            last.is_some_and(|connection| connection.closed.is_none())
        })
    }
}

impl Session {
    /// Whether the session has a shared subscription.
    pub fn is_group_member(&self) -> bool {
        self.subscriptions.iter().any(Subscription::is_shared)
    }
}

impl Subscription {
    /// Whether this subscription is served from the message log if its session is persistent.
    pub fn uses_log(&self) -> bool {
        self.qos != QoS::AtMostOnce && !self.is_shared()
    }

    pub fn is_shared(&self) -> bool {
        self.filter.share_group().is_some()
    }
}

impl Message {
    /// Whether the topic is one of those used for shared subscriptions. A group member may receive
    /// such a message before its SUBACK.
    pub fn is_for_group(&self) -> bool {
        self.topic.as_str().starts_with("s/")
    }

    pub fn was_accepted(&self) -> bool {
        matches!(self.ack, Some((_, true)))
    }
}

fn parse_filter(filter: &str) -> TopicFilter {
    TopicFilter::new(filter).unwrap_or_else(|error| panic!("invalid simulated filter: {error}"))
}

fn parse_topic(topic: &str) -> TopicName {
    TopicName::new(topic).unwrap_or_else(|error| panic!("invalid simulated topic: {error}"))
}
