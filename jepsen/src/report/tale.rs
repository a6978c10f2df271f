//! What happened around the first thing that was wrong: who did what with it, and when.

use std::collections::BTreeMap;

use quorate_checkers::history::{Action, Entry, Event, Message, Micros, Receipt, Response, Stage};
use quorate_checkers::promises::Violation;
use quorate_checkers::story::IndexedHistory;

/// More would only be a grey wall.
const MOST: usize = 80;
pub(super) const BEFORE: Micros = 1_000_000;
pub(super) const AFTER: Micros = 500_000;

/// One line of the tale.
pub(super) struct Deed {
    pub(super) from: Micros,
    /// `None`: nobody knows whether it has happened.
    pub(super) to: Option<Micros>,
    pub(super) who: String,
    pub(super) what: String,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Failed,
    Open,
    /// It happened in a moment, and nobody had to answer.
    Moment,
}

struct Teller<'a> {
    story: &'a IndexedHistory,
    violation: &'a Violation,
    /// One message or several; others are of no interest then.
    is_about_messages: bool,
}

/// All that concerns the violation, in the order of time.
pub(super) fn tell(entries: &[Entry], story: &IndexedHistory, violation: &Violation) -> Vec<Deed> {
    let mut names = violation.about.iter();
    let teller = Teller {
        story,
        violation,
        is_about_messages: names.any(|name| story.messages.contains_key(name)),
    };
    let time = violation.span.start.saturating_sub(BEFORE)..violation.span.end + AFTER;
    let mut deeds: Vec<Deed> = Vec::new();
    let mut open = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.at <= time.end) {
        let (operation, told) = match &entry.event {
            Event::Invoke { operation, action } => (Some(*operation), teller.action(action)),
            Event::Ok { operation, answer } => {
                if let Some(deed) = open.remove(operation) {
                    let deed: &mut Deed = &mut deeds[deed];
                    (deed.to, deed.outcome) = (Some(entry.at), Outcome::Done);
                    deed.what += &answered(answer);
                }
                continue;
            }
            Event::Fail { operation, why } => {
                if let Some(deed) = open.remove(operation) {
                    let deed: &mut Deed = &mut deeds[deed];
                    (deed.to, deed.outcome) = (Some(entry.at), Outcome::Failed);
                    deed.what += &format!(" (refused: {why})");
                }
                continue;
            }
            Event::Info { operation, why } => {
                if let Some(deed) = open.remove(operation) {
                    let deed: &mut Deed = &mut deeds[deed];
                    deed.what += &format!(" (unknown: {why})");
                }
                continue;
            }
            event => (None, teller.moment(event)),
        };
        let Some((who, what)) = told else {
            continue;
        };
        let outcome = match operation {
            Some(operation) => {
                open.insert(operation, deeds.len());
                Outcome::Open
            }
            None => Outcome::Moment,
        };
        deeds.push(Deed {
            from: entry.at,
            to: (outcome == Outcome::Moment).then_some(entry.at),
            who,
            what,
            outcome,
        });
    }
    deeds.retain(|deed| deed.to.unwrap_or(Micros::MAX) >= time.start);
    // The end is where it went wrong.
    let surplus = deeds.len().saturating_sub(MOST);
    deeds.drain(..surplus);
    deeds
}

fn answered(answer: &Response) -> String {
    match answer {
        Response::Retained { message } => format!(": {message}"),
        Response::Entered { session_present } => match session_present {
            true => ", to its session".to_owned(),
            false => String::new(),
        },
        Response::Done => String::new(),
    }
}

impl Teller<'_> {
    fn is_about(&self, name: &str) -> bool {
        self.violation.about.iter().any(|it| it == name)
    }

    fn is_about_message(&self, id: &str, client: &str, topic: &str) -> bool {
        match self.is_about_messages {
            true => self.is_about(id),
            false => self.is_about(client) || self.is_about(topic),
        }
    }

    /// Client and node.
    fn ends(&self, connection: u32) -> (&str, &str) {
        let connection = self.story.connections.get(&connection);
        connection.map_or(("?", "?"), |it| (&it.client, &it.node))
    }

    /// Who does what, if it is of interest.
    fn action(&self, action: &Action) -> Option<(String, String)> {
        let (connection, is_about, what) = match action {
            Action::Connect {
                connection,
                client,
                will,
                ..
            } => {
                let will = will.as_ref().filter(|will| self.is_about(&will.id));
                let is_about = self.is_about(client) || will.is_some();
                let will =
                    will.map_or_else(String::new, |will| format!(" with the will {}", will.id));
                (connection, is_about, format!("connects{will}"))
            }
            Action::Subscribe {
                connection,
                filter,
                qos,
            } => {
                let is_about = self.is_about_filter(*connection, filter);
                let what = format!("subscribes to {filter}, QoS {qos}");
                (connection, is_about, what)
            }
            Action::Unsubscribe { connection, filter } => {
                let is_about = self.is_about_filter(*connection, filter);
                (connection, is_about, format!("unsubscribes from {filter}"))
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
                } = message;
                let kept = if *retain { ", retained" } else { "" };
                let is_about = self.is_about_message(id, self.ends(*connection).0, topic);
                let what = format!("publishes {id} to {topic}, QoS {qos}{kept}");
                (connection, is_about, what)
            }
            Action::Read { connection, topic } => {
                let is_about = !self.is_about_messages && self.is_about_filter(*connection, topic);
                (connection, is_about, format!("reads {topic}"))
            }
            Action::Part { connection } => {
                let is_about = self.is_about(self.ends(*connection).0);
                (connection, is_about, "says goodbye".to_owned())
            }
            Action::Break { connection } => {
                let is_about = self.is_about(self.ends(*connection).0);
                (connection, is_about, "is gone without a goodbye".to_owned())
            }
        };
        is_about.then(|| (self.name(*connection), what))
    }

    fn is_about_filter(&self, connection: u32, filter: &str) -> bool {
        self.is_about(self.ends(connection).0) || self.is_about(filter)
    }

    fn name(&self, connection: u32) -> String {
        let (client, node) = self.ends(connection);
        format!("{client} on {node}")
    }

    /// What nobody has to answer.
    fn moment(&self, event: &Event) -> Option<(String, String)> {
        // Some promises are about the whole cluster.
        let is_about_node = |node: &str| self.violation.about.is_empty() || self.is_about(node);
        match event {
            Event::Received(receipt) => {
                let Receipt {
                    connection,
                    id,
                    topic,
                    qos,
                    ..
                } = receipt;
                let is_about = self.is_about_message(id, self.ends(*connection).0, topic);
                is_about.then(|| (self.name(*connection), format!("got {id} with QoS {qos}")))
            }
            Event::Ended { connection, why } => {
                let is_about = self.is_about(self.ends(*connection).0);
                is_about.then(|| (self.name(*connection), format!("was disconnected: {why}")))
            }
            Event::Up { node, .. } => {
                is_about_node(node).then(|| (node.clone(), "was started".to_owned()))
            }
            Event::Down { node } => {
                is_about_node(node).then(|| (node.clone(), "is down".to_owned()))
            }
            Event::Crashed { node, how } => {
                is_about_node(node).then(|| (node.clone(), format!("has ended: {how}")))
            }
            Event::View {
                node,
                revision,
                digest,
            } => {
                let revision = format!("revision {revision}");
                let what = format!("has {revision} with the digest {digest}");
                self.is_about(&revision).then(|| (node.clone(), what))
            }
            Event::Leader { node, term } => self.violation.about.is_empty().then(|| {
                let node = node.as_deref().unwrap_or("nobody");
                (
                    "cluster".to_owned(),
                    format!("{node} leads, in term {term}"),
                )
            }),
            Event::Fault { stage, .. } => match stage {
                Stage::Begins { what, .. } => Some(("fault".to_owned(), what.clone())),
                Stage::Ends => Some(("fault".to_owned(), "is over".to_owned())),
                Stage::Bites { .. } => None,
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
    fn a_tale_has_what_concerns_the_violation_and_nothing_else() {
        let connect = |connection: u64, client: &str| {
            let action = format!(
                r#"{{"connect":{{"connection":{connection},"client":"{client}","node":"rep1",
                "is_lasting":false,"will":null}}}}"#
            );
            format!(r#"{{"invoke":{{"operation":{connection},"action":{action}}}}}"#)
        };
        let publish = |operation: u64, id: &str| {
            let message = format!(r#"{{"id":"{id}","topic":"t","qos":1,"retain":false}}"#);
            let action = format!(r#"{{"publish":{{"connection":1,"message":{message}}}}}"#);
            format!(r#"{{"invoke":{{"operation":{operation},"action":{action}}}}}"#)
        };
        let entries = [
            entry(1, &connect(1, "speaker")),
            entry(2, &connect(2, "listener")),
            entry(3, &publish(3, "m1")),
            entry(4, &publish(4, "m2")),
            entry(5, r#"{"ok":{"operation":3,"answer":"done"}}"#),
        ];
        let violation = Violation {
            what: String::new(),
            span: 3..5,
            about: vec!["m1".to_owned(), "listener".to_owned()],
        };
        let deeds = tell(&entries, &IndexedHistory::of(&entries), &violation);
        let told = deeds
            .iter()
            .map(|deed| format!("{} {}", deed.who, deed.what));
        let told: Vec<String> = told.collect();
        assert_eq!(
            told,
            [
                "listener on rep1 connects",
                "speaker on rep1 publishes m1 to t, QoS 1"
            ]
        );
        assert_eq!((deeds[1].from, deeds[1].to), (3, Some(5)));
    }
}
