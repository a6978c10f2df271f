//! Describes a session's packets for a trace. Passwords and authentication data are never included.

use std::fmt::Write;

use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::codec::PublishHead;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::Outbox;

use crate::telemetry::trace::{Subject, TraceKind, Tracer};

/// A SUBSCRIBE or UNSUBSCRIBE has one event for each of its first filters, and a SUBACK lists as
/// many reason codes.
const MAX_TRACED_FILTERS: usize = 32;

/// An outbox that traces the packets that pass through it.
pub(super) struct TracingOutbox<'a, O> {
    pub(super) inner: O,
    pub(super) tracer: &'a Tracer,
    pub(super) client: &'a ClientId,
}

impl<O: Outbox> Outbox for TracingOutbox<'_, O> {
    fn has_room(&self) -> bool {
        self.inner.has_room()
    }

    fn send(&mut self, packet: &Packet<'_>) {
        trace_packet(self.tracer, TraceKind::Sent, self.client, packet);
        self.inner.send(packet);
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        let subject = Subject::message(Some(self.client), message);
        self.tracer.record(TraceKind::Sent, subject, || {
            describe_publish(head.qos, head.packet_id, head.retain, head.duplicate)
        });
        self.inner.send_message(head, message);
    }
}

pub(crate) fn trace_packet(
    tracer: &Tracer,
    kind: TraceKind,
    client: &ClientId,
    packet: &Packet<'_>,
) {
    if !tracer.is_active() {
        return;
    }
    match packet {
        Packet::Publish(publish) => {
            let subject = Subject {
                payload: Some(publish.payload),
                ..Subject::topic(client, publish.topic)
            };
            tracer.record(kind, subject, || {
                describe_publish(
                    publish.qos,
                    publish.packet_id,
                    publish.retain,
                    publish.duplicate,
                )
            });
        }
        Packet::Subscribe(subscribe) => {
            for request in subscribe.requests.iter().take(MAX_TRACED_FILTERS) {
                let (group, pattern) = split_group(request.filter);
                tracer.record(kind, Subject::topic(client, pattern), || {
                    let qos = request.options.qos as u8;
                    let id = subscribe.packet_id.get();
                    format!("SUBSCRIBE qos={qos} id={id}{}", describe_group(group))
                });
            }
        }
        Packet::Unsubscribe(unsubscribe) => {
            for filter in unsubscribe.filters.iter().take(MAX_TRACED_FILTERS) {
                let (group, pattern) = split_group(filter);
                tracer.record(kind, Subject::topic(client, pattern), || {
                    let id = unsubscribe.packet_id.get();
                    format!("UNSUBSCRIBE id={id}{}", describe_group(group))
                });
            }
        }
        _ => tracer.record(kind, Subject::client(client), || describe(packet)),
    }
}

/// Splits a filter that has not been validated into its share name, if any, and its pattern.
fn split_group(filter: &str) -> (Option<&str>, &str) {
    let shared = filter
        .strip_prefix("$share/")
        .and_then(|rest| rest.split_once('/'));
    shared.map_or((None, filter), |(group, pattern)| (Some(group), pattern))
}

fn describe_group(group: Option<&str>) -> String {
    group
        .map(|group| format!(" group={group}"))
        .unwrap_or_default()
}

fn describe_publish(qos: QoS, id: Option<PacketId>, retain: bool, duplicate: bool) -> String {
    let id = id.map(|id| format!(" id={}", id.get())).unwrap_or_default();
    let retain = if retain { " retain" } else { "" };
    let duplicate = if duplicate { " dup" } else { "" };
    format!("PUBLISH qos={}{id}{retain}{duplicate}", qos as u8)
}

fn describe(packet: &Packet<'_>) -> String {
    let details = match packet {
        Packet::Connect(connect) => describe_connect(connect),
        Packet::ConnAck(ack) => format!("session_present={} ({})", ack.session_present, ack.reason),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            format!("id={} ({})", ack.packet_id.get(), ack.reason)
        }
        Packet::SubAck(ack) | Packet::UnsubAck(ack) => {
            let mut text = format!("id={}", ack.packet_id.get());
            for reason in ack.reasons.iter().take(MAX_TRACED_FILTERS) {
                let _ = write!(text, " ({reason})");
            }
            text
        }
        Packet::Disconnect(disconnect) => match disconnect.diagnostics.reason_string {
            Some(text) => format!("({}: {text})", disconnect.reason),
            None => format!("({})", disconnect.reason),
        },
        _ => return packet.name().to_owned(),
    };
    format!("{} {details}", packet.name())
}

fn describe_connect(connect: &Connect<'_>) -> String {
    let Connect {
        version,
        clean_start,
        keep_alive_s,
        ..
    } = connect;
    let mut text = format!("mqtt={version} clean_start={clean_start} keepalive={keep_alive_s}");
    if let Some(expiry_s) = connect.session_expiry_s {
        let _ = write!(text, " session_expiry={expiry_s}");
    }
    if let Some(user) = connect.user_name {
        // A token may be sent in place of the name, so a long one is not shown.
        let _ = write!(
            text,
            " user={}",
            if user.len() > 64 { "(long)" } else { user }
        );
    }
    if let Some(will) = &connect.will {
        let _ = write!(text, " will={}", will.topic);
    }
    text
}
