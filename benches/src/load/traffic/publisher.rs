//! A publishing client of the load generator: numbers its messages and runs the sender's side of
//! the QoS 1 and QoS 2 handshakes.

use std::collections::VecDeque;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Packet};
use quorate_mqtt::version::Version;

use super::flow::Flow;
use super::write_ack;
use crate::load::handler::CloseCause;
use crate::load::packet_ids::{AckState, PacketIds};
use crate::load::payload_header::PayloadHeader;
use crate::load::template::PublishTemplate;

/// A client that publishes a fixed list of messages in a cycle.
#[derive(Clone, Debug)]
pub struct Publisher {
    pub client_id: String,
    pub flow_index: usize,
    /// Identifies this publisher in payload headers.
    id: u32,
    qos: QoS,
    messages: Vec<Message>,
    packet_ids: PacketIds,
    /// Number of messages sent so far, which is also the next sequence number.
    published: u32,
    /// In a run with a fixed message rate, the scheduled times (in nanoseconds) of the messages
    /// that are due but not yet sent. Bounded by the run's rate times its duration.
    pub(super) queued: VecDeque<u64>,
}

#[derive(Clone, Debug)]
pub struct Message {
    pub template: PublishTemplate,
    /// Number of subscribers that receive this message. Used only by flows in which that number
    /// varies from message to message.
    pub deliveries: u32,
}

impl Publisher {
    /// `inflight` is the maximum number of unacknowledged QoS 1 or 2 messages.
    ///
    /// # Panics
    /// If `messages` is empty or its messages differ in QoS.
    pub fn new(
        client_id: String,
        id: u32,
        flow_index: usize,
        messages: Vec<Message>,
        inflight: u16,
    ) -> Self {
        let qos = messages[0].template.qos();
        assert!(messages.iter().all(|message| message.template.qos() == qos));
        Self {
            client_id,
            flow_index,
            id,
            qos,
            messages,
            packet_ids: PacketIds::new(inflight),
            published: 0,
            queued: VecDeque::new(),
        }
    }

    pub fn published(&self) -> u32 {
        self.published
    }

    pub fn is_idle(&self) -> bool {
        self.packet_ids.in_flight() == 0 && self.queued.is_empty()
    }

    pub(super) fn can_send(&self) -> bool {
        self.qos == QoS::AtMostOnce || self.packet_ids.available() > 0
    }

    /// Returns how many messages to send now, within the flow's credit: a full burst or none at QoS
    /// 0, otherwise as many as there are free packet IDs.
    pub(super) fn send_budget(&self, burst: u32, flow: &Flow) -> u64 {
        let credit = flow.credit();
        if self.qos != QoS::AtMostOnce {
            return credit.min(self.packet_ids.available() as u64);
        }
        let burst = u64::from(burst).min(flow.window());
        if credit < burst { 0 } else { burst }
    }

    /// Appends the next message to `out`. Its payload starts with a header that carries `sent_ns`,
    /// the send time on the load generator's clock.
    ///
    /// # Panics
    /// In debug builds, if `can_send` is false.
    #[inline]
    pub(super) fn send(&mut self, sent_ns: u64, flow: &mut Flow, out: &mut Vec<u8>) {
        let message = &self.messages[self.published as usize % self.messages.len()];
        let packet_id = match self.qos {
            QoS::AtMostOnce => None,
            QoS::AtLeastOnce => self.packet_ids.allocate(AckState::PubAck),
            QoS::ExactlyOnce => self.packet_ids.allocate(AckState::PubRec),
        };
        let header = PayloadHeader {
            publisher: self.id,
            sequence: self.published,
            sent_ns,
        };
        message.template.write(packet_id, header, out);
        flow.on_publish(message.deliveries);
        self.published += 1;
    }

    pub(super) fn on_packet(
        &mut self,
        version: Version,
        packet: &Packet<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), CloseCause> {
        match packet {
            Packet::ConnAck(connack) => {
                if let Some(maximum) = connack.capabilities.receive_maximum {
                    self.packet_ids.limit(maximum.get());
                }
            }
            Packet::PubAck(ack) => self.on_ack(ack, AckState::PubAck, AckState::Free)?,
            Packet::PubRec(ack) => {
                self.on_ack(ack, AckState::PubRec, AckState::PubComp)?;
                write_ack(version, Packet::PubRel, ack.packet_id, out);
            }
            Packet::PubComp(ack) => self.on_ack(ack, AckState::PubComp, AckState::Free)?,
            other => return Err(CloseCause::UnexpectedPacket(other.name())),
        }
        Ok(())
    }

    /// Moves the acknowledged packet ID from state `from` to `to`. A state names the packet that
    /// the ID is waiting for.
    fn on_ack(
        &mut self,
        ack: &Acknowledgement<'_>,
        from: AckState,
        to: AckState,
    ) -> Result<(), CloseCause> {
        if ack.reason.is_error() {
            return Err(CloseCause::MessageRefused(ack.reason));
        }
        Ok(self.packet_ids.advance(ack.packet_id, from, to)?)
    }
}
