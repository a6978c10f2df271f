//! How a source's worker handles refusals, which the simulator's brokers rarely produce.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::ObjectId;
use quorate_model::object::{ConnectorSpec, Options};
use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use tokio::time::sleep;

use super::fixture::MemoryHost;
use super::retry::Retrier;
use super::source::SourceWorker;
use crate::contract::{
    Attempt, Incoming, IncomingMessage, OpenedSink, OpenedSource, Opener, Source, Unavailable,
};
use crate::settings::{Context, SKIP_REJECTED, Settings};
use crate::sockets::Sockets;

/// The server has one message on each.
const TOPICS: [&str; 3] = ["a", "b", "c"];

struct Server;

impl Opener for Server {
    fn open_sink<'a>(&self, _: &'a Settings) -> OpenedSink<'a> {
        unreachable!("these tests have no sink")
    }

    fn open_source<'a>(&self, _: &'a Settings, position: String) -> OpenedSource<'a> {
        let next = position.parse().unwrap_or(0);
        let connection: Box<dyn Source + 'a> = Box::new(Connection { next });
        Ok(Box::pin(ready(Ok::<_, Unavailable>(connection))))
    }
}

struct Connection {
    next: usize,
}

impl Source for Connection {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        if self.next == TOPICS.len() {
            return Box::pin(pending());
        }
        let mut batch = Vec::new();
        for topic in &TOPICS[self.next..] {
            batch.push(Incoming::Message(IncomingMessage {
                topic: (*topic).to_owned(),
                payload: Vec::new(),
                qos: QoS::AtLeastOnce,
                retain: false,
                properties: Vec::new(),
                expiry_s: None,
            }));
        }
        Box::pin(ready(Ok(batch)))
    }

    fn acknowledge(&mut self, count: usize) {
        self.next += count;
    }

    fn position(&self) -> String {
        self.next.to_string()
    }
}

/// Runs a worker for ten seconds of paused time, and then stops it.
async fn run_source(refusals: &[ReasonCode], skips_rejected: bool) -> Arc<MemoryHost> {
    let host = Arc::new(MemoryHost {
        refusals: Mutex::new(refusals.iter().copied().collect()),
        ..MemoryHost::default()
    });
    let mut spec = ConnectorSpec {
        url: String::from("memory://server"),
        ..ConnectorSpec::default()
    };
    if skips_rejected {
        spec.options.set(SKIP_REJECTED.name, "true");
    }
    let context = Context::for_connection_test(Sockets::new(0));
    let stop = context.stop.clone();
    let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
    let mut retrier = Retrier::new(host.clone(), String::new(), Arc::default(), stop.clone());
    let id = ObjectId::new(1);
    let worker =
        SourceWorker::new(id, &*host, String::new(), &Server, &settings, &mut retrier).unwrap();
    tokio::spawn(async move {
        sleep(Duration::from_secs(10)).await;
        stop.cancel();
    });
    worker.run().await;
    host
}

#[tokio::test(start_paused = true)]
async fn temporary_refusal_repeats_and_skips_nothing() {
    let host = run_source(&[ReasonCode::ServerBusy; 3], true).await;
    assert_eq!(*host.published.lock(), TOPICS);
    assert_eq!(*host.position.lock(), "3");
}

#[tokio::test(start_paused = true)]
async fn position_stays_before_a_rejected_message() {
    let host = run_source(&[ReasonCode::NotAuthorized; 100], false).await;
    assert_eq!(*host.published.lock(), ["a"]);
    assert_eq!(*host.position.lock(), "1");
}

#[tokio::test(start_paused = true)]
async fn skip_rejected_discards_only_the_rejected_message() {
    let host = run_source(&[ReasonCode::NotAuthorized; 100], true).await;
    assert_eq!(*host.published.lock(), ["a", "c"]);
    assert_eq!(*host.position.lock(), "3");
}
