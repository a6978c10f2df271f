//! The `visibility` scenario: measures how soon a new subscription takes effect across a cluster.
//! As soon as a subscriber gets its SUBACK, its paired publisher, optionally on another node,
//! publishes to the new topic. That message must arrive.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::{SubscriptionIds, encode};
use quorate_mqtt::packet::{Packet, Publish, PublishProperties};

use super::client_group::{POLL_TIMEOUT, Watchdog};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::{P50, P99, Report};
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::traffic::Counters;

/// Measure the time from SUBSCRIBE to SUBACK and to the first message, which is published on
/// --publish-port as soon as the SUBACK arrives
#[derive(Args, Clone, Debug)]
pub struct Visibility {
    /// Number of subscriber and publisher pairs; each subscribes to one new filter at a time
    #[arg(long, default_value_t = 10, value_name = "COUNT")]
    pub pairs: usize,
    /// Total number of filters
    #[arg(long, default_value_t = 5_000, value_name = "COUNT")]
    pub filters: usize,
}

/// Subscribers have the indices `0..pairs`; the publisher for subscriber `i` is `pairs + i`.
struct PairedClients<'a> {
    target: &'a Target,
    subscribers: Vec<Subscriber>,
    connected: usize,
    /// Subscribers that have their SUBACK and whose message has yet to be published.
    awaiting_publish: Vec<usize>,
    /// Time from sending a SUBSCRIBE to receiving its SUBACK.
    suback_latency: Histogram,
    /// Time from sending a SUBSCRIBE to receiving the message on the new topic.
    message_latency: Histogram,
    counters: Counters,
}

struct Subscriber {
    /// The topics to subscribe to, in order. Cleared when the last message has arrived.
    topics: Vec<String>,
    subscriptions: SubscribeQueue,
    subscribe_sent_ns: u64,
}

impl Visibility {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.pairs > 0, "--pairs must be at least 1");
        ensure!(
            self.filters >= self.pairs,
            "--filters must be at least --pairs"
        );
        raise_fd_limit(2 * self.pairs)?;
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        pool.set_alternate_target(self.pairs, target.publish_address()?);
        let mut clients = PairedClients::new(target, self);
        let mut watchdog = Watchdog::start();
        for client in 0..2 * self.pairs {
            pool.open(client)?;
        }
        while clients.connected < 2 * self.pairs {
            pool.turn(&mut clients, Some(POLL_TIMEOUT))?;
            watchdog.check(clients.connected, &clients.counters)?;
        }
        for subscriber in 0..self.pairs {
            let now_ns = pool.now_ns();
            if let Some(out) = pool.output_buffer(subscriber) {
                clients.subscribe_next(subscriber, now_ns, out);
            }
        }
        let meter = target.start_meter()?;
        let mut watchdog = Watchdog::start();
        while !clients.subscribers.iter().all(Subscriber::is_done) {
            for subscriber in std::mem::take(&mut clients.awaiting_publish) {
                if let Some(out) = pool.output_buffer(self.pairs + subscriber) {
                    clients.publish(subscriber, out);
                }
            }
            pool.turn(&mut clients, Some(POLL_TIMEOUT))?;
            let done = clients.suback_latency.count() + clients.message_latency.count();
            watchdog.check(done as usize, &clients.counters)?;
        }
        let usage = meter.stop()?;
        let filters = clients.message_latency.count();
        let mut report = Report::for_target("visibility", target);
        report.add_count("filters", "filters", filters);
        let rate = filters as f64 / usage.seconds;
        report.add_number("filters_per_s", "filters per second", rate, 0);
        report.add_percentiles("suback", "SUBACK", &clients.suback_latency, &[P50, P99]);
        report.add_percentiles("message", "message", &clients.message_latency, &[P50, P99]);
        let key = "broker_cpu_us_per_filter";
        let cpu_us = usage.broker_cpu_us_per(filters);
        report.add_optional(key, "broker CPU time per filter, µs", cpu_us, 1);
        Ok(report)
    }
}

impl<'a> PairedClients<'a> {
    fn new(target: &'a Target, scenario: &Visibility) -> Self {
        let subscribers = (0..scenario.pairs).map(|pair| {
            let indices = (pair..scenario.filters).step_by(scenario.pairs);
            let topics = indices.map(|index| format!("quorate-bench/visible/{index}"));
            let topics: Vec<String> = topics.collect();
            Subscriber {
                subscriptions: SubscribeQueue::new(topics.clone(), QoS::AtMostOnce, 1),
                topics,
                subscribe_sent_ns: 0,
            }
        });
        Self {
            target,
            subscribers: subscribers.collect(),
            connected: 0,
            awaiting_publish: Vec::new(),
            suback_latency: Histogram::default(),
            message_latency: Histogram::default(),
            counters: Counters::default(),
        }
    }

    /// Sends the subscriber's next SUBSCRIBE, if it has a filter left.
    fn subscribe_next(&mut self, subscriber: usize, now_ns: u64, out: &mut Vec<u8>) {
        let subscriber = &mut self.subscribers[subscriber];
        subscriber.subscribe_sent_ns = now_ns;
        subscriber
            .subscriptions
            .write_next(self.target.version(), out);
    }

    /// Publishes to the topic that the subscriber was granted most recently.
    fn publish(&self, subscriber: usize, out: &mut Vec<u8>) {
        let subscriber = &self.subscribers[subscriber];
        let publish = Publish {
            duplicate: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: &subscriber.topics[subscriber.subscriptions.granted() - 1],
            packet_id: None,
            topic_alias: None,
            subscription_ids: SubscriptionIds::default(),
            properties: PublishProperties::default(),
            payload: b"now",
        };
        encode(self.target.version(), &Packet::Publish(publish), out);
    }
}

impl Subscriber {
    /// Whether the message for the last filter has arrived, which clears `topics`.
    fn is_done(&self) -> bool {
        self.topics.is_empty()
    }
}

impl ClientHandler for PairedClients<'_> {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let client_id = format!("quorate-bench-{}-visible-{client}", std::process::id());
        self.target.write_connect(client, &client_id, out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(_) => self.connected += 1,
            Packet::SubAck(suback) => {
                let subscriber = &mut self.subscribers[client];
                subscriber.subscriptions.on_suback(suback)?;
                self.suback_latency
                    .record(now_ns - subscriber.subscribe_sent_ns);
                self.awaiting_publish.push(client);
            }
            Packet::Publish(_) => {
                let subscriber = &mut self.subscribers[client];
                self.message_latency
                    .record(now_ns - subscriber.subscribe_sent_ns);
                if subscriber.subscriptions.is_done() {
                    subscriber.topics.clear();
                } else {
                    self.subscribe_next(client, now_ns, out);
                }
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        self.counters.on_close(client, &cause);
    }
}
