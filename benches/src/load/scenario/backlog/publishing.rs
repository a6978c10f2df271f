//! The publishing phase of the `backlog` scenario: sends QoS 1 messages for offline sessions as
//! fast as the broker acknowledges them, and records the PUBACK latency.

use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Packet};

use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::histogram::Histogram;
use crate::load::options::Target;
use crate::load::packet_ids::{AckState, PacketIds};
use crate::load::payload_header::PayloadHeader;
use crate::load::pool::ConnectionPool;
use crate::load::process::ProcessSet;
use crate::load::progress::{Goal, Progress};
use crate::load::report::{P50, P99, Report};
use crate::load::scenario::client_group::{POLL_TIMEOUT, Watchdog};
use crate::load::template::PublishTemplate;
use crate::load::traffic::Counters;

/// The messages to publish. `messages` is their total number, and `matching` is how many of them
/// match the subscription of the offline sessions that the scenario later resumes.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    /// The topic for the matching messages, then the topic for all others.
    pub(super) topics: [String; 2],
    pub(super) messages: u32,
    pub(super) matching: u32,
    pub(super) payload_bytes: usize,
}

/// Publishers that each keep their in-flight window full until the workload is sent.
#[derive(Debug)]
pub(super) struct BacklogPublishers {
    target: Target,
    workload: Workload,
    matching_template: PublishTemplate,
    other_template: PublishTemplate,
    publishers: Vec<Publisher>,
    connected: usize,
    published: u32,
    acknowledged: u32,
    puback_latency: Histogram,
    counters: Counters,
}

#[derive(Debug)]
struct Publisher {
    packet_ids: PacketIds,
    /// Send time of each in-flight message, indexed by packet ID minus one.
    sent_ns: Vec<u64>,
}

impl Workload {
    /// Returns how many of the first `messages` messages match. They are spread evenly over the
    /// workload.
    fn matching_in_first(&self, messages: u32) -> u32 {
        let count = u64::from(messages) * u64::from(self.matching) / u64::from(self.messages);
        // The cast is lossless: the result is at most `self.matching`.
        count as u32
    }
}

impl BacklogPublishers {
    pub(super) fn new(
        target: &Target,
        workload: Workload,
        publishers: usize,
        inflight: u16,
    ) -> Self {
        let template = |topic: &str| {
            let qos = QoS::AtLeastOnce;
            PublishTemplate::new(target.version(), qos, topic, workload.payload_bytes)
        };
        let publisher = || Publisher {
            packet_ids: PacketIds::new(inflight),
            sent_ns: vec![0; usize::from(inflight)],
        };
        Self {
            target: target.clone(),
            matching_template: template(&workload.topics[0]),
            other_template: template(&workload.topics[1]),
            publishers: std::iter::repeat_with(publisher).take(publishers).collect(),
            workload,
            connected: 0,
            published: 0,
            acknowledged: 0,
            puback_latency: Histogram::default(),
            counters: Counters::default(),
        }
    }

    /// Connects, publishes the workload and adds the metrics of this phase to `report`.
    pub(super) fn run(mut self, report: &mut Report) -> Result<()> {
        let mut pool = ConnectionPool::new(self.target.address()?, self.target.version())?;
        let mut watchdog = Watchdog::start();
        (0..self.publishers.len()).try_for_each(|client| pool.open(client))?;
        while self.connected < self.publishers.len() {
            pool.turn(&mut self, Some(POLL_TIMEOUT))?;
            watchdog.check(self.connected, &self.counters)?;
        }
        let broker = self.target.broker_processes();
        let written_bytes = || broker.as_ref().map(ProcessSet::written_bytes).transpose();
        let before = written_bytes()?;
        let start = Instant::now();
        self.publish(&mut pool)?;
        let after = written_bytes()?;
        let seconds = start.elapsed().as_secs_f64();

        let messages = f64::from(self.workload.messages);
        report.add_count("published", "published", self.workload.messages.into());
        let rate = messages / seconds;
        report.add_number("published_per_s", "published per second", rate, 0);
        report.add_percentiles("puback", "PUBACK", &self.puback_latency, &[P50, P99]);
        if let Some((before, after)) = before.zip(after) {
            let bytes = after.saturating_sub(before) as f64 / messages;
            let key = "broker_written_bytes";
            report.add_number(key, "written to disk per message, bytes", bytes, 0);
        }
        Ok(())
    }

    /// Publishes until every message is acknowledged, then closes the connections.
    fn publish(&mut self, pool: &mut ConnectionPool) -> Result<()> {
        let messages = self.workload.messages;
        let mut progress = Progress::new(Goal::Count(messages.into()));
        let now_ns = pool.now_ns();
        for client in 0..self.publishers.len() {
            if let Some(out) = pool.output_buffer(client) {
                self.fill_window(client, now_ns, out);
            }
        }
        let mut watchdog = Watchdog::start();
        while self.acknowledged < messages {
            pool.turn(self, Some(POLL_TIMEOUT))?;
            watchdog.check(self.acknowledged as usize, &self.counters)?;
            let acknowledged = self.acknowledged;
            progress.update(acknowledged.into(), || format!("{acknowledged} published"));
        }
        (0..self.publishers.len()).for_each(|client| pool.close(client));
        // Run one more turn, so that the broker sees the connections close before the next phase.
        pool.turn(self, Some(Duration::ZERO))
    }

    /// Publishes until the client's in-flight window is full or the workload is sent.
    fn fill_window(&mut self, client: usize, now_ns: u64, out: &mut Vec<u8>) {
        let publisher = &mut self.publishers[client];
        while self.published < self.workload.messages
            && let Some(id) = publisher.packet_ids.allocate(AckState::PubAck)
        {
            publisher.sent_ns[usize::from(id.get()) - 1] = now_ns;
            let matching_before = self.workload.matching_in_first(self.published);
            self.published += 1;
            let template = if self.workload.matching_in_first(self.published) > matching_before {
                &self.matching_template
            } else {
                &self.other_template
            };
            // All clients act as one publisher, and only matching messages are numbered, so that a
            // subscriber expects a sequence without gaps.
            let header = PayloadHeader {
                publisher: 0,
                sequence: matching_before,
                sent_ns: now_ns,
            };
            template.write(Some(id), header, out);
        }
    }

    fn on_puback(
        &mut self,
        client: usize,
        puback: &Acknowledgement<'_>,
        now_ns: u64,
    ) -> Result<(), CloseCause> {
        if puback.reason.is_error() {
            return Err(CloseCause::MessageRefused(puback.reason));
        }
        let publisher = &mut self.publishers[client];
        let id = puback.packet_id;
        publisher
            .packet_ids
            .advance(id, AckState::PubAck, AckState::Free)?;
        let sent_ns = publisher.sent_ns[usize::from(id.get()) - 1];
        self.puback_latency.record(now_ns.saturating_sub(sent_ns));
        self.acknowledged += 1;
        Ok(())
    }
}

impl ClientHandler for BacklogPublishers {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let pid = std::process::id();
        let id = format!("quorate-bench-{pid}-backlog-publisher-{client}");
        self.target.write_connect(client, &id, out);
    }

    fn on_packet(
        &mut self,
        client: usize,
        packet: &Packet<'_>,
        now_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(connack) => {
                if let Some(maximum) = connack.capabilities.receive_maximum {
                    self.publishers[client].packet_ids.limit(maximum.get());
                }
                self.connected += 1;
            }
            Packet::PubAck(puback) => {
                self.on_puback(client, puback, now_ns)?;
                self.fill_window(client, now_ns, out);
            }
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    fn on_close(&mut self, client: usize, cause: CloseCause) {
        self.counters.on_close(client, &cause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_messages_are_spread_evenly() {
        for (messages, matching) in [
            (1_000_000, 10),
            (7, 3),
            (5, 5),
            (u32::MAX, u32::MAX),
            (9, 1),
        ] {
            let workload = Workload {
                topics: Default::default(),
                messages,
                matching,
                payload_bytes: PayloadHeader::BYTES,
            };
            assert_eq!(workload.matching_in_first(0), 0);
            assert_eq!(workload.matching_in_first(messages), matching);
            let in_first_half = workload.matching_in_first(messages / 2);
            assert!(
                in_first_half.abs_diff(matching / 2) <= 1,
                "{in_first_half} of {matching}"
            );
        }
    }
}
