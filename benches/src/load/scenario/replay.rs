//! The `replay` scenario: measures how fast one client reads an existing stream.

use anyhow::{Result, ensure};
use clap::Args;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Acknowledgement, Packet};
use quorate_mqtt::reason::ReasonCode;

use super::client_group::{POLL_TIMEOUT, Watchdog};
use crate::load::handler::{ClientHandler, CloseCause};
use crate::load::options::Target;
use crate::load::pool::ConnectionPool;
use crate::load::report::Report;
use crate::load::subscribe_queue::SubscribeQueue;
use crate::load::traffic::Counters;

/// Read a stream from its start with one client; with MQTT 5, check that its offsets are consecutive
#[derive(Args, Clone, Debug)]
pub struct Replay {
    /// Name of the stream
    #[arg(long, value_name = "NAME")]
    pub stream: String,
    /// Number of messages to read; the stream must hold them
    #[arg(long, value_name = "COUNT")]
    pub messages: u64,
    /// QoS of the subscription
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=1))]
    pub qos: u8,
}

struct Reader<'a> {
    target: &'a Target,
    subscription: SubscribeQueue,
    counters: Counters,
    received: u64,
    last_offset: Option<u64>,
    gaps: u64,
}

impl Replay {
    pub fn run(&self, target: &Target) -> Result<Report> {
        ensure!(self.messages > 0, "--messages must be at least 1");
        let filter = format!("$stream/{}@earliest", self.stream);
        let qos = if self.qos == 0 {
            QoS::AtMostOnce
        } else {
            QoS::AtLeastOnce
        };
        let mut reader = Reader {
            target,
            subscription: SubscribeQueue::new(vec![filter], qos, 1),
            counters: Counters::default(),
            received: 0,
            last_offset: None,
            gaps: 0,
        };
        let mut pool = ConnectionPool::new(target.address()?, target.version())?;
        let meter = target.start_meter()?;
        let mut watchdog = Watchdog::start();
        pool.open(0)?;
        while reader.received < self.messages {
            pool.turn(&mut reader, Some(POLL_TIMEOUT))?;
            watchdog.check(reader.received as usize, &reader.counters)?;
        }
        let usage = meter.stop()?;

        let mut report = Report::for_target("replay", target);
        report.add_count("delivered", "messages delivered", reader.received);
        let rate = reader.received as f64 / usage.seconds;
        report.add_number("delivered_per_s", "messages per second", rate, 0);
        report.add_error_count("gaps", "offsets out of sequence", reader.gaps);
        report.add_broker_cpu(&usage);
        let cpu_us = usage.broker_cpu_us_per(reader.received);
        let key = "broker_cpu_us_per_message";
        report.add_optional(key, "broker CPU time per message, µs", cpu_us, 2);
        report.add_generator_cpu(&usage);
        Ok(report)
    }
}

impl ClientHandler for Reader<'_> {
    fn on_open(&mut self, client: usize, out: &mut Vec<u8>) {
        let id = format!("quorate-bench-{}-replay", std::process::id());
        self.target
            .encode_connect(client, self.target.connect_packet(&id), out);
    }

    fn on_packet(
        &mut self,
        _: usize,
        packet: &Packet<'_>,
        _: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        let version = self.target.version();
        match packet {
            Packet::ConnAck(_) => _ = self.subscription.write_next(version, out),
            Packet::SubAck(suback) => self.subscription.on_suback(suback)?,
            Packet::Publish(publish) => {
                let mut properties = publish.properties.user_properties.iter();
                let offset = properties.find(|(name, _)| *name == "stream-offset");
                let offset = offset.and_then(|(_, value)| value.parse().ok());
                self.gaps += u64::from(
                    self.last_offset
                        .is_some_and(|last| offset != Some(last + 1)),
                );
                self.last_offset = offset;
                self.received += 1;
                if let Some(packet_id) = publish.packet_id {
                    let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
                    encode(version, &Packet::PubAck(ack), out);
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
