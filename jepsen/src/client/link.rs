//! One connection of a client, by a library or by hand.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_checkers::history::{Action, Message, Response};
use rumqttc::v5::AsyncClient;
use rumqttc::v5::mqttbytes::QoS;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::ledger::{Asked, Ledger};
use super::raw::{self, Memory};
use super::{library, payload};
use crate::recorder::Recorder;

/// Messages of one client that wait to be acknowledged. More would only wait as well.
const MOST_WAITING: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Knocking,
    In { session_present: bool },
    Over,
}

/// What a CONNECT says, and to whom.
pub(super) struct Knock {
    pub(super) client: String,
    pub(super) node: String,
    pub(super) address: SocketAddr,
    pub(super) will: Option<Message>,
    /// Of a session that is to last.
    pub(super) memory: Option<Arc<Mutex<Memory>>>,
    /// A node that is fenced, or has no majority, lets nobody in; another one may.
    pub(super) patience: Duration,
}

pub(super) struct Link {
    ledger: Arc<Mutex<Ledger>>,
    pub(super) standing: watch::Receiver<Standing>,
    way: Way,
    driver: AbortHandle,
    connection: u32,
    /// What is still to be acknowledged in its session, if that is to last.
    memory: Option<Arc<Mutex<Memory>>>,
}

enum Way {
    Library(AsyncClient),
    Raw(mpsc::Sender<raw::Request>),
}

pub(super) fn qos(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Link {
    /// Returns when the client is in, or not.
    pub(super) async fn open(recorder: &Recorder, knock: Knock) -> Option<Self> {
        let connection = recorder.next_connection();
        let operation = recorder.invoke(Action::Connect {
            connection,
            client: knock.client.clone(),
            node: knock.node.clone(),
            is_lasting: knock.memory.is_some(),
            will: knock.will.clone(),
        });
        let ledger = Arc::new(Mutex::new(Ledger::new(recorder.clone(), connection)));
        let (standing, watched) = watch::channel(Standing::Knocking);
        let entering = raw::Entering {
            operation,
            ledger: Arc::clone(&ledger),
            standing,
        };
        let (memory, patience) = (knock.memory.clone(), knock.patience);
        let (way, driver) = match memory.clone() {
            None => {
                let (requests, driver) = library::start(knock, entering);
                (Way::Library(requests), driver)
            }
            Some(memory) => {
                let (requests, driver) = raw::start(knock, entering, memory);
                (Way::Raw(requests), driver)
            }
        };
        let mut link = Self {
            ledger,
            standing: watched,
            way,
            driver: driver.abort_handle(),
            connection,
            memory,
        };
        let answered = link.standing.wait_for(|it| *it != Standing::Knocking);
        let is_in = matches!(
            timeout(patience, answered).await,
            Ok(Ok(standing)) if matches!(*standing, Standing::In { .. })
        );
        if !is_in {
            // Whether the node has let it in meanwhile, nobody will know.
            if *link.standing.borrow() == Standing::Knocking {
                link.driver.abort();
                let mut ledger = locked(&link.ledger);
                ledger.is_left = true;
                recorder.info(operation, "no answer in time");
            }
            return None;
        }
        Some(link)
    }

    pub(super) fn is_over(&self) -> bool {
        *self.standing.borrow() == Standing::Over
    }

    /// All that it has subscribed to was granted; and if nothing is to be left, all that it has
    /// published was acknowledged.
    pub(super) fn is_idle(&self, is_all: bool) -> bool {
        let remembered = self
            .memory
            .as_ref()
            .map(|memory| locked(memory).open() == 0);
        locked(&self.ledger).is_idle(is_all) && (!is_all || remembered != Some(false))
    }

    /// Nothing that was to be read is still to come.
    pub(super) fn has_read(&self) -> bool {
        locked(&self.ledger).has_read()
    }

    pub(super) fn publish(&self, message: Message) {
        let remembered = self
            .memory
            .as_ref()
            .map_or(0, |memory| locked(memory).open());
        let mut ledger = locked(&self.ledger);
        if ledger.waiting() + remembered >= MOST_WAITING {
            return;
        }
        let operation = ledger.recorder.invoke(Action::Publish {
            connection: self.connection,
            message: message.clone(),
        });
        let qos = message.qos;
        self.hand_over(&mut ledger, Asked::Publish { operation, qos }, || {
            raw::Request::Publish {
                operation,
                message: message.clone(),
            }
        });
    }

    pub(super) fn subscribe(&self, filter: &str, qos: u8) {
        let mut ledger = locked(&self.ledger);
        let operation = ledger.recorder.invoke(Action::Subscribe {
            connection: self.connection,
            filter: filter.to_owned(),
            qos,
        });
        let asked = Asked::Subscribe { operation };
        self.hand_over(&mut ledger, asked, || raw::Request::Subscribe {
            filter: filter.to_owned(),
            qos,
        });
    }

    pub(super) fn unsubscribe(&self, filter: &str) {
        let mut ledger = locked(&self.ledger);
        let operation = ledger.recorder.invoke(Action::Unsubscribe {
            connection: self.connection,
            filter: filter.to_owned(),
        });
        let asked = Asked::Unsubscribe { operation };
        self.hand_over(&mut ledger, asked, || raw::Request::Unsubscribe {
            filter: filter.to_owned(),
        });
    }

    pub(super) fn read(&self, topic: &str) {
        let mut ledger = locked(&self.ledger);
        if !ledger.begins_read(topic) {
            return;
        }
        let operation = ledger.recorder.invoke(Action::Read {
            connection: self.connection,
            topic: topic.to_owned(),
        });
        ledger.read(topic, operation);
        let asked = Asked::Read {
            topic: topic.to_owned(),
        };
        self.hand_over(&mut ledger, asked, || raw::Request::Subscribe {
            filter: topic.to_owned(),
            qos: 1,
        });
    }

    /// The ledger stays locked, so that its order is that of the requests.
    fn hand_over(&self, ledger: &mut Ledger, asked: Asked, request: impl Fn() -> raw::Request) {
        ledger.ask(asked);
        let is_taken = match &self.way {
            Way::Raw(requests) => requests.try_send(request()).is_ok(),
            Way::Library(requests) => match request() {
                raw::Request::Publish { message, .. } => {
                    let payload = payload::encode(&message.id);
                    let level = qos(message.qos);
                    requests.try_publish(message.topic, level, message.retain, payload)
                }
                raw::Request::Subscribe { filter, qos: level } => {
                    requests.try_subscribe(filter, qos(level))
                }
                raw::Request::Unsubscribe { filter } => requests.try_unsubscribe(filter),
                raw::Request::Part => requests.try_disconnect(),
            }
            .is_ok(),
        };
        if !is_taken {
            ledger.take_back();
        }
    }

    pub(super) async fn part(mut self) {
        let is_said = {
            let mut ledger = locked(&self.ledger);
            if ledger.is_left {
                return;
            }
            ledger.is_left = true;
            let action = Action::Part {
                connection: self.connection,
            };
            let operation = ledger.recorder.invoke(action);
            ledger.recorder.ok(operation, Response::Done);
            match &self.way {
                Way::Raw(requests) => requests.try_send(raw::Request::Part).is_ok(),
                Way::Library(requests) => requests.try_disconnect().is_ok(),
            }
        };
        if is_said {
            // The node closes when it has heard it.
            let closed = self.standing.wait_for(|it| *it == Standing::Over);
            let _ = timeout(Duration::from_secs(1), closed).await;
        }
        self.driver.abort();
        locked(&self.ledger).end("the client has left");
    }

    pub(super) fn break_off(self) {
        let mut ledger = locked(&self.ledger);
        if !ledger.is_left {
            ledger.is_left = true;
            let action = Action::Break {
                connection: self.connection,
            };
            let operation = ledger.recorder.invoke(action);
            ledger.recorder.ok(operation, Response::Done);
        }
        self.driver.abort();
        ledger.end("the client has broken off");
    }
}
