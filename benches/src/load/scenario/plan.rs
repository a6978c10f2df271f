//! Common setup, execution and reporting for the load scenarios that publish messages.

use anyhow::Result;
use quorate_model::retained::QoS;

use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::{PublishOptions, Target};
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;
use crate::load::schedule::Schedule;
use crate::load::sequence_set::SequenceSet;
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::template::PublishTemplate;
use crate::load::traffic::{
    DeliveryMode, Flow, Measurement, Message, Pacing, Publisher, SequenceCheck, Subscriber,
    Traffic, measure,
};

/// Default for `--inflight`, the maximum unacknowledged messages per publisher.
pub(super) const DEFAULT_INFLIGHT: u16 = 5;
/// Default for `--inflight` in scenarios with one subscriber per publisher.
pub(super) const PAIRS_INFLIGHT: u16 = 10;
/// Maximum number of topic filters in one SUBSCRIBE.
const FILTERS_PER_PACKET: usize = 50;

/// Builder for a scenario's publishers and subscribers, one `Flow` at a time.
pub(super) struct TrafficPlan<'a> {
    name: &'a str,
    target: &'a Target,
    options: &'a PublishOptions,
    /// Applies to the clients that are added afterwards.
    pub(super) qos: QoS,
    /// Total messages per second. Without it, `run` publishes as fast as flow control allows.
    pub(super) fixed_rate: Option<u32>,
    /// At a fixed rate, poll without sleeping. Otherwise, a message is sent up to 1 ms late.
    pub(super) busy_poll: bool,
    /// See `Traffic::shares_connections`.
    pub(super) shares_connections: bool,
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
        name: &'a str,
        target: &'a Target,
        options: &'a PublishOptions,
        default_inflight: u16,
    ) -> Result<Self> {
        options.validate()?;
        Ok(Self {
            name,
            target,
            fixed_rate: None,
            busy_poll: true,
            shares_connections: false,
            options,
            qos: options.qos_or(QoS::AtMostOnce),
            inflight: options.inflight.unwrap_or(default_inflight),
            prefix: format!("quorate-bench/{}/{name}", std::process::id()),
            flows: Vec::new(),
            subscribers: Vec::new(),
            publishers: Vec::new(),
        })
    }

    /// Adds a flow and its subscribers; `filters` takes a subscriber's index in the flow. The
    /// caller adds the flow's publishers next.
    pub(super) fn add_flow(
        &mut self,
        delivery: DeliveryMode,
        subscribers: usize,
        publishers: usize,
        filters: impl Fn(usize) -> Vec<String>,
    ) {
        let first_publisher = self.publishers.len() as u32;
        let check = match delivery {
            DeliveryMode::AllSubscribers => SequenceCheck::complete(first_publisher, publishers),
            _ => SequenceCheck::sparse(first_publisher, publishers),
        };
        for index in 0..subscribers {
            let client_id = client_id(&self.prefix, "subscriber", self.subscribers.len());
            self.subscribers.push(Subscriber {
                client_id,
                subscriptions: SubscribeQueue::new(filters(index), self.qos, FILTERS_PER_PACKET),
                flow_index: self.flows.len(),
                index_in_flow: index,
                check: check.clone(),
            });
        }
        let window = self.options.window_for(publishers, self.qos, self.inflight);
        self.flows.push(Flow::new(delivery, subscribers, window));
    }

    /// Adds `count` flows, each with one publisher and one subscriber on their own topic.
    pub(super) fn add_pairs(&mut self, count: usize) {
        for pair in 0..count {
            let filter = format!("{}/pair/{pair}", self.prefix);
            self.add_flow(DeliveryMode::AllSubscribers, 1, 1, |_| vec![filter.clone()]);
            self.add_publisher(&format!("pair/{pair}"));
        }
    }

    /// Adds publishers on a topic each, and one shared subscription to all of those topics.
    pub(super) fn add_shared(&mut self, subscribers: usize, publishers: usize) {
        let filter = format!("$share/group/{}/#", self.prefix);
        self.add_workers(&filter, subscribers, publishers);
    }

    /// Adds publishers on a topic each, and subscribers of `filter` that divide those messages.
    pub(super) fn add_workers(&mut self, filter: &str, subscribers: usize, publishers: usize) {
        let delivery = DeliveryMode::SharedSubscription {
            first_publisher: self.publishers.len() as u32,
            seen: vec![SequenceSet::default(); publishers],
        };
        self.add_flow(delivery, subscribers, publishers, |_| {
            vec![filter.to_owned()]
        });
        (0..publishers).for_each(|index| self.add_publisher(&format!("device/{index}")));
    }

    /// Adds a publisher for `topic`, which is relative to `prefix`, to the latest flow.
    pub(super) fn add_publisher(&mut self, topic: &str) {
        let topic = format!("{}/{topic}", self.prefix);
        let message = self.build_message(&topic, 1);
        self.add_cycling_publisher(vec![message]);
    }

    pub(super) fn add_cycling_publisher(&mut self, messages: Vec<Message>) {
        let publisher_id = self.publishers.len() as u32;
        let flow = self.flows.len() - 1;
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

    pub(super) fn run(self) -> Result<Report> {
        let target = self.target;
        let options = self.options;
        let qos = self.qos;
        let fixed_rate = self.fixed_rate;
        let busy_poll = self.busy_poll;
        let mut report = Report::for_target(self.name, target);
        report.add_count("qos", "QoS", qos as u64);
        report.add_count("payload_bytes", "payload, bytes", options.payload as u64);
        report.add_count("publishers", "publishers", self.publishers.len() as u64);
        report.add_count("subscribers", "subscribers", self.subscribers.len() as u64);
        let (mut pool, mut traffic) = self.connect()?;
        if let Some(rate) = fixed_rate {
            // The schedule must not start during setup.
            traffic.pacing = Pacing::FixedRate {
                schedule: Schedule::new(pool.now_ns(), rate),
                busy_poll,
            };
        }
        let measurement = measure(&mut pool, &mut traffic, options)?;
        traffic.tear_down(&mut pool)?;
        add_traffic_metrics(&mut report, target, &traffic, &measurement);
        let payload_bytes = measurement.published as f64 * options.payload as f64;
        let written = measurement.usage.broker_written_bytes;
        let ratio = written.map(|bytes| bytes as f64 / payload_bytes);
        let label = "broker disk writes per payload byte, bytes";
        report.add_optional("broker_written_per_payload_byte", label, ratio, 2);
        Ok(report)
    }

    /// Connects and subscribes all clients. The traffic starts with windowed pacing.
    pub(super) fn connect(self) -> Result<(ConnectionPool, Traffic)> {
        let mut pool = ConnectionPool::new(self.target.address()?, self.target.version())?;
        let mut traffic = Traffic::new(self.target, self.subscribers, self.publishers, self.flows);
        traffic.shares_connections = self.shares_connections;
        raise_fd_limit(traffic.client_count())?;
        // The connections from the first publisher's onwards go to `--publish-port`.
        pool.set_alternate_target(traffic.publisher_client(0), self.target.publish_address()?);
        let burst = self.options.burst;
        traffic.pacing = Pacing::Windowed { burst };
        traffic.set_up(&mut pool)?;
        Ok((pool, traffic))
    }
}

/// Adds the metrics and checks common to all scenarios that publish messages.
pub(super) fn add_traffic_metrics(
    report: &mut Report,
    target: &Target,
    traffic: &Traffic,
    measurement: &Measurement,
) {
    let usage = &measurement.usage;
    let per_second = |count: u64| count as f64 / usage.seconds;
    report.add_number("seconds", "duration, s", usage.seconds, 2);
    report.add_count("published", "published", measurement.published);
    report.add_count("delivered", "delivered", measurement.delivered);
    let rate = per_second(measurement.published);
    report.add_number("published_per_s", "published per second", rate, 0);
    let rate = per_second(measurement.delivered);
    report.add_number("delivered_per_s", "delivered per second", rate, 0);
    report.add_number("us_per_delivery", "time per delivery, µs", 1e6 / rate, 2);
    traffic.report_checks(report);
    if measurement.delivered == 0 {
        report.add_problem("nothing was delivered");
    }
    report.add_broker_cpu(usage);
    // Microseconds per message are seconds per million.
    let per_million = usage.broker_cpu_us_per(measurement.delivered);
    let label = "broker CPU time per million delivered, s";
    report.add_optional("broker_cpu_s_per_million", label, per_million, 3);
    if let Some(Ok(bytes)) = target.broker_processes().map(|set| set.resident_bytes()) {
        report.add_count("broker_resident_bytes", "broker memory, bytes", bytes);
    }
    report.add_generator_cpu(usage);
    let per_million = usage.generator_cpu_s / measurement.delivered as f64 * 1e6;
    let label = "generator CPU time per million delivered, s";
    report.add_number("own_cpu_s_per_million", label, per_million, 3);
}

/// Builds a client ID without slashes, which rumqttd rejects.
fn client_id(prefix: &str, role: &str, index: usize) -> String {
    format!("{}-{role}-{index}", prefix.replace('/', "-"))
}
