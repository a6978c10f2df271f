//! Selects the operations and events of a history that are relevant to a violation, whose
//! *subjects* are the message IDs, clients, users, topics, nodes or revisions that it concerns.

use std::collections::BTreeMap;

use quorate_checkers::history::{
    Action, Entry, Event, FaultStage, Message, Micros, ReceivedMessage, Response, RightChange,
};
use quorate_checkers::indexed::IndexedHistory;
use quorate_checkers::properties::Violation;

/// More events than this would make the timeline unreadable.
const MAX_EVENTS: usize = 80;
/// How much of the history is shown before and after the violation, in microseconds.
pub(super) const CONTEXT_BEFORE: Micros = 1_000_000;
pub(super) const CONTEXT_AFTER: Micros = 500_000;

/// One operation or event of the counterexample.
pub(super) struct TimelineEvent {
    pub(super) start: Micros,
    /// `None` if the operation's outcome is unknown.
    pub(super) end: Option<Micros>,
    /// The client, node or other source, such as `sub1 on rep2`.
    pub(super) actor: String,
    pub(super) description: String,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    Failed,
    Indeterminate,
    /// Not an operation but a point in time, such as a received message.
    Instant,
}

/// Selects and describes the history entries that involve a violation's subjects.
struct EventSelector<'a> {
    history: &'a IndexedHistory,
    violation: &'a Violation,
    /// Whether the subjects include message IDs. If so, all other messages are left out.
    is_about_messages: bool,
}

/// Returns the events relevant to `violation`, in chronological order.
pub(super) fn relevant_events(
    entries: &[Entry],
    history: &IndexedHistory,
    violation: &Violation,
) -> Vec<TimelineEvent> {
    let mut subjects = violation.subjects.iter();
    let selector = EventSelector {
        history,
        violation,
        is_about_messages: subjects.any(|name| history.messages.contains_key(name)),
    };
    let window =
        violation.span.start.saturating_sub(CONTEXT_BEFORE)..violation.span.end + CONTEXT_AFTER;
    let mut events: Vec<TimelineEvent> = Vec::new();
    // The index in `events` of each selected operation that has not completed, by operation ID.
    let mut pending = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.at <= window.end) {
        let (operation, described) = match &entry.event {
            Event::Invoke { operation, action } => {
                (Some(*operation), selector.describe_action(action))
            }
            Event::Ok {
                operation,
                response,
            } => {
                if let Some(index) = pending.remove(operation) {
                    let event: &mut TimelineEvent = &mut events[index];
                    event.end = Some(entry.at);
                    event.outcome = Outcome::Succeeded;
                    event.description += &response_suffix(response);
                }
                continue;
            }
            Event::Fail { operation, reason } => {
                if let Some(index) = pending.remove(operation) {
                    let event: &mut TimelineEvent = &mut events[index];
                    event.end = Some(entry.at);
                    event.outcome = Outcome::Failed;
                    event.description += &format!(" (failed: {reason})");
                }
                continue;
            }
            Event::Info { operation, reason } => {
                if let Some(index) = pending.remove(operation) {
                    let event: &mut TimelineEvent = &mut events[index];
                    event.description += &format!(" (indeterminate: {reason})");
                }
                continue;
            }
            event => (None, selector.describe_event(event)),
        };
        let Some((actor, description)) = described else {
            continue;
        };
        let outcome = match operation {
            Some(operation) => {
                pending.insert(operation, events.len());
                Outcome::Indeterminate
            }
            None => Outcome::Instant,
        };
        events.push(TimelineEvent {
            start: entry.at,
            end: (outcome == Outcome::Instant).then_some(entry.at),
            actor,
            description,
            outcome,
        });
    }
    // Drop the events that ended before the window. An operation with an unknown outcome has no
    // end, so it is kept.
    events.retain(|event| event.end.unwrap_or(Micros::MAX) >= window.start);
    // Keep the latest events, because the violation occurs at the end.
    let surplus = events.len().saturating_sub(MAX_EVENTS);
    events.drain(..surplus);
    events
}

fn response_suffix(response: &Response) -> String {
    match response {
        Response::Retained { message_id } => format!(": {message_id}"),
        Response::Connected { session_present } => {
            if *session_present {
                ", session resumed".to_owned()
            } else {
                String::new()
            }
        }
        Response::NothingRetained => ": nothing".to_owned(),
        Response::Done => String::new(),
    }
}

impl EventSelector<'_> {
    fn is_subject(&self, name: &str) -> bool {
        self.violation
            .subjects
            .iter()
            .any(|subject| subject == name)
    }

    fn is_relevant_message(&self, id: &str, client: &str, topic: &str) -> bool {
        if self.is_about_messages {
            self.is_subject(id)
        } else {
            self.is_subject(client) || self.is_subject(topic)
        }
    }

    fn client_and_node(&self, connection: u32) -> (&str, &str) {
        let connection = self.history.connections.get(&connection);
        connection.map_or(("?", "?"), |connection| {
            (&connection.client, &connection.node)
        })
    }

    /// Returns the actor and description of an operation, if it is relevant.
    fn describe_action(&self, action: &Action) -> Option<(String, String)> {
        let (connection, is_relevant, description) = match action {
            Action::Connect {
                connection,
                client,
                will,
                ..
            } => {
                let will = will.as_ref().filter(|will| self.is_subject(&will.id));
                let is_relevant = self.is_subject(client) || will.is_some();
                let will = will.map_or_else(String::new, |will| format!(" with will {}", will.id));
                (connection, is_relevant, format!("connects{will}"))
            }
            Action::Subscribe {
                connection,
                filter,
                qos,
            } => {
                let is_relevant = self.is_relevant_filter(*connection, filter);
                let description = format!("subscribes to {filter}, QoS {qos}");
                (connection, is_relevant, description)
            }
            Action::Unsubscribe { connection, filter } => {
                let is_relevant = self.is_relevant_filter(*connection, filter);
                (
                    connection,
                    is_relevant,
                    format!("unsubscribes from {filter}"),
                )
            }
            Action::Publish {
                connection,
                message,
            } => {
                let Message {
                    id,
                    topic,
                    qos,
                    retain,
                    ..
                } = message;
                let retain_suffix = if *retain { ", retained" } else { "" };
                let is_relevant =
                    self.is_relevant_message(id, self.client_and_node(*connection).0, topic);
                let description = format!("publishes {id} to {topic}, QoS {qos}{retain_suffix}");
                (connection, is_relevant, description)
            }
            Action::ReadRetained { connection, topic } => {
                let is_relevant =
                    !self.is_about_messages && self.is_relevant_filter(*connection, topic);
                (connection, is_relevant, format!("reads {topic}"))
            }
            Action::Disconnect { connection } => {
                let is_relevant = self.is_subject(self.client_and_node(*connection).0);
                (connection, is_relevant, "sends DISCONNECT".to_owned())
            }
            Action::Abort { connection } => {
                let is_relevant = self.is_subject(self.client_and_node(*connection).0);
                (
                    connection,
                    is_relevant,
                    "closes the connection without DISCONNECT".to_owned(),
                )
            }
            Action::ChangeRight {
                node,
                right,
                change,
            } => {
                let description = match change {
                    RightChange::Grant => format!("grants {right}"),
                    RightChange::Remove => format!("removes {right}"),
                    RightChange::Deny => format!("revokes {right} with a deny rule"),
                };
                let is_relevant = self.is_subject(&right.topic);
                return is_relevant.then(|| (format!("operator on {node}"), description));
            }
        };
        is_relevant.then(|| (self.actor_name(*connection), description))
    }

    fn is_relevant_filter(&self, connection: u32, filter: &str) -> bool {
        self.is_subject(self.client_and_node(connection).0) || self.is_subject(filter)
    }

    fn actor_name(&self, connection: u32) -> String {
        let (client, node) = self.client_and_node(connection);
        format!("{client} on {node}")
    }

    /// Returns the actor and description of an event that is not an operation, if it is relevant.
    fn describe_event(&self, event: &Event) -> Option<(String, String)> {
        // A violation without subjects concerns the whole cluster.
        let is_relevant_node =
            |node: &str| self.violation.subjects.is_empty() || self.is_subject(node);
        match event {
            Event::Received(received)
            | Event::ReceivedFromObject {
                message: received, ..
            } => {
                let ReceivedMessage {
                    connection,
                    id,
                    topic,
                    qos,
                    ..
                } = received;
                let is_relevant =
                    self.is_relevant_message(id, self.client_and_node(*connection).0, topic);
                is_relevant.then(|| {
                    (
                        self.actor_name(*connection),
                        format!("receives {id} with QoS {qos}"),
                    )
                })
            }
            Event::ConnectionLost { connection, reason } => {
                let is_relevant = self.is_subject(self.client_and_node(*connection).0);
                is_relevant.then(|| {
                    (
                        self.actor_name(*connection),
                        format!("loses the connection: {reason}"),
                    )
                })
            }
            Event::Up { node, .. } => {
                is_relevant_node(node).then(|| (node.clone(), "starts".to_owned()))
            }
            Event::Down { node } => {
                is_relevant_node(node).then(|| (node.clone(), "stops".to_owned()))
            }
            Event::Crashed { node, cause } => {
                is_relevant_node(node).then(|| (node.clone(), format!("crashes: {cause}")))
            }
            Event::View {
                node,
                revision,
                digest,
            } => {
                let revision = format!("revision {revision}");
                let description = format!("reaches {revision} with digest {digest}");
                self.is_subject(&revision)
                    .then(|| (node.clone(), description))
            }
            Event::SinkDelivery(delivery) => self.is_subject(&delivery.id).then(|| {
                let description = format!(
                    "post {} with ID {}: {:?}",
                    delivery.id, delivery.stable_id, delivery.outcome
                );
                (format!("sink {}", delivery.sink), description)
            }),
            Event::Leader { node, term } => self.violation.subjects.is_empty().then(|| {
                let node = node.as_deref().unwrap_or("none");
                ("cluster".to_owned(), format!("leader: {node}, term {term}"))
            }),
            Event::Fault { stage, .. } => match stage {
                FaultStage::Injected { description, .. } => {
                    Some(("fault".to_owned(), description.clone()))
                }
                FaultStage::Healed => Some(("fault".to_owned(), "healed".to_owned())),
                FaultStage::Confirmed { .. } => None,
            },
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(at: Micros, event: &str) -> Entry {
        serde_json::from_str(&format!(r#"{{"at":{at},"event":{event}}}"#)).unwrap()
    }

    #[test]
    fn only_events_relevant_to_the_violation_are_selected() {
        let connect = |connection: u64, client: &str| {
            let action = format!(
                r#"{{"connect":{{"connection":{connection},"client":"{client}","node":"rep1",
                "is_persistent":false,"will":null}}}}"#
            );
            format!(r#"{{"invoke":{{"operation":{connection},"action":{action}}}}}"#)
        };
        let publish = |operation: u64, id: &str| {
            let message = format!(r#"{{"id":"{id}","topic":"t","qos":1,"retain":false}}"#);
            let action = format!(r#"{{"publish":{{"connection":1,"message":{message}}}}}"#);
            format!(r#"{{"invoke":{{"operation":{operation},"action":{action}}}}}"#)
        };
        let entries = [
            entry(1, &connect(1, "publisher")),
            entry(2, &connect(2, "subscriber")),
            entry(3, &publish(3, "m1")),
            entry(4, &publish(4, "m2")),
            entry(5, r#"{"ok":{"operation":3,"response":"done"}}"#),
        ];
        let violation = Violation {
            description: String::new(),
            span: 3..5,
            subjects: vec!["m1".to_owned(), "subscriber".to_owned()],
        };
        let events = relevant_events(
            &entries,
            &IndexedHistory::from_entries(&entries),
            &violation,
        );
        let descriptions = events
            .iter()
            .map(|event| format!("{} {}", event.actor, event.description));
        let descriptions: Vec<String> = descriptions.collect();
        assert_eq!(
            descriptions,
            [
                "subscriber on rep1 connects",
                "publisher on rep1 publishes m1 to t, QoS 1"
            ]
        );
        assert_eq!((events[1].start, events[1].end), (3, Some(5)));
    }
}
