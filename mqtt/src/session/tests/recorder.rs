//! Renders the packets that a session sends, and its outputs for the broker, as text traces that
//! tests compare with expected strings.
//!
//! A session is an I/O-free state machine. It writes packets for its client to an `Outbox`, and
//! returns an `Output` to tell the broker what to do next. In a trace, `q1` is a QoS level and `#2`
//! a packet ID.
//!
//! Persistent sessions read their messages from the replicated message log. A message is *deferred*
//! if the session leaves it in that log to be read again later, and a *checkpoint* saves the
//! session's progress through the log.

use crate::codec::PublishHead;
use crate::message::{Message, MessageRef};
use crate::packet::{Acknowledgement, Packet};
use crate::reason::ReasonCode;
use crate::session::{DeliveryOutcome, InboundPublish, Outbox, Output, Redispatch};

/// An `Outbox` that records one line of text per packet.
#[derive(Debug)]
pub(super) struct RecordingOutbox {
    /// How many more messages the outbox accepts; `usize::MAX` means unlimited.
    pub(super) capacity: usize,
    pub(super) lines: Vec<String>,
    /// The encoded size in bytes of each PUBLISH sent.
    pub(super) sizes: Vec<usize>,
    /// The type names of sent packets that carried a reason string.
    pub(super) with_reason_string: Vec<&'static str>,
}

/// Describes an output for the broker, or returns `None` if it adds nothing to the trace.
pub(super) fn describe_output(output: &Output<'_>) -> Option<String> {
    Some(match output {
        Output::Nothing => return None,
        Output::Publish(inbound) => describe_inbound(inbound),
        // `outcome` is what happened to this message. `dropped` counts other messages: the older
        // ones that were evicted from the queue to make room for it.
        Output::Delivered { outcome, dropped } => {
            let dropped = match dropped {
                0 => String::new(),
                dropped => format!(" after evicting {dropped}"),
            };
            match outcome {
                DeliveryOutcome::Sent => return None,
                DeliveryOutcome::Queued => format!("queued{dropped}"),
                // The session already has this message from the message log.
                DeliveryOutcome::Duplicate => "duplicate".to_owned(),
                DeliveryOutcome::Deferred => "deferred".to_owned(),
                DeliveryOutcome::Dropped(reason) => format!("dropped, {reason:?}{dropped}"),
            }
        }
        Output::CheckpointNeeded => "checkpoint needed".to_owned(),
        // The client sent PUBREL, so the cluster must forget this QoS 2 packet ID. It stores the
        // IDs of a persistent session because the client may retransmit a PUBLISH to another node.
        // `token` identifies the PUBREL, and `reason` is the reason code for the PUBCOMP.
        Output::Release(token, reason) => {
            format!("releases #{} ({reason})", token.packet_id.get())
        }
        // The queue has room again, so the broker must redeliver the deferred messages.
        Output::ResumeDelivery => "resume delivery".to_owned(),
        Output::Subscribe(subscribe) => {
            let filters = subscribe.requests.iter().map(|request| request.filter);
            format!("subscribes to {}", filters.collect::<Vec<_>>().join(" "))
        }
        Output::Unsubscribe(unsubscribe) => {
            let filters: Vec<_> = unsubscribe.filters.iter().collect();
            format!("unsubscribes from {}", filters.join(" "))
        }
        Output::Authenticate(_) => "authenticates".to_owned(),
        Output::Will(message) => describe_will(message),
        // The broker must close the connection.
        Output::Close(reason) => format!("close ({reason})"),
        // The connection has closed, and the session waits for the client to reconnect.
        Output::Detached {
            redispatch,
            deferred,
        } => {
            // The position of the first deferred message in each shard of the message log.
            let deferred = deferred.iter().map(|position| position.offset);
            let deferred = deferred.map(|offset| format!(", defers from {offset}"));
            format!(
                "detached{}{}",
                describe_redispatch(redispatch),
                deferred.collect::<String>()
            )
        }
        // The session is over, and the broker must discard it.
        Output::Ended { will, redispatch } => {
            let will = will
                .as_ref()
                .map(|will| format!("; {}", describe_will(will)));
            format!(
                "ended{}{}",
                will.unwrap_or_default(),
                describe_redispatch(redispatch)
            )
        }
    })
}

/// Describes a PUBLISH from the client. It has an `ack_token` unless its QoS is 0, and is
/// `already_delivered` if it is a retransmission of a message that subscribers have received.
fn describe_inbound(inbound: &InboundPublish<'_>) -> String {
    let token = inbound.ack_token.as_ref();
    let token = token.map(|token| format!(" #{}", token.packet_id.get()));
    let qos = inbound.publish.qos as u8;
    let delivered_suffix = match inbound.already_delivered {
        true => " (already delivered)",
        false => "",
    };
    format!(
        "inbound{delivered_suffix} {} q{qos}{}",
        inbound.topic(),
        token.unwrap_or_default()
    )
}

pub(super) fn describe_will(message: &Message) -> String {
    format!("will {}", message.topic())
}

/// Describes the shared subscription messages that the session hands back, so that other members of
/// their groups receive them. A group is shown by its numeric ID.
fn describe_redispatch(redispatch: &[Redispatch]) -> String {
    let mut line = String::new();
    for entry in redispatch {
        let topic = entry.message.topic();
        line += &format!(", redispatches {topic} to group {}", entry.group.0);
    }
    line
}

impl RecordingOutbox {
    pub(super) fn new() -> Self {
        Self {
            capacity: usize::MAX,
            lines: Vec::new(),
            sizes: Vec::new(),
            with_reason_string: Vec::new(),
        }
    }

    fn record_ack(&mut self, name: &'static str, ack: &Acknowledgement<'_>) {
        let reason = match ack.reason {
            ReasonCode::Success => String::new(),
            reason => format!(" ({reason})"),
        };
        self.lines
            .push(format!("{name} #{}{reason}", ack.packet_id.get()));
        if ack.diagnostics.reason_string.is_some() {
            self.with_reason_string.push(name);
        }
    }
}

impl Outbox for RecordingOutbox {
    fn has_room(&self) -> bool {
        self.capacity > 0
    }

    fn send(&mut self, packet: &Packet<'_>) {
        match packet {
            Packet::PubAck(ack)
            | Packet::PubRec(ack)
            | Packet::PubRel(ack)
            | Packet::PubComp(ack) => self.record_ack(packet.name(), ack),
            Packet::Disconnect(disconnect) => {
                let server = disconnect.server_reference;
                let server = server.map_or(String::new(), |server| format!(" to {server}"));
                self.lines
                    .push(format!("DISCONNECT ({}){server}", disconnect.reason));
                if disconnect.diagnostics.reason_string.is_some() {
                    self.with_reason_string.push(packet.name());
                }
            }
            other => self.lines.push(other.name().to_owned()),
        }
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        assert!(self.has_room(), "message sent to a full outbox");
        assert_eq!(head.payload_bytes, message.payload.len());
        if self.capacity < usize::MAX {
            self.capacity -= 1;
        }
        let mut bytes = Vec::new();
        head.write(&mut bytes);
        assert_eq!(bytes.len() + head.payload_bytes, head.packet_bytes());
        self.sizes.push(head.packet_bytes());
        let mut line = format!("PUBLISH {} q{}", head.topic, head.qos as u8);
        if let Some(id) = head.packet_id {
            line += &format!(" #{}", id.get());
        }
        for (is_set, name) in [(head.duplicate, " dup"), (head.retain, " retain")] {
            line += if is_set { name } else { "" };
        }
        if let Some(alias) = head.topic_alias {
            line += &format!(" alias {alias}");
        }
        if let Some(expiry_s) = head.expiry_s.filter(|_| head.version.is_v5()) {
            line += &format!(" expiry {expiry_s}");
        }
        if !head.subscription_ids.is_empty() {
            line += &format!(" ids {:?}", head.subscription_ids);
        }
        self.lines.push(line);
    }
}
