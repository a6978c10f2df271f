//! Common setup, execution and reporting for the load scenarios that publish messages.

use anyhow::Result;
use quorate_model::retained::QoS;

use super::super::fd_limit::raise_fd_limit;
use super::super::options::{PublishOptions, Target};
use super::super::pool::ConnectionPool;
use super::super::report::Report;
use super::super::subscribe_queue::SubscribeQueue;
use super::super::template::PublishTemplate;
use super::super::traffic::{
    DeliveryMode, Flow, Measurement, Message, Pacing, Publisher, RunLimits, SequenceCheck,
    Subscriber, Traffic, measure,
};

/// Default for `--inflight`, the maximum unacknowledged messages per publisher.
pub(super) const DEFAULT_INFLIGHT: u16 = 5;
/// Default for `--inflight` in scenarios with one subscriber per publisher.
pub(super) const PAIRS_INFLIGHT: u16 = 10;
/// Maximum number of topic filters in one SUBSCRIBE.
const FILTERS_PER_PACKET: usize = 50;

/// Builder for a scenario's publishers and subscribers. Each client belongs to a `Flow`: a group of
/// publishers and their subscribers, in which publishing pauses while the subscribers lag by a full
/// *window* of messages. Flows are indexed in the order in which they are added.
pub(super) struct TrafficPlan<'a> {
    /// The broker under test and how to connect to it.
    pub(super) target: &'a Target,
    pub(super) options: &'a PublishOptions,
    pub(super) qos: QoS,
    /// Maximum unacknowledged QoS 1 or 2 messages per publisher.
    inflight: u16,
    /// Prefix of topics and client IDs. It contains the process ID, so that runs do not interfere.
    pub(super) prefix: String,
    flows: Vec<Flow>,
    subscribers: Vec<Subscriber>,
    publishers: Vec<Publisher>,
}

impl<'a> TrafficPlan<'a> {
    pub(super) fn new(
        name: &str,
        target: &'a Target,
        options: &'a PublishOptions,
        default_inflight: u16,
    ) -> Result<Self> {
        options.validate()?;
        Ok(Self {
            target,
            options,
            qos: options.qos_or(QoS::AtMostOnce),
            inflight: options.inflight.unwrap_or(default_inflight),
            prefix: format!("quorate-bench/{}/{name}", std::process::id()),
            flows: Vec::new(),
            subscribers: Vec::new(),
            publishers: Vec::new(),
        })
    }

    pub(super) fn with_qos(mut self, qos: QoS) -> Self {
        self.qos = qos;
        self
    }

    /// Adds a flow with the given numbers of subscribers and publishers; the clients themselves are
    /// added separately. `delivery` says which of the subscribers receive each message.
    pub(super) fn add_flow(
        &mut self,
        delivery: DeliveryMode,
        subscribers: usize,
        publishers: usize,
    ) {
        let window = self.options.window_for(publishers, self.qos, self.inflight);
        self.flows.push(Flow::new(delivery, subscribers, window));
    }

    /// Adds a subscriber to the flow with index `flow`. `check` verifies the sequence numbers of
    /// the messages that it receives.
    pub(super) fn add_subscriber(
        &mut self,
        flow: usize,
        index_in_flow: usize,
        filters: Vec<String>,
        check: SequenceCheck,
    ) {
        let client_id = client_id(&self.prefix, "subscriber", self.subscribers.len());
        self.subscribers.push(Subscriber {
            client_id,
            subscriptions: SubscribeQueue::new(filters, self.qos, FILTERS_PER_PACKET),
            flow_index: flow,
            index_in_flow,
            check,
        });
    }

    /// Adds `count` flows, each with one publisher and one subscriber on their own topic.
    pub(super) fn add_pairs(&mut self, count: usize) {
        for pair in 0..count {
            self.add_flow(DeliveryMode::AllSubscribers, 1, 1);
            let filter = format!("{}/pair/{pair}", self.prefix);
            // The flow's only subscriber expects every message of one publisher, whose ID is
            // `pair`.
            self.add_subscriber(
                pair,
                0,
                vec![filter],
                SequenceCheck::complete(pair as u32, 1),
            );
            self.add_publisher(pair, &format!("pair/{pair}"));
        }
    }

    /// Adds a publisher for `topic`, which is relative to `prefix`.
    pub(super) fn add_publisher(&mut self, flow: usize, topic: &str) {
        let topic = format!("{}/{topic}", self.prefix);
        let message = self.build_message(&topic, 1);
        self.add_cycling_publisher(flow, vec![message]);
    }

    /// Adds a publisher that cycles through `messages`.
    pub(super) fn add_cycling_publisher(&mut self, flow: usize, messages: Vec<Message>) {
        let publisher_id = self.publishers.len() as u32;
        let client_id = client_id(&self.prefix, "publisher", self.publishers.len());
        let publisher = Publisher::new(client_id, publisher_id, flow, messages, self.inflight);
        self.publishers.push(publisher);
    }

    /// Builds a message for `topic`, which is not prefixed. `deliveries` is the number of
    /// subscribers that will receive the message.
    pub(super) fn build_message(&self, topic: &str, deliveries: u32) -> Message {
        let version = self.target.version();
        let template = PublishTemplate::new(version, self.qos, topic, self.options.payload);
        Message {
            template,
            deliveries,
        }
    }

    /// Runs the scenario as fast as flow control allows.
    pub(super) fn run(self, name: &str) -> Result<Report> {
        // The number of messages per socket write at QoS 0.
        let burst = self.options.burst;
        self.run_with_pacing(name, |_| Pacing::Windowed { burst })
    }

    /// Runs the scenario with custom pacing. `pacing` is called with the current time in
    /// nanoseconds once all clients are ready, so that a schedule does not start during setup.
    pub(super) fn run_with_pacing(
        self,
        name: &str,
        pacing: impl FnOnce(u64) -> Pacing,
    ) -> Result<Report> {
        let (target, options) = (self.target, self.options);
        let qos = self.qos;
        let mut pool = self.create_pool()?;
        let mut traffic = self.into_traffic();
        traffic.set_up(&mut pool)?;
        traffic.set_pacing(pacing(pool.now_ns()));
        let measurement = measure(
            &mut pool,
            &mut traffic,
            target,
            RunLimits::from_options(options),
        )?;
        traffic.tear_down(&mut pool)?;

        let mut report = Report::new(name);
        report.add_text("mqtt", "MQTT", target.version().to_string());
        report.add_count("qos", "QoS", qos as u64);
        report.add_count("payload_bytes", "payload, bytes", options.payload as u64);
        report.add_count("publishers", "publishers", traffic.publisher_count() as u64);
        report.add_count(
            "subscribers",
            "subscribers",
            traffic.subscriber_count() as u64,
        );
        add_traffic_metrics(&mut report, target, &traffic, &measurement);
        Ok(report)
    }

    /// Creates the connection pool and raises the open file limit to fit all clients.
    pub(super) fn create_pool(&self) -> Result<ConnectionPool> {
        raise_fd_limit(self.publishers.len() + self.subscribers.len())?;
        let mut pool = ConnectionPool::new(self.target.address()?, self.target.version())?;
        // Publishers are indexed after the subscribers, and connect to `--publish-port`.
        pool.set_alternate_target(self.subscribers.len(), self.target.publish_address()?);
        Ok(pool)
    }

    /// Converts the plan into the running state of its clients.
    pub(super) fn into_traffic(self) -> Traffic {
        Traffic::new(self.target, self.subscribers, self.publishers, self.flows)
    }
}

/// Adds the metrics and checks common to all scenarios that publish messages.
pub(super) fn add_traffic_metrics(
    report: &mut Report,
    target: &Target,
    traffic: &Traffic,
    measurement: &Measurement,
) {
    let per_second = |count: u64| count as f64 / measurement.seconds;
    let counters = traffic.counters();
    // The last argument of `add_number` is the number of decimal places.
    report.add_number("seconds", "duration, s", measurement.seconds, 2);
    report.add_count("published", "published", measurement.published);
    report.add_count("delivered", "delivered", measurement.delivered);
    let rate = per_second(measurement.published);
    report.add_number("published_per_s", "published per second", rate, 0);
    let rate = per_second(measurement.delivered);
    report.add_number("delivered_per_s", "delivered per second", rate, 0);
    report.add_latency_percentiles(traffic.latency());
    report.add_error_count("lost", "lost", traffic.lost());
    report.add_error_count("duplicated", "duplicated", counters.duplicated);
    report.add_count(
        "redelivered",
        "redelivered with DUP set",
        counters.redelivered,
    );
    report.add_error_count("out_of_order", "out of order", counters.out_of_order);
    report.add_error_count("closed", "closed by the broker", counters.closed);
    if let Some(failure) = counters.first_failure() {
        report.add_problem(failure);
    }
    if measurement.delivered == 0 {
        report.add_problem("nothing was delivered");
    }
    if let (Some(cpu_s), Some(per_million)) = (
        measurement.broker_cpu_s,
        measurement.broker_cpu_s_per_million(),
    ) {
        report.add_number("broker_cpu_s", "broker CPU time, s", cpu_s, 2);
        let key = "broker_cpu_s_per_million";
        report.add_number(
            key,
            "broker CPU time per million delivered, s",
            per_million,
            3,
        );
    }
    if let Some(bytes) = target
        .broker_processes()
        .and_then(|processes| processes.resident_bytes().ok())
    {
        report.add_count("broker_resident_bytes", "broker memory, bytes", bytes);
    }
    let generator_cpu = measurement.generator_cpu_s;
    report.add_number("own_cpu_s", "generator CPU time, s", generator_cpu, 2);
    let per_million = generator_cpu / measurement.delivered as f64 * 1e6;
    let key = "own_cpu_s_per_million";
    report.add_number(
        key,
        "generator CPU time per million delivered, s",
        per_million,
        3,
    );
}

/// Builds a client ID without slashes, which rumqttd rejects.
fn client_id(prefix: &str, role: &str, index: usize) -> String {
    format!("{}-{role}-{index}", prefix.replace('/', "-"))
}
