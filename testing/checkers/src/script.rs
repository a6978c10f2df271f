//! Short histories for tests. Each step takes a millisecond.

#![allow(clippy::unwrap_used)]

use crate::history::{
    Action, Census, Entry, Event, FaultEffect, Message, Micros, Phase, Receipt, Response, Stage,
};
use crate::story::IndexedHistory;

#[derive(Debug, Clone, Default)]
pub(crate) struct Script {
    entries: Vec<Entry>,
    now: Micros,
    operations: u64,
    faults: u32,
}

impl Script {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn story(&self) -> IndexedHistory {
        IndexedHistory::of(&self.entries)
    }

    fn add(mut self, event: Event) -> Self {
        self.now += 1_000;
        self.entries.push(Entry {
            at: self.now,
            event,
        });
        self
    }

    fn ask(mut self, action: Action) -> Self {
        self.operations += 1;
        let operation = self.operations;
        self.add(Event::Invoke { operation, action })
    }

    fn answer(self, answer: Response) -> Self {
        let operation = self.operations;
        self.add(Event::Ok { operation, answer })
    }

    pub(crate) fn wait(mut self, time: Micros) -> Self {
        self.now += time;
        self
    }

    fn connect(
        self,
        connection: u32,
        client: &str,
        node: &str,
        (is_lasting, session_present): (bool, bool),
        will: Option<Message>,
    ) -> Self {
        let script = self.ask(Action::Connect {
            connection,
            client: client.to_owned(),
            node: node.to_owned(),
            is_lasting,
            will,
        });
        script.answer(Response::Entered { session_present })
    }

    pub(crate) fn enter(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect(connection, client, node, (false, false), None)
    }

    /// Its former session goes on.
    pub(crate) fn resume(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect(connection, client, node, (true, true), None)
    }

    /// It is told that there is none.
    pub(crate) fn begin_anew(self, connection: u32, client: &str, node: &str) -> Self {
        self.connect(connection, client, node, (true, false), None)
    }

    pub(crate) fn enter_with_will(
        self,
        connection: u32,
        client: &str,
        node: &str,
        id: &str,
        topic: &str,
    ) -> Self {
        let will = message(id, topic, 1, false);
        self.connect(connection, client, node, (false, false), Some(will))
    }

    pub(crate) fn subscribe(self, connection: u32, filter: &str, qos: u8) -> Self {
        let filter = filter.to_owned();
        let script = self.ask(Action::Subscribe {
            connection,
            filter,
            qos,
        });
        script.answer(Response::Done)
    }

    /// There is no SUBACK.
    pub(crate) fn ask_for(self, connection: u32, filter: &str) -> Self {
        let filter = filter.to_owned();
        self.ask(Action::Subscribe {
            connection,
            filter,
            qos: 1,
        })
    }

    /// There is no CONNACK.
    pub(crate) fn knock(self, connection: u32, client: &str, node: &str) -> Self {
        self.ask(Action::Connect {
            connection,
            client: client.to_owned(),
            node: node.to_owned(),
            is_lasting: false,
            will: None,
        })
    }

    /// The SUBACK comes last.
    pub(crate) fn subscribe_and_unsubscribe(self, connection: u32, filter: &str) -> Self {
        let filter = filter.to_owned();
        let script = self.ask(Action::Subscribe {
            connection,
            filter: filter.clone(),
            qos: 1,
        });
        let operation = script.operations;
        let script = script.ask(Action::Unsubscribe { connection, filter });
        script.add(Event::Ok {
            operation,
            answer: Response::Done,
        })
    }

    pub(crate) fn unsubscribe(self, connection: u32, filter: &str) -> Self {
        let filter = filter.to_owned();
        let script = self.ask(Action::Unsubscribe { connection, filter });
        script.answer(Response::Done)
    }

    pub(crate) fn publish(self, connection: u32, id: &str, topic: &str, qos: u8) -> Self {
        let message = message(id, topic, qos, false);
        self.ask(Action::Publish {
            connection,
            message,
        })
    }

    pub(crate) fn retain(self, connection: u32, id: &str, topic: &str) -> Self {
        let message = message(id, topic, 1, true);
        self.ask(Action::Publish {
            connection,
            message,
        })
    }

    fn sending(&self, id: &str) -> u64 {
        let sent = self.entries.iter().find_map(|entry| match &entry.event {
            Event::Invoke {
                operation,
                action: Action::Publish { message, .. },
            } if message.id == id => Some(*operation),
            _ => None,
        });
        sent.unwrap()
    }

    pub(crate) fn acknowledge(self, id: &str) -> Self {
        let operation = self.sending(id);
        self.add(Event::Ok {
            operation,
            answer: Response::Done,
        })
    }

    pub(crate) fn refuse(self, id: &str) -> Self {
        let operation = self.sending(id);
        let why = "full".to_owned();
        self.add(Event::Fail { operation, why })
    }

    pub(crate) fn publish_again(self, connection: u32, id: &str) -> Self {
        let operation = self.sending(id);
        self.add(Event::Again {
            operation,
            connection,
        })
    }

    pub(crate) fn read(self, connection: u32, topic: &str, id: &str) -> Self {
        let topic = topic.to_owned();
        let message = id.to_owned();
        let script = self.ask(Action::Read { connection, topic });
        script.answer(Response::Retained { message })
    }

    pub(crate) fn read_nothing(self, connection: u32, topic: &str) -> Self {
        let topic = topic.to_owned();
        self.ask(Action::Read { connection, topic })
    }

    pub(crate) fn receive(self, connection: u32, id: &str) -> Self {
        self.take(connection, id, false)
    }

    pub(crate) fn receive_again(self, connection: u32, id: &str) -> Self {
        self.take(connection, id, true)
    }

    fn take(self, connection: u32, id: &str, duplicate: bool) -> Self {
        let sent = self.entries.iter().find_map(|entry| match &entry.event {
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
        let sent = sent.unwrap_or_else(|| message(id, "t", 1, false));
        self.add(Event::Received(Receipt {
            connection,
            id: sent.id,
            topic: sent.topic,
            qos: sent.qos,
            retain: false,
            duplicate,
        }))
    }

    pub(crate) fn part(self, connection: u32) -> Self {
        self.ask(Action::Part { connection })
    }

    pub(crate) fn break_off(self, connection: u32) -> Self {
        self.ask(Action::Break { connection })
    }

    pub(crate) fn end(self, connection: u32) -> Self {
        let why = "closed".to_owned();
        self.add(Event::Ended { connection, why })
    }

    pub(crate) fn fault(mut self, what: &str, nodes: &[&str], harm: FaultEffect) -> Self {
        self.faults += 1;
        let stage = Stage::Begins {
            what: what.to_owned(),
            nodes: nodes.iter().map(|it| (*it).to_owned()).collect(),
            harm,
        };
        let fault = self.faults;
        self.add(Event::Fault { fault, stage })
    }

    pub(crate) fn heal(self) -> Self {
        let fault = self.faults;
        let stage = Stage::Ends;
        self.add(Event::Fault { fault, stage })
    }

    pub(crate) fn crash(self, node: &str) -> Self {
        self.add(Event::Crashed {
            node: node.to_owned(),
            how: "signal 6".to_owned(),
        })
    }

    pub(crate) fn view(self, node: &str, revision: u64, digest: &str) -> Self {
        self.add(Event::View {
            node: node.to_owned(),
            revision,
            digest: digest.to_owned(),
        })
    }

    pub(crate) fn command(self, what: &str, refusal: Option<&str>) -> Self {
        self.add(Event::Command {
            what: what.to_owned(),
            refusal: refusal.map(str::to_owned),
        })
    }

    pub(crate) fn phase(self, phase: Phase) -> Self {
        self.add(Event::Phase(phase))
    }

    /// With a minute before it, so that nothing is under way any more.
    pub(crate) fn over(self) -> Self {
        self.wait(60_000_000).phase(Phase::Over)
    }

    /// What `asked` knows of `node`.
    pub(crate) fn census(self, asked: &str, node: &str, routes: &[&str], clients: &[&str]) -> Self {
        let [asked, node] = [asked, node].map(str::to_owned);
        let routes = routes
            .iter()
            .map(|it| ((*it).to_owned(), vec![node.clone()]));
        let clients = clients.iter().map(|it| ((*it).to_owned(), node.clone()));
        self.add(Event::Census(Census {
            node: asked,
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
    }
}
