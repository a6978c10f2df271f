//! A builder that scripts short histories for unit tests.
//!
//! Each event advances the clock by one millisecond. Operations succeed immediately unless their
//! method says otherwise. The caller numbers the connections, and names each message with an `id`.

#![allow(clippy::unwrap_used)]

use crate::history::{
    Action, Entry, Event, FaultEffect, FaultStage, Message, Micros, Phase, ReceivedMessage,
    Response, Right, RightChange, StateDump,
};
use crate::indexed::IndexedHistory;
use crate::objects::{Object, QueueDump, SinkDelivery, Source, split_delayed};

#[derive(Debug, Clone, Default)]
pub(crate) struct Script {
    entries: Vec<Entry>,
    now: Micros,
    last_operation: u64,
    last_fault: u32,
    /// The user that new connections log in as.
    user: Option<String>,
}

impl Script {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn to_history(&self) -> IndexedHistory {
        IndexedHistory::from_entries(&self.entries)
    }

    fn record(mut self, event: Event) -> Self {
        self.now += 1_000;
        self.entries.push(Entry {
            at: self.now,
            event,
        });
        self
    }

    fn invoke(mut self, action: Action) -> Self {
        self.last_operation += 1;
        let operation = self.last_operation;
        self.record(Event::Invoke { operation, action })
    }

    /// Records the success of the most recently invoked operation.
    fn complete(self, response: Response) -> Self {
        let operation = self.last_operation;
        self.record(Event::Ok {
            operation,
            response,
        })
    }

    /// Records the success of the most recently invoked operation, whatever its kind.
    pub(crate) fn answer(self) -> Self {
        self.complete(Response::Connected {
            session_present: false,
        })
    }

    pub(crate) fn wait(mut self, duration: Micros) -> Self {
        self.now += duration;
        self
    }

    pub(crate) fn log_limit(self, bytes: u64) -> Self {
        self.record(Event::LogLimit { bytes })
    }

    /// Makes all later connections log in as `user`.
    pub(crate) fn login(mut self, user: &str) -> Self {
        self.user = Some(user.to_owned());
        self
    }

    pub(crate) fn change_right(self, right: &Right, change: RightChange) -> Self {
        self.change_right_unanswered(right, change)
            .complete(Response::Done)
    }

    pub(crate) fn change_right_unanswered(self, right: &Right, change: RightChange) -> Self {
        self.invoke(Action::ChangeRight {
            node: "core1".to_owned(),
            right: right.clone(),
            change,
        })
    }

    fn connect_with(
        self,
        connection: u32,
        client: &str,
        node: &str,
        (is_persistent, session_present): (bool, bool),
        will: Option<Message>,
    ) -> Self {
        let user = self.user.clone();
        let script = self.invoke(Action::Connect {
            connection,
            client: client.to_owned(),
            user,
            node: node.to_owned(),
            is_persistent,
            will,
        });
        script.complete(Response::Connected { session_present })
    }

    /// Connects with a session that ends with the connection.
    pub(crate) fn connect(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect_with(connection, client, node, (false, false), None)
    }

    /// Connects with a persistent session; the CONNACK has Session Present set.
    pub(crate) fn resume(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect_with(connection, client, node, (true, true), None)
    }

    /// Connects with a persistent session; the CONNACK has Session Present cleared.
    pub(crate) fn connect_persistent(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect_with(connection, client, node, (true, false), None)
    }

    pub(crate) fn connect_with_will(
        self,
        connection: u32,
        client: &str,
        node: &str,
        id: &str,
        topic: &str,
    ) -> Self {
        let will = message(id, topic, 1, false);
        self.connect_with(connection, client, node, (false, false), Some(will))
    }

    pub(crate) fn subscribe(self, connection: u32, filter: &str, qos: u8) -> Self {
        self.subscribe_unanswered(connection, filter, qos)
            .complete(Response::Done)
    }

    pub(crate) fn subscribe_unanswered(self, connection: u32, filter: &str, qos: u8) -> Self {
        let filter = filter.to_owned();
        self.invoke(Action::Subscribe {
            connection,
            filter,
            qos,
        })
    }

    /// Sends a CONNECT that gets no CONNACK.
    pub(crate) fn connect_unanswered(self, connection: u32, client: &str, node: &str) -> Self {
        let user = self.user.clone();
        self.invoke(Action::Connect {
            connection,
            client: client.to_owned(),
            user,
            node: node.to_owned(),
            is_persistent: false,
            will: None,
        })
    }

    /// Sends SUBSCRIBE and UNSUBSCRIBE; the SUBACK arrives after both.
    pub(crate) fn subscribe_and_unsubscribe(self, connection: u32, filter: &str) -> Self {
        let script = self.subscribe_unanswered(connection, filter, 1);
        let filter = filter.to_owned();
        let operation = script.last_operation;
        let script = script.invoke(Action::Unsubscribe { connection, filter });
        script.record(Event::Ok {
            operation,
            response: Response::Done,
        })
    }

    pub(crate) fn unsubscribe(self, connection: u32, filter: &str) -> Self {
        let filter = filter.to_owned();
        let script = self.invoke(Action::Unsubscribe { connection, filter });
        script.complete(Response::Done)
    }

    /// Sends a PUBLISH, which stays pending until `acknowledge` or `reject` is called.
    pub(crate) fn publish(self, connection: u32, id: &str, topic: &str, qos: u8) -> Self {
        let message = message(id, topic, qos, false);
        self.invoke(Action::Publish {
            connection,
            message,
        })
    }

    /// Like `publish`, with QoS 1 and the RETAIN flag.
    pub(crate) fn publish_retained(self, connection: u32, id: &str, topic: &str) -> Self {
        let message = message(id, topic, 1, true);
        self.invoke(Action::Publish {
            connection,
            message,
        })
    }

    /// Like `publish`, with QoS 1 and `padding` incompressible bytes.
    pub(crate) fn publish_padded(
        self,
        connection: u32,
        id: &str,
        topic: &str,
        padding: u32,
    ) -> Self {
        let message = Message {
            padding,
            ..message(id, topic, 1, false)
        };
        self.invoke(Action::Publish {
            connection,
            message,
        })
    }

    fn publish_operation(&self, id: &str) -> u64 {
        let operation = self.entries.iter().find_map(|entry| match &entry.event {
            Event::Invoke {
                operation,
                action: Action::Publish { message, .. },
            } if message.id == id => Some(*operation),
            _ => None,
        });
        operation.unwrap()
    }

    pub(crate) fn acknowledge(self, id: &str) -> Self {
        let operation = self.publish_operation(id);
        self.record(Event::Ok {
            operation,
            response: Response::Done,
        })
    }

    pub(crate) fn reject(self, id: &str) -> Self {
        let operation = self.publish_operation(id);
        let reason = "full".to_owned();
        self.record(Event::Fail { operation, reason })
    }

    /// Sends the PUBLISH of the message `id` again, on `connection`.
    pub(crate) fn retransmit(self, connection: u32, id: &str) -> Self {
        let operation = self.publish_operation(id);
        self.record(Event::Retransmitted {
            operation,
            connection,
        })
    }

    /// Reads the retained message of `topic` and gets the message `id`.
    pub(crate) fn read(self, connection: u32, topic: &str, id: &str) -> Self {
        let topic = topic.to_owned();
        let message_id = id.to_owned();
        let script = self.invoke(Action::ReadRetained { connection, topic });
        script.complete(Response::Retained { message_id })
    }

    /// Reads the retained message of `topic` and gets none before the marker.
    pub(crate) fn read_nothing(self, connection: u32, topic: &str) -> Self {
        let topic = topic.to_owned();
        self.invoke(Action::ReadRetained { connection, topic })
            .complete(Response::NothingRetained)
    }

    pub(crate) fn receive(self, connection: u32, id: &str) -> Self {
        self.record_received(connection, id, false, None)
    }

    /// Receives the message `id` with the DUP flag set.
    pub(crate) fn receive_duplicate(self, connection: u32, id: &str) -> Self {
        self.record_received(connection, id, true, None)
    }

    /// Receives the message `id` with the RETAIN flag set, at QoS 1.
    pub(crate) fn receive_retained(self, connection: u32, topic: &str, id: &str) -> Self {
        self.record(Event::Received(ReceivedMessage {
            connection,
            id: id.to_owned(),
            topic: topic.to_owned(),
            qos: 1,
            retain: true,
            duplicate: false,
        }))
    }

    pub(crate) fn receive_from(self, connection: u32, id: &str, source: Source) -> Self {
        self.record_received(connection, id, false, Some(source))
    }

    pub(crate) fn create(self, objects: impl IntoIterator<Item = Object>) -> Self {
        let events = objects.into_iter().map(Event::ObjectCreated);
        events.fold(self, Self::record)
    }

    pub(crate) fn sink_delivery(self, delivery: SinkDelivery) -> Self {
        self.record(Event::SinkDelivery(delivery))
    }

    pub(crate) fn queue_dump(self, dump: QueueDump) -> Self {
        self.record(Event::QueueDump(dump))
    }

    /// Copies topic and QoS from the published message or will; an unknown `id` gets defaults.
    fn record_received(
        self,
        connection: u32,
        id: &str,
        duplicate: bool,
        source: Option<Source>,
    ) -> Self {
        let published = self.entries.iter().find_map(|entry| match &entry.event {
            Event::Invoke {
                action:
                    Action::Publish { message, .. }
                    | Action::Connect {
                        will: Some(message),
                        ..
                    },
                ..
            } if message.id == id => Some(message.clone()),
            _ => None,
        });
        let published = published.unwrap_or_else(|| message(id, "t", 1, false));
        let delayed = split_delayed(&published.topic);
        let topic = delayed.map_or(published.topic.as_str(), |(_, topic)| topic);
        let message = ReceivedMessage {
            connection,
            id: published.id,
            topic: topic.to_owned(),
            qos: published.qos,
            retain: false,
            duplicate,
        };
        self.record(Event::received(message, source))
    }

    pub(crate) fn disconnect(self, connection: u32) -> Self {
        self.invoke(Action::Disconnect { connection })
    }

    /// The client closes the connection without sending DISCONNECT.
    pub(crate) fn abort(self, connection: u32) -> Self {
        self.invoke(Action::Abort { connection })
    }

    /// The node or the network closes the connection.
    pub(crate) fn lose_connection(self, connection: u32) -> Self {
        let reason = "closed".to_owned();
        self.record(Event::ConnectionLost { connection, reason })
    }

    pub(crate) fn inject_fault(
        mut self,
        description: &str,
        nodes: &[&str],
        effect: FaultEffect,
    ) -> Self {
        self.last_fault += 1;
        let stage = FaultStage::Injected {
            description: description.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            effect,
        };
        let fault_id = self.last_fault;
        self.record(Event::Fault { fault_id, stage })
    }

    /// Heals the most recently injected fault.
    pub(crate) fn heal(self) -> Self {
        let fault_id = self.last_fault;
        let stage = FaultStage::Healed;
        self.record(Event::Fault { fault_id, stage })
    }

    /// Heals the most recently injected fault, and finds `node` ready a second later.
    pub(crate) fn recover(self, node: &str) -> Self {
        self.heal().wait(1_000_000).find_ready(node)
    }

    pub(crate) fn find_ready(self, node: &str) -> Self {
        let node = node.to_owned();
        self.record(Event::Ready { node })
    }

    /// Like `wait`, on a machine that has no CPU to spare.
    pub(crate) fn starve(self, duration: Micros) -> Self {
        self.wait(duration).record(Event::Starved { duration })
    }

    /// Records that the process of `node` aborted by itself.
    pub(crate) fn crash(self, node: &str) -> Self {
        self.record(Event::Crashed {
            node: node.to_owned(),
            cause: "signal 6".to_owned(),
        })
    }

    pub(crate) fn view(self, node: &str, revision: u64, digest: &str) -> Self {
        self.record(Event::View {
            node: node.to_owned(),
            revision,
            digest: digest.to_owned(),
        })
    }

    pub(crate) fn admin_command(self, description: &str, error: Option<&str>) -> Self {
        self.record(Event::AdminCommand {
            description: description.to_owned(),
            error: error.map(str::to_owned),
        })
    }

    pub(crate) fn phase(self, phase: Phase) -> Self {
        self.record(Event::Phase(phase))
    }

    /// Finishes the run after a minute of idle time, so that nothing counts as in flight.
    pub(crate) fn finish(self) -> Self {
        self.wait(60_000_000).phase(Phase::Finished)
    }

    /// Records that the node `reporter` lists `routes` (subscribed topic filters) and `clients` as
    /// belonging to `node`.
    pub(crate) fn state_dump(
        self,
        reporter: &str,
        node: &str,
        routes: &[&str],
        clients: &[&str],
    ) -> Self {
        let [reporter, node] = [reporter, node].map(str::to_owned);
        let routes = routes
            .iter()
            .map(|filter| ((*filter).to_owned(), vec![node.clone()]));
        let clients = clients
            .iter()
            .map(|client| ((*client).to_owned(), node.clone()));
        self.record(Event::StateDump(StateDump {
            node: reporter,
            routes: routes.collect(),
            clients: clients.collect(),
        }))
    }
}

fn message(id: &str, topic: &str, qos: u8, retain: bool) -> Message {
    Message {
        id: id.to_owned(),
        topic: topic.to_owned(),
        qos,
        retain,
        padding: 0,
    }
}
