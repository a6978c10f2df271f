//! The server of all simulated connectors. It takes a sink's messages as a webhook does, and offers
//! a source numbered *records* as a Kafka partition does.
//!
//! It is outside the simulated network, so the worker of a node that is cut off still reaches it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{FutureExt, TryFutureExt};
use quorate_checkers::objects::{Kind, SinkDelivery, SinkOutcome};
use quorate_connectors::{
    Attempt, Delivery, Incoming, IncomingMessage, OpenedSink, OpenedSource, Opener, Outcome,
    Settings, Sink, Source, Unavailable,
};
use quorate_model::retained::QoS;
use quorate_model::stable_hash::stable_hash;
use tokio::time::sleep;

use crate::scenarios::full_cluster::Process;
use crate::scenarios::full_cluster::client::payload;
use crate::scenarios::full_cluster::event::{Observation, SourceEvent};

/// The topic to which the source publishes.
pub(crate) const SOURCE_TOPIC: &str = "imports/0";
const MAX_FETCHED_RECORDS: u64 = 8;
const FETCH_INTERVAL: Duration = Duration::from_millis(100);
/// The server rejects a *poison* message at every attempt.
const POISON_PERCENT: u64 = 3;

/// The server as one node reaches it.
#[derive(Clone)]
pub(super) struct Server {
    process: Arc<Process>,
}

impl Server {
    pub(super) const fn new(process: Arc<Process>) -> Self {
        Self { process }
    }

    /// Carries a request or a response. This is quick and reliable once the load has ended.
    async fn transmit(&self) -> Result<(), Unavailable> {
        self.delay(1, 20).await;
        if !self.process.world.is_load_running() {
            return Ok(());
        }
        match self.draw(1, 100) {
            1..=4 => return Err(Unavailable::new("the connection was reset")),
            // Long enough for a checkpoint in the middle of a batch.
            5..=7 => self.delay(250, 600).await,
            // Longer than the connectors' timeout.
            8 => self.delay(1_500, 2_500).await,
            _ => {}
        }
        Ok(())
    }

    async fn delay(&self, min_ms: u64, max_ms: u64) {
        sleep(Duration::from_millis(self.draw(min_ms, max_ms))).await;
    }

    fn draw(&self, low: u64, high: u64) -> u64 {
        self.process.context.with_rng(|rng| rng.between(low, high))
    }

    fn connect<'a, T: Send + 'a>(&self, connection: T) -> Attempt<'a, T> {
        let server = self.clone();
        Box::pin(async move {
            server.transmit().await?;
            Ok(connection)
        })
    }
}

impl Opener for Server {
    fn open_sink<'a>(&self, settings: &'a Settings) -> OpenedSink<'a> {
        let name = settings.connector_name();
        let mut objects = self.process.world.plan.objects.iter();
        let object = objects.find(|object| object.name == name);
        let Some(Kind::Sink { batch_size }) = object.map(|object| object.kind) else {
            panic!("the plan has no sink `{name}`");
        };
        let connection: Box<dyn Sink + 'a> = Box::new(SinkConnection {
            server: self.clone(),
            settings,
            batch_size: batch_size as usize,
        });
        Ok(self.connect(connection))
    }

    fn open_source<'a>(&self, _: &'a Settings, position: String) -> OpenedSource<'a> {
        let connection: Box<dyn Source + 'a> = Box::new(SourceConnection {
            server: self.clone(),
            // The position of a new source is empty.
            next: position.parse().unwrap_or(0),
        });
        Ok(self.connect(connection))
    }
}

struct SinkConnection<'s> {
    server: Server,
    settings: &'s Settings,
    batch_size: usize,
}

impl SinkConnection<'_> {
    async fn send_in_order(&self, deliveries: Vec<&Delivery<'_>>) -> Result<(), Unavailable> {
        for request in deliveries.chunks(self.batch_size) {
            if self.settings.is_stopping() {
                break;
            }
            self.server.transmit().await?;
            let mut response = Vec::new();
            for delivery in request {
                response.push(self.accept_or_reject(delivery));
            }
            self.server.transmit().await?;
            for (delivery, outcome) in request.iter().zip(response) {
                delivery.settle(outcome);
            }
        }
        Ok(())
    }

    fn accept_or_reject(&self, delivery: &Delivery<'_>) -> Outcome {
        let process = &self.server.process;
        let message = delivery.message;
        let hash = stable_hash(process.world.plan.seed, message.record.payload);
        let (recorded, outcome) = if hash % 100 < POISON_PERCENT {
            (SinkOutcome::Rejected, Outcome::Rejected("poison".into()))
        } else {
            (SinkOutcome::Accepted, Outcome::Delivered)
        };
        process.observe(Observation::Sink(SinkDelivery {
            sink: self.settings.connector_name().to_owned(),
            id: payload::decode(message.record.payload),
            stable_id: message.id.clone(),
            topic: message.topic.to_owned(),
            outcome: recorded,
        }));
        outcome
    }
}

impl Sink for SinkConnection<'_> {
    /// Serves the publishers concurrently, so that a batch is settled out of order.
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        let mut by_publisher = BTreeMap::<u64, Vec<&Delivery<'_>>>::new();
        for delivery in batch {
            let publisher = delivery.message.publisher();
            by_publisher.entry(publisher).or_default().push(*delivery);
        }
        let mut sends: Vec<Attempt<'a, ()>> = Vec::new();
        for deliveries in by_publisher.into_values() {
            sends.push(Box::pin(self.send_in_order(deliveries)));
        }
        try_join_all(sends).map_ok(drop).boxed()
    }
}

struct SourceConnection {
    server: Server,
    /// The first record that is not acknowledged.
    next: u64,
}

impl SourceConnection {
    fn record_count(&self) -> u64 {
        let state = &self.server.process.world.state;
        state.source_records.load(Ordering::Relaxed)
    }
}

impl Source for SourceConnection {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        Box::pin(async move {
            while self.record_count() <= self.next {
                sleep(FETCH_INTERVAL).await;
            }
            self.server.transmit().await?;
            let end = self.record_count().min(self.next + MAX_FETCHED_RECORDS);
            Ok((self.next..end).map(incoming).collect())
        })
    }

    fn acknowledge(&mut self, count: usize) {
        for _ in 0..count {
            let event = SourceEvent::AckedUpstream(self.next.to_string());
            self.server.process.observe(Observation::Source(event));
            self.next += 1;
        }
    }

    fn position(&self) -> String {
        self.next.to_string()
    }
}

fn incoming(record: u64) -> Incoming {
    Incoming::Message(IncomingMessage {
        topic: SOURCE_TOPIC.to_owned(),
        payload: record.to_string().into_bytes(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Vec::new(),
        expiry_s: None,
    })
}
