//! Renders the packets that a session sends, and its outputs for the broker, as text traces that
//! tests compare with expected strings.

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
        Output::Nothing | Output::PayloadRefused(_) => return None,
        Output::Publish(inbound) => describe_inbound(inbound),
        Output::Delivered { outcome, dropped } => {
            let dropped = match dropped {
                0 => String::new(),
                dropped => format!(" after evicting {dropped}"),
            };
            match outcome {
                DeliveryOutcome::Sent => return None,
                DeliveryOutcome::Queued => format!("queued{dropped}"),
                DeliveryOutcome::Duplicate => "duplicate".to_owned(),
                DeliveryOutcome::Deferred => "deferred".to_owned(),
                DeliveryOutcome::Dropped(reason) => format!("dropped, {reason:?}{dropped}"),
            }
        }
        Output::CheckpointNeeded => "checkpoint needed".to_owned(),
        Output::Release(token, reason) => {
            format!("releases #{} ({reason})", token.packet_id.get())
        }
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
        Output::Close(reason) => format!("close ({reason})"),
        Output::Detached {
            redispatch,
            deferred,
        } => {
            let mut line = format!("detached{}", describe_redispatch(redispatch));
            for position in deferred {
                line += &format!(", defers from {}", position.offset);
            }
            line
        }
        Output::Ended { will, redispatch } => {
            let redispatch = describe_redispatch(redispatch);
            match will {
                Some(will) => format!("ended; {}{redispatch}", describe_will(will)),
                None => format!("ended{redispatch}"),
            }
        }
    })
}

fn describe_inbound(inbound: &InboundPublish<'_>) -> String {
    let token = inbound.ack_token.as_ref();
    let token = token.map(|token| format!(" #{}", token.packet_id.get()));
    let qos = inbound.publish.qos as u8;
    let delivered_suffix = if inbound.already_delivered {
        " (already delivered)"
    } else {
        ""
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

fn describe_redispatch(redispatch: &[Redispatch]) -> String {
    let mut line = String::new();
    for entry in redispatch {
        let topic = entry.message.topic();
        line += &format!(", redispatches {topic} to group {}", entry.group.number.0);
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
