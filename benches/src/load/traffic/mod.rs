//! The load generator's publishers and the subscribers that verify their messages.
//!
//! A `Flow` is a set of publishers and their subscribers. Its *window* limits the number of
//! outstanding deliveries, and its *credit* is the part of the window that is still free.
//!
//! ```text
//! Publisher --PUBLISH--> broker --PUBLISH--> Subscriber --> Counters, latency
//!     ^                                          |
//!     `------- credit in their Flow's window <---'
//! ```
//!
//! `publisher` and `subscriber` hold per-client state, `flow` limits how far publishers run ahead
//! of subscribers, `counters` holds the totals, and `run` drives the warm-up and the measurement.

mod counters;
mod flow;
mod publisher;
mod run;
mod subscriber;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
pub use counters::Counters;
pub use flow::{DeliveryMode, Flow};
pub use publisher::{Message, Publisher};
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Acknowledgement, Disconnect, Packet, Publish};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
pub use run::{Measurement, measure};
pub use subscriber::{SequenceCheck, Subscriber};

use super::handler::{ClientHandler, CloseCause};
use super::histogram::Histogram;
use super::options::Target;
use super::payload_header::PayloadHeader;
use super::pool::ConnectionPool;
use super::progress::{Goal, Progress};
use super::report::Report;
use super::schedule::Schedule;
use super::sequence::Arrival;
use super::subscribe_queue::SubscribeQueue;

const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// All publishers and subscribers of a scenario. In the connection pool, the subscribers are
/// indexed from 0 and the publishers follow them, unless `shares_connections` is set.
#[derive(Debug)]
pub struct Traffic {
    target: Target,
    version: Version,
    subscribers: Vec<Subscriber>,
    publishers: Vec<Publisher>,
    flows: Vec<Flow>,
    /// Each publisher uses the connection of the subscriber that is half of all subscribers after
    /// its own. Requires as many publishers as subscribers.
    pub shares_connections: bool,
    pub pacing: Pacing,
    /// Publishers with queued fixed-rate messages, so that a turn need not visit all of them.
    waiting_publishers: Vec<usize>,
    pub counters: Counters,
    /// Time from publish to delivery, in nanoseconds.
    latency: Histogram,
    /// Number of connected publishers plus subscribers whose filters have all been granted.
    ready_clients: usize,
    /// Set once DISCONNECT is sent, after which a closed connection is not a failure.
    is_disconnecting: bool,
    /// The publisher that sends first in the next `publish_pending` call; rotates for fairness.
    first_publisher: usize,
}

/// Determines when messages are sent.
#[derive(Clone, Debug)]
pub enum Pacing {
    /// As fast as the flow's window and the limit on unacknowledged messages allow. At QoS 0, a
    /// publisher sends `burst` messages at a time.
    Windowed { burst: u32 },
    /// At a fixed total rate, round-robin over the publishers.
    FixedRate {
        schedule: Schedule,
        /// Poll without sleeping, so that the generator's wake-up time does not add to the latency.
        busy_poll: bool,
    },
}

impl Traffic {
    pub fn new(
        target: &Target,
        subscribers: Vec<Subscriber>,
        publishers: Vec<Publisher>,
        flows: Vec<Flow>,
    ) -> Self {
        Self {
            target: target.clone(),
            version: target.version(),
            subscribers,
            publishers,
            flows,
            shares_connections: false,
            pacing: Pacing::Windowed { burst: 1 },
            waiting_publishers: Vec::new(),
            counters: Counters::default(),
            latency: Histogram::default(),
            ready_clients: 0,
            is_disconnecting: false,
            first_publisher: 0,
        }
    }

    pub fn client_count(&self) -> usize {
        if self.shares_connections {
            self.subscribers.len()
        } else {
            self.subscribers.len() + self.publishers.len()
        }
    }

    /// Returns the pool index of the connection that publisher `index` uses.
    pub fn publisher_client(&self, index: usize) -> usize {
        let count = self.subscribers.len();
        if self.shares_connections {
            (index + count / 2) % count
        } else {
            count + index
        }
    }

    /// Adds the latency and the results of the delivery checks.
    pub fn report_checks(&self, report: &mut Report) {
        // Either each subscriber or its flow counts the losses; the other reports 0.
        let checks = self.subscribers.iter().map(|subscriber| &subscriber.check);
        let lost_by_subscribers: u64 = checks.map(|check| check.lost(&self.publishers)).sum();
        let lost_by_flows: u64 = self.flows.iter().map(Flow::lost).sum();
        let counters = &self.counters;
        report.add_latency_percentiles(&self.latency);
        report.add_error_count("lost", "lost", lost_by_subscribers + lost_by_flows);
        report.add_error_count("duplicated", "duplicated", counters.duplicated);
        let label = "redelivered with DUP set";
        report.add_count("redelivered", label, counters.redelivered);
        report.add_error_count("out_of_order", "out of order", counters.out_of_order);
        counters.report_failures(report);
    }

    /// Connects and subscribes all subscribers, then connects the publishers.
    pub fn set_up(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let subscriber_count = self.subscribers.len();
        let steps = self.client_count() + self.count_filters(SubscribeQueue::filter_count);
        let mut progress = Progress::new(Goal::Count(steps as u64));
        self.connect(pool, 0..subscriber_count, &mut progress)?;
        self.connect(pool, subscriber_count..self.client_count(), &mut progress)
    }

    /// Connects the clients with these pool indices, at most `target.concurrent` at a time, and
    /// waits until they are ready.
    fn connect(
        &mut self,
        pool: &mut ConnectionPool,
        clients: Range<usize>,
        progress: &mut Progress,
    ) -> Result<()> {
        let mut next_client = clients.start;
        // The count of ready clients and granted filters, and when it last increased.
        let mut last_progress = (self.ready_clients, Instant::now());
        while self.ready_clients < clients.end {
            while next_client < clients.end
                && next_client - self.ready_clients < self.target.concurrent.max(1)
            {
                pool.open(next_client)?;
                next_client += 1;
            }
            pool.turn(self, Some(Duration::from_millis(100)))?;
            if let Some(failure) = self.counters.first_failure() {
                bail!("{failure} (while connecting and subscribing)");
            }
            let granted = self.count_filters(SubscribeQueue::granted);
            let ready_clients = self.ready_clients;
            progress.update((ready_clients + granted) as u64, || {
                format!("{ready_clients} clients ready, {granted} filters subscribed")
            });
            if ready_clients + granted > last_progress.0 {
                last_progress = (ready_clients + granted, Instant::now());
            } else if last_progress.1.elapsed() > SETUP_TIMEOUT {
                bail!("no response to CONNECT or SUBSCRIBE for 30 s");
            }
        }
        Ok(())
    }

    fn count_filters(&self, count: fn(&SubscribeQueue) -> usize) -> usize {
        let clients = self.subscribers.iter();
        clients.map(|client| count(&client.subscriptions)).sum()
    }

    /// Sends DISCONNECT on all connections and closes them.
    pub fn tear_down(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        self.is_disconnecting = true;
        let disconnect = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
        for client in 0..self.client_count() {
            if let Some(out) = pool.output_buffer(client) {
                encode(self.version, &disconnect, out);
            }
        }
        pool.turn(self, Some(Duration::ZERO))?;
        (0..self.client_count()).for_each(|client| pool.close(client));
        Ok(())
    }

    /// Publishes as many messages as the pacing allows now, up to `max_messages`.
    pub fn publish_pending(&mut self, pool: &mut ConnectionPool, max_messages: u64) {
        let now_ns = pool.now_ns();
        let burst = match &mut self.pacing {
            Pacing::Windowed { burst } => *burst,
            Pacing::FixedRate { schedule, .. } => {
                // Queue each due message on a publisher, as its intended send time. Latency is
                // measured from that time, even if the message has to wait. The flow's window does
                // not apply.
                let waiting = self.waiting_publishers.iter();
                let queued = waiting.map(|&index| self.publishers[index].queued.len() as u64);
                let remaining = max_messages.saturating_sub(queued.sum());
                for _ in 0..remaining {
                    let Some((message_index, intended_ns)) = schedule.pop_due(now_ns) else {
                        break;
                    };
                    let index = message_index as usize % self.publishers.len();
                    if self.publishers[index].queued.is_empty() {
                        self.waiting_publishers.push(index);
                    }
                    self.publishers[index].queued.push_back(intended_ns);
                }
                return self.send_queued(pool);
            }
        };
        // Windowed pacing: reclaim the credit of completed deliveries, then let each publisher
        // spend it.
        self.flows.iter_mut().for_each(Flow::update_credit);
        let publisher_count = self.publishers.len();
        let mut remaining = max_messages;
        for offset in 0..publisher_count {
            let index = (self.first_publisher + offset) % publisher_count;
            let client = self.publisher_client(index);
            let publisher = &mut self.publishers[index];
            let flow = &mut self.flows[publisher.flow_index];
            let batch_size = publisher.send_budget(burst, flow).min(remaining);
            if batch_size == 0 {
                continue;
            }
            // There is no buffer while the connection is closed or an earlier write is blocked.
            if let Some(out) = pool.output_buffer(client) {
                (0..batch_size).for_each(|_| publisher.send(now_ns, flow, out));
                remaining -= batch_size;
                self.counters.published += batch_size;
            }
        }
        self.first_publisher = (self.first_publisher + 1) % publisher_count.max(1);
    }

    /// Sends queued fixed-rate messages, as far as packet IDs and socket buffers allow.
    fn send_queued(&mut self, pool: &mut ConnectionPool) {
        let mut waiting = std::mem::take(&mut self.waiting_publishers);
        waiting.retain(|&index| {
            let client = self.publisher_client(index);
            let publisher = &mut self.publishers[index];
            while publisher.can_send()
                && let Some(out) = pool.output_buffer(client)
                && let Some(intended_ns) = publisher.queued.pop_front()
            {
                publisher.send(intended_ns, &mut self.flows[publisher.flow_index], out);
                self.counters.published += 1;
            }
            !publisher.queued.is_empty()
        });
        self.waiting_publishers = waiting;
    }

    /// Whether every published message has been acknowledged and delivered.
    pub fn is_complete(&self) -> bool {
        self.publishers.iter().all(Publisher::is_idle) && self.flows.iter().all(Flow::is_complete)
    }

    /// Verifies, counts and acknowledges a message that the subscriber `client` has received.
    /// `on_completed` returns the delivery's credit to the flow; for QoS 2, that happens only on
    /// PUBREL.
    fn on_message(
        &mut self,
        client: usize,
        publish: &Publish<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        let header =
            PayloadHeader::from_payload(publish.payload).ok_or(CloseCause::UnknownMessage)?;
        let subscriber = &mut self.subscribers[client];
        let flow = &mut self.flows[subscriber.flow_index];
        let arrival = subscriber.check.on_arrival(header);
        let arrival = arrival.ok_or(CloseCause::UnknownMessage)?;
        // The flow also detects duplicates across the members of a shared subscription.
        match flow.on_arrival(header, arrival) {
            // MQTT allows a QoS 1 redelivery with DUP set. Any other duplicate is an error.
            Arrival::Duplicate if publish.duplicate && publish.qos == QoS::AtLeastOnce => {
                self.counters.redelivered += 1;
            }
            Arrival::Duplicate => self.counters.duplicated += 1,
            arrival => {
                self.counters.delivered += 1;
                self.counters.out_of_order += u64::from(arrival == Arrival::OutOfOrder);
                self.latency.record(now_ns.saturating_sub(header.sent_ns));
                if publish.qos != QoS::ExactlyOnce {
                    flow.on_completed(subscriber.index_in_flow);
                }
            }
        }
        acknowledge(self.version, publish, out);
        Ok(())
    }

    fn on_subscriber_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        let subscriber = &mut self.subscribers[client];
        match packet {
            Packet::Publish(publish) => return self.on_message(client, publish, now_ns, out),
            Packet::PubRel(pubrel) => {
                write_ack(self.version, Packet::PubComp, pubrel.packet_id, out);
                self.flows[subscriber.flow_index].on_completed(subscriber.index_in_flow);
            }
            Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubComp(_)
                if self.shares_connections =>
            {
                // The inverse of `publisher_client`.
                let count = self.publishers.len();
                let index = (client + count - count / 2) % count;
                return self.publishers[index].on_packet(self.version, packet, out);
            }
            Packet::ConnAck(_) => {
                subscriber.subscriptions.write_next(self.version, out);
            }
            Packet::SubAck(suback) => {
                subscriber.subscriptions.on_suback(suback)?;
                if subscriber.subscriptions.is_done() {
                    self.ready_clients += 1;
                } else {
                    subscriber.subscriptions.write_next(self.version, out);
                }
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }
}

/// Appends the PUBACK or PUBREC that `publish` calls for, if any.
#[inline]
pub(in crate::load) fn acknowledge(version: Version, publish: &Publish<'_>, out: &mut Vec<u8>) {
    match (publish.qos, publish.packet_id) {
        (QoS::AtLeastOnce, Some(id)) => write_ack(version, Packet::PubAck, id, out),
        (QoS::ExactlyOnce, Some(id)) => write_ack(version, Packet::PubRec, id, out),
        _ => {}
    }
}

/// Appends a successful acknowledgement; `packet` selects the type, such as `Packet::PubAck`.
fn write_ack(
    version: Version,
    packet: impl FnOnce(Acknowledgement<'static>) -> Packet<'static>,
    id: PacketId,
    out: &mut Vec<u8>,
) {
    let acknowledgement = Acknowledgement::new(id, ReasonCode::Success);
    encode(version, &packet(acknowledgement), out);
}

impl ClientHandler for Traffic {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let client_id = match client.checked_sub(self.subscribers.len()) {
            None => &self.subscribers[client].client_id,
            Some(index) => &self.publishers[index].client_id,
        };
        self.target.write_connect(client, client_id, out);
    }

    #[inline]
    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match client.checked_sub(self.subscribers.len()) {
            None => self.on_subscriber_packet(client, packet, now_ns, out),
            Some(index) => {
                if let Packet::ConnAck(_) = packet {
                    self.ready_clients += 1;
                }
                self.publishers[index].on_packet(self.version, packet, out)
            }
        }
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        if !self.is_disconnecting {
            self.counters.on_close(client, &cause);
        }
    }
}
