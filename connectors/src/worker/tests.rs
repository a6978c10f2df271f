//! How a source's worker handles refusals, which the simulator's brokers rarely produce.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse};
use quorate_model::object::{ConnectorSpec, ConnectorState, Options};
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::host::Host;
use super::retry::Retrier;
use super::source::SourceWorker;
use crate::contract::{
    Attempt, Incoming, IncomingMessage, OpenedSink, OpenedSource, Opener, Source, Unavailable,
};
use crate::settings::{Context, SKIP_REJECTED, Settings};
use crate::sockets::Sockets;

/// The server has one message on each.
const TOPICS: [&str; 3] = ["a", "b", "c"];

struct MemoryHost {
    /// The responses to the first attempts to publish to `b`.
    refusals: Mutex<VecDeque<ReasonCode>>,
    published: Mutex<Vec<String>>,
    position: Mutex<String>,
}

impl Host for MemoryHost {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self, _: &mut dyn FnMut(&ClusterView)) {}

    fn node_name(&self) -> &str {
        "node"
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn cluster_time(&self) -> Timestamp {
        Timestamp::default()
    }

    fn request_objects(&self, _: ObjectRequest) -> Attempt<'_, ObjectResponse> {
        unreachable!("only sinks use the object shard")
    }

    fn load_state(&self, _: ObjectId, _: u32) -> Attempt<'_, ConnectorState> {
        unreachable!("only the supervisor loads the state")
    }

    fn save_position(&self, _: ObjectId, position: String) -> Attempt<'_, ()> {
        *self.position.lock() = position;
        Box::pin(ready(Ok(())))
    }

    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: &'a [Publication<'a>],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        for (index, message) in messages.iter().enumerate() {
            if message.topic == "b"
                && let Some(reason) = self.refusals.lock().pop_front()
            {
                return Box::pin(ready(Err((index, reason))));
            }
            self.published.lock().push(message.topic.to_owned());
        }
        Box::pin(ready(Ok(())))
    }
}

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
        published: Mutex::default(),
        position: Mutex::default(),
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
