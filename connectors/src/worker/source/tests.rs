//! How a source's worker handles refusals, which the simulator's brokers rarely produce.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Timestamp};
use quorate_model::message_log::Record;
use quorate_model::message_log::objects::{DeadLetter, ObjectRequest, ObjectResponse};
use quorate_model::object::{ConnectorSpec, ConnectorState, Options};
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::SourceWorker;
use crate::contract::{
    Attempt, Incoming, IncomingMessage, OpenedSink, OpenedSource, Opener, Source, Unavailable,
};
use crate::local_broker::LocalBroker;
use crate::settings::{Context, SKIP_REJECTED, Settings};
use crate::tenancy::Tenancy;
use crate::worker::host::Host;
use crate::worker::retry::Retrier;
use crate::worker::sink_log::SinkLog;

const TOPICS: &[&str] = &["a", "b", "c"];

/// It rejects the topic `#`.
#[derive(Default)]
struct Node {
    /// The responses to the first attempts to publish to `b` or `d`.
    refusals: Mutex<VecDeque<ReasonCode>>,
    view: Mutex<Option<ClusterView>>,
    is_full: bool,
    /// Whether each of the first requests finds room for its dead letters.
    has_room: Mutex<VecDeque<bool>>,
    submitted: Mutex<usize>,
    published: Mutex<Vec<String>>,
    /// By request.
    dead_letters: Mutex<Vec<Vec<DeadLetter>>>,
    position: Mutex<String>,
}

impl Node {
    fn refusing(reason: ReasonCode, times: usize) -> Self {
        Self {
            refusals: Mutex::new(vec![reason; times].into()),
            ..Self::default()
        }
    }
}

impl Host for Node {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        if let Some(view) = &*self.view.lock() {
            read(view);
        }
    }

    fn node_name(&self) -> &str {
        "node"
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn cluster_time(&self) -> Timestamp {
        Timestamp::default()
    }

    fn deliveries(&self, _: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>> {
        unreachable!("these tests have no sink")
    }

    fn request_objects(&self, request: ObjectRequest) -> Attempt<'_, ObjectResponse> {
        let ObjectRequest::StoreDeadLetters(source, batch) = request else {
            unreachable!("{request:?} is not expected");
        };
        DeadLetter::commands(source, &batch).unwrap();
        let is_stored = self.has_room.lock().pop_front().unwrap_or(!self.is_full);
        if is_stored {
            self.dead_letters.lock().push(batch);
        }
        Box::pin(ready(Ok(ObjectResponse::StoreDeadLetters { is_stored })))
    }

    fn load_state(&self, _: ObjectId, _: u32) -> Attempt<'_, ConnectorState> {
        unreachable!("only the supervisor loads the state")
    }

    fn save_position(&self, _: ObjectId, position: String) -> Attempt<'_, ()> {
        *self.position.lock() = position;
        Box::pin(ready(Ok(())))
    }
}

impl LocalBroker for Node {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: &'a [Publication<'a>],
        _: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        *self.submitted.lock() += messages.len();
        for (index, message) in messages.iter().enumerate() {
            let refusal = match message.topic {
                "b" | "d" => self.refusals.lock().pop_front(),
                "#" => Some(ReasonCode::TopicNameInvalid),
                _ => None,
            };
            if let Some(reason) = refusal {
                return Box::pin(ready(Err((index, reason))));
            }
            self.published.lock().push(message.topic.to_owned());
        }
        Box::pin(ready(Ok(())))
    }
}

/// A server with one message on each of `topics`. An empty topic stands for a deleted message.
#[derive(Clone, Copy)]
struct Server {
    topics: &'static [&'static str],
    key: Option<&'static str>,
    payload_bytes: usize,
}

const SERVER: Server = Server {
    topics: TOPICS,
    key: None,
    payload_bytes: 0,
};

impl Opener for Server {
    fn open_sink<'a>(&self, _: &'a Settings) -> OpenedSink<'a> {
        unreachable!("these tests have no sink")
    }

    fn open_source<'a>(&self, _: &'a Settings, position: String) -> OpenedSource<'a> {
        let next = position.parse().unwrap_or(0);
        let connection: Box<dyn Source + 'a> = Box::new(Connection {
            server: *self,
            next,
        });
        Ok(Box::pin(ready(Ok::<_, Unavailable>(connection))))
    }
}

struct Connection {
    server: Server,
    next: usize,
}

impl Source for Connection {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        if self.next == self.server.topics.len() {
            return Box::pin(pending());
        }
        let mut batch = Vec::new();
        for topic in &self.server.topics[self.next..] {
            let message = IncomingMessage {
                topic: (*topic).to_owned(),
                key: self.server.key.map(str::to_owned),
                payload: vec![0; self.server.payload_bytes],
                qos: QoS::AtLeastOnce,
                retain: false,
                properties: Vec::new(),
                expiry_s: None,
            };
            if topic.is_empty() {
                let reason = String::from("deleted");
                batch.push(Incoming::Lost { reason, message });
            } else {
                batch.push(Incoming::Message(message));
            }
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

async fn run_source(server: Server, node: Node, skips_rejected: bool) -> Arc<Node> {
    run_source_in(Tenancy::of_default(), server, node, skips_rejected).await
}

/// Runs a worker for ten seconds of paused time, and then stops it.
async fn run_source_in(
    tenancy: Tenancy,
    server: Server,
    node: Node,
    skips_rejected: bool,
) -> Arc<Node> {
    let host = Arc::new(node);
    let mut spec = ConnectorSpec {
        url: String::from("memory://server"),
        ..ConnectorSpec::default()
    };
    if skips_rejected {
        spec.options.set(SKIP_REJECTED.name, "true");
    }
    let mut context = Context::offline();
    context.tenancy = tenancy;
    let stop = context.stop.clone();
    let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
    let mut retrier = Retrier::new(host.clone(), String::new(), Arc::default(), stop.clone());
    let id = ObjectId::new(1);
    let worker =
        SourceWorker::new(id, &*host, String::new(), &server, &settings, &mut retrier).unwrap();
    tokio::spawn(async move {
        sleep(Duration::from_secs(10)).await;
        stop.cancel();
    });
    worker.run(&SinkLog::new(host.clone())).await;
    host
}

#[tokio::test(start_paused = true)]
async fn temporary_refusal_repeats_and_skips_nothing() {
    let host = run_source(SERVER, Node::refusing(ReasonCode::ServerBusy, 3), true).await;
    assert_eq!(*host.published.lock(), TOPICS);
    assert_eq!(*host.position.lock(), "3");
}

#[tokio::test(start_paused = true)]
async fn position_stays_before_a_rejected_message_until_it_is_stored_or_allowed() {
    for (refusals, published, position) in [(100, "ac", "1"), (4, "acb", "3")] {
        let mut node = Node::refusing(ReasonCode::NotAuthorized, refusals);
        node.is_full = true;
        let host = run_source(SERVER, node, false).await;
        assert_eq!(host.published.lock().concat(), published);
        assert_eq!(*host.position.lock(), position);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_in_a_full_source_keep_their_order_when_they_are_allowed() {
    let topics = &["b", "d"];
    // The right returns just after the second attempt of `b`.
    let mut node = Node::refusing(ReasonCode::NotAuthorized, 3);
    node.is_full = true;
    let host = run_source(Server { topics, ..SERVER }, node, false).await;
    assert_eq!(*host.published.lock(), ["b", "d"]);
}

#[tokio::test(start_paused = true)]
async fn rejected_messages_are_stored_together_and_the_others_published() {
    let topics = &["b", "a", "#", "c"];
    let node = Node::refusing(ReasonCode::NotAuthorized, 100);
    let host = run_source(Server { topics, ..SERVER }, node, false).await;
    assert_eq!(*host.published.lock(), ["a", "c"]);
    assert_eq!(*host.position.lock(), "4");
    let [batch] = host.dead_letters.lock().clone().try_into().unwrap();
    let stored: Vec<_> = batch.iter().map(|letter| &letter.topic).collect();
    assert_eq!(stored, ["b", "$SYS/unpublishable"]);
}

#[tokio::test(start_paused = true)]
async fn source_publishes_only_within_its_tenant() {
    let topics = &["a", "$\u{1f}/000001/a"];
    for tenancy in [Tenancy::of_default(), Tenancy::of_acme(&[])] {
        let tenant = tenancy.id;
        let server = Server { topics, ..SERVER };
        let host = run_source_in(tenancy, server, Node::default(), false).await;
        assert_eq!(host.published.lock().concat(), tenant.qualify_topic("a"));
        let [letter] = host.dead_letters.lock().concat().try_into().unwrap();
        assert_eq!(letter.topic, tenant.qualify_topic("$SYS/unpublishable"));
        let author = Record::decode(&letter.record).unwrap().author;
        assert_eq!(author.principal.unwrap(), tenant.qualify("source:test"));
    }
}

#[tokio::test(start_paused = true)]
async fn dead_letter_belongs_to_its_key_or_else_its_topic() {
    let long_key: &'static str = "é".repeat(40_000).leak();
    for (key, payload_bytes, expected) in [
        (None, 0, vec!["b", "#"]),
        (Some(""), 0, vec!["b", "#"]),
        (Some("meter"), 0, vec!["meter"; 2]),
        (Some(long_key), 0, vec![&long_key[..252]; 2]),
        (None, 6 << 20, vec!["b", "b", "#", "#"]),
    ] {
        let server = Server {
            topics: &["b", "#"],
            key,
            payload_bytes,
        };
        let node = Node::refusing(ReasonCode::NotAuthorized, 100);
        let host = run_source(server, node, false).await;
        let letters = host.dead_letters.lock().concat();
        let mut client_ids = Vec::new();
        for letter in &letters {
            let author = Record::decode(&letter.record).unwrap().author;
            assert!(author.principal.unwrap().starts_with("source:"));
            client_ids.push(author.client_id.unwrap());
        }
        assert_eq!(client_ids, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_of_rejected_messages_takes_linear_work() {
    static INVALID: [&str; 3_000] = ["#"; 3_000];
    let topics = &INVALID;
    let host = run_source(Server { topics, ..SERVER }, Node::default(), false).await;
    assert_eq!(host.dead_letters.lock().concat().len(), topics.len());
    assert!(*host.submitted.lock() < 4 * topics.len());
}

#[tokio::test(start_paused = true)]
async fn large_messages_are_stored_completely_and_once_despite_a_refusal() {
    for payload_bytes in [3 << 20, 6 << 20] {
        let server = Server {
            topics: &["#", "#"],
            payload_bytes,
            ..SERVER
        };
        let node = Node::default();
        node.has_room.lock().extend([true, false]);
        let host = run_source(server, node, false).await;
        let mut stored = 0;
        for letter in host.dead_letters.lock().iter().flatten() {
            stored += Record::decode(&letter.record).unwrap().payload.len();
        }
        assert_eq!(stored, 2 * payload_bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn skip_rejected_discards_only_the_rejected_message() {
    let host = run_source(SERVER, Node::refusing(ReasonCode::NotAuthorized, 100), true).await;
    assert!(host.dead_letters.lock().is_empty());
    assert_eq!(*host.published.lock(), ["a", "c"]);
    assert_eq!(*host.position.lock(), "3");
}

#[tokio::test(start_paused = true)]
async fn loss_becomes_a_dead_letter_but_does_not_wait_for_the_upgrade() {
    let topics = &["a", "", "c"];
    let unfinalized = ClusterView::new(0);
    assert!(unfinalized.cluster_version() < 4);
    for (view, letters) in [(None, 1), (Some(unfinalized), 0)] {
        let node = Node {
            view: Mutex::new(view),
            ..Node::default()
        };
        let host = run_source(Server { topics, ..SERVER }, node, false).await;
        assert_eq!(host.dead_letters.lock().concat().len(), letters);
        assert_eq!(*host.published.lock(), ["a", "c"]);
        assert_eq!(*host.position.lock(), "3");
    }
}
