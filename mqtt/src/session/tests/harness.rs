//! Test harness that drives one `Session`, playing both the MQTT client and the broker.
//!
//! Each `Client` method feeds an input to the session and returns a trace: the packets sent to the
//! client, then the output for the broker, joined by `"; "`. For example, `PUBLISH a q1 #2` is a
//! QoS 1 message on topic `a` with packet ID 2. The format is the same for all MQTT versions.

use std::num::{NonZeroU32, NonZeroU64};

use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;

use super::recorder::{RecordingOutbox, describe_output, describe_will};
use crate::limits::Limits;
use crate::message::{MessageMeta, MessageRef, SessionNumber};
use crate::packet::{
    Acknowledgement, Connect, Disconnect, LastWill, Packet, Publish, PublishProperties,
};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::session::{
    Accepted, AckToken, ConnectParams, Context, Delivery, DisconnectReason, GroupNumber, Input,
    Output, Session,
};
use crate::time::MonotonicTime;
use crate::version::Version;

/// The QoS levels, indexed by their number.
pub(super) const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// The CONNECT packet and broker limits with which a test session is opened.
#[derive(Debug)]
pub(super) struct ClientBuilder {
    pub(super) connect: Connect<'static>,
    pub(super) limits: Limits,
}

/// A session under test, with its simulated clock and its outbox, which records the packets sent to
/// the client.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) config: ClientBuilder,
    /// `None` once the session has ended.
    pub(super) session: Option<Session>,
    pub(super) outbox: RecordingOutbox,
    pub(super) now: MonotonicTime,
    /// Handles for acknowledging the client's publishes once the broker reports their results,
    /// oldest first.
    ack_tokens: Vec<AckToken>,
}

/// A message to deliver to the client, with builder methods for its options.
#[derive(Clone, Debug)]
pub(super) struct TestMessage {
    topic: &'static str,
    payload: Vec<u8>,
    qos: QoS,
    retain: bool,
    expires: MonotonicTime,
    subscription_ids: Vec<NonZeroU32>,
    /// The shared subscription that matched the message, if any.
    group: Option<GroupNumber>,
}

/// An MQTT 5 client with a session expiry interval of 100 seconds.
pub(super) fn v5() -> ClientBuilder {
    let mut connect = Connect::new(Version::V5, "c");
    connect.session_expiry_s = Some(100);
    ClientBuilder::new(connect)
}

/// An MQTT 3.1.1 client with Clean Session set to 0.
pub(super) fn v3() -> ClientBuilder {
    ClientBuilder::new(Connect::new(Version::V3_1_1, "c"))
        .with_connect(|connect| connect.clean_start = false)
}

pub(super) fn test_message(topic: &'static str, qos: usize) -> TestMessage {
    TestMessage {
        topic,
        payload: Vec::new(),
        qos: QOS[qos],
        retain: false,
        expires: MonotonicTime::NEVER,
        subscription_ids: Vec::new(),
        group: None,
    }
}

pub(super) fn will(topic: &'static str, delay_s: u32) -> LastWill<'static> {
    LastWill {
        topic,
        payload: b"gone",
        qos: QoS::AtLeastOnce,
        retain: false,
        delay_s,
        properties: PublishProperties::default(),
    }
}

/// Builds a PUBLISH with an empty payload. An `id` of 0 means no packet ID.
pub(super) fn publish(topic: &'static str, qos: usize, id: u16) -> Publish<'static> {
    Publish {
        duplicate: false,
        qos: QOS[qos],
        retain: false,
        topic,
        packet_id: PacketId::new(id),
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties::default(),
        payload: b"",
    }
}

pub(super) fn id(id: u16) -> PacketId {
    PacketId::new(id).unwrap()
}

impl TestMessage {
    pub(super) fn payload_len(mut self, len: usize) -> Self {
        self.payload = vec![b'x'; len];
        self
    }

    pub(super) fn retained(mut self) -> Self {
        self.retain = true;
        self
    }

    pub(super) fn expires(mut self, deadline: MonotonicTime) -> Self {
        self.expires = deadline;
        self
    }

    pub(super) fn subscription_ids(mut self, subscription_ids: &[u32]) -> Self {
        self.subscription_ids = subscription_ids
            .iter()
            .filter_map(|id| NonZeroU32::new(*id))
            .collect();
        self
    }

    /// Marks the message as matched by the shared subscription `group`.
    pub(super) fn shared(mut self, group: u64) -> Self {
        self.group = NonZeroU64::new(group).map(GroupNumber);
        self
    }
}

impl ClientBuilder {
    fn new(connect: Connect<'static>) -> Self {
        let limits = Limits::default();
        Self { connect, limits }
    }

    pub(super) fn with_connect(mut self, modify: impl FnOnce(&mut Connect<'static>)) -> Self {
        modify(&mut self.connect);
        self
    }

    pub(super) fn with_limits(mut self, modify: impl FnOnce(&mut Limits)) -> Self {
        modify(&mut self.limits);
        self
    }

    pub(super) fn connect_params(&self) -> ConnectParams {
        let generate_id = || ClientId::new("fresh").unwrap();
        ConnectParams::negotiate(&self.connect, &self.limits, generate_id).unwrap()
    }

    pub(super) fn open(self) -> Client {
        // The start time and the session number (the session's ID within its node) are arbitrary.
        let now = MonotonicTime::from_millis(1_000_000);
        let session = Session::open(self.connect_params(), SessionNumber(7), now);
        session.validate();
        Client {
            config: self,
            session: Some(session),
            outbox: RecordingOutbox::new(),
            now,
            ack_tokens: Vec::new(),
        }
    }
}

impl Client {
    pub(super) fn session(&self) -> &Session {
        self.session.as_ref().expect("the session has ended")
    }

    /// Feeds `input` to the session, checks the session's invariants and returns the trace.
    pub(super) fn handle(&mut self, input: Input<'_>) -> String {
        let session = self.session.as_mut().expect("the session has ended");
        let context = Context {
            now: self.now,
            limits: &self.config.limits,
        };
        let output = session.handle(context, input, &mut self.outbox);
        session.validate();
        self.finish_trace(&output)
    }

    /// Gives the session a packet from the client.
    pub(super) fn send(&mut self, packet: Packet<'_>) -> String {
        self.handle(Input::Packet(packet))
    }

    pub(super) fn publish(&mut self, topic: &'static str, qos: usize, id: u16) -> String {
        self.send(Packet::Publish(publish(topic, qos, id)))
    }

    /// Sends a QoS 0 PUBLISH on topic `a`, after applying `modify` to it.
    pub(super) fn publish_with(&mut self, modify: impl FnOnce(&mut Publish<'_>)) -> String {
        let mut packet = publish("a", 0, 0);
        modify(&mut packet);
        self.send(Packet::Publish(packet))
    }

    pub(super) fn puback(&mut self, id: u16) -> String {
        self.send(Packet::PubAck(ack(id, ReasonCode::Success)))
    }

    pub(super) fn pubrec(&mut self, id: u16) -> String {
        self.pubrec_with(id, ReasonCode::Success)
    }

    pub(super) fn pubrec_with(&mut self, id: u16, reason: ReasonCode) -> String {
        self.send(Packet::PubRec(ack(id, reason)))
    }

    pub(super) fn pubrel(&mut self, id: u16) -> String {
        self.send(Packet::PubRel(ack(id, ReasonCode::Success)))
    }

    pub(super) fn pubcomp(&mut self, id: u16) -> String {
        self.send(Packet::PubComp(ack(id, ReasonCode::Success)))
    }

    pub(super) fn disconnect(&mut self, reason: ReasonCode) -> String {
        self.send(Packet::Disconnect(Disconnect::new(reason)))
    }

    pub(super) fn disconnect_with_expiry(&mut self, seconds: u32) -> String {
        let mut disconnect = Disconnect::new(ReasonCode::Success);
        disconnect.session_expiry_s = Some(seconds);
        self.send(Packet::Disconnect(disconnect))
    }

    /// Reports that the broker accepted the client's PUBLISH `id` and that it matched a
    /// subscription.
    pub(super) fn accept_publish(&mut self, id: u16) -> String {
        self.complete_publish(
            id,
            Ok(Accepted {
                has_subscribers: true,
            }),
        )
    }

    pub(super) fn reject_publish(&mut self, id: u16, reason: ReasonCode) -> String {
        self.complete_publish(id, Err(reason))
    }

    /// Reports the broker's `result` for the client's PUBLISH `id`.
    pub(super) fn complete_publish(
        &mut self,
        id: u16,
        result: Result<Accepted, ReasonCode>,
    ) -> String {
        let token = self.take_ack_token(id);
        self.handle(Input::PublishResult(token, result))
    }

    /// Reports that the client's PUBLISH `id` reached the current subscribers but could not be
    /// stored for later ones.
    pub(super) fn report_not_stored(&mut self, id: u16) -> String {
        let token = self.take_ack_token(id);
        self.handle(Input::DeliveredNotStored(token, ReasonCode::QuotaExceeded))
    }

    /// Removes the token of the oldest pending publish with this packet ID.
    fn take_ack_token(&mut self, id: u16) -> AckToken {
        let has_id = |token: &AckToken| token.packet_id.get() == id;
        let index = self
            .ack_tokens
            .iter()
            .position(has_id)
            .expect("no pending publish with this packet ID");
        self.ack_tokens.remove(index)
    }

    /// Gives the session a message to send to the client.
    pub(super) fn deliver(&mut self, message: &TestMessage) -> String {
        let meta = MessageMeta {
            qos: message.qos,
            retain: message.retain,
            expires: message.expires,
            publisher: None,
        };
        let message_ref = MessageRef::new(meta, message.topic, &[], &message.payload);
        self.handle(Input::Delivery(Delivery {
            message: &message_ref,
            qos: message.qos,
            retain: message.retain,
            subscription_ids: &message.subscription_ids,
            group: message.group,
            // These two are set only for a message read from the cluster's durable message log.
            log_position: None,
            lease: None,
            is_redelivery: false,
        }))
    }

    /// Delivers one message with the given QoS on each topic.
    pub(super) fn deliver_all(&mut self, topics: &[&'static str], qos: usize) -> String {
        let lines = topics
            .iter()
            .map(|topic| self.deliver(&test_message(topic, qos)))
            .filter(|line| !line.is_empty());
        lines.collect::<Vec<_>>().join("; ")
    }

    /// Lets the outbox accept this many more messages, and notifies the session that it is
    /// writable.
    pub(super) fn set_outbox_capacity(&mut self, messages: usize) -> String {
        self.outbox.capacity = messages;
        self.handle(Input::Writable)
    }

    /// Disconnects the client at the broker's request.
    pub(super) fn server_disconnect(&mut self, reason: &DisconnectReason<'_>) -> String {
        self.handle(Input::Disconnect(*reason))
    }

    /// Reports that the network connection has closed.
    pub(super) fn close(&mut self) -> String {
        self.handle(Input::Closed)
    }

    /// Resumes the session on a new connection, reusing the last CONNECT with Clean Start cleared.
    pub(super) fn reconnect(&mut self) -> String {
        self.reconnect_with(|_| ())
    }

    pub(super) fn reconnect_with(&mut self, modify: impl FnOnce(&mut Connect<'static>)) -> String {
        modify(&mut self.config.connect);
        let will = self.attach();
        let sent = self.handle(Input::Writable);
        let lines = will.into_iter().chain((!sent.is_empty()).then_some(sent));
        lines.collect::<Vec<_>>().join("; ")
    }

    /// Attaches a new connection without making it writable, as if the CONNACK were still pending.
    /// Returns the trace of the previous connection's will, if that is published.
    pub(super) fn attach(&mut self) -> Option<String> {
        self.config.connect.clean_start = false;
        let params = self.config.connect_params();
        self.outbox = RecordingOutbox::new();
        let session = self.session.as_mut().expect("the session has ended");
        let will = session.attach(params, self.now);
        session.validate();
        will.map(|will| describe_will(&will))
    }

    /// Advances the clock and fires all timers that are due.
    pub(super) fn wait_ms(&mut self, millis: u64) -> String {
        self.now = self.now.plus_millis(millis);
        let mut lines = Vec::new();
        while let Some(session) = &self.session
            && session.next_timeout() <= self.now
        {
            lines.push(self.handle(Input::Tick));
        }
        lines.join("; ")
    }

    pub(super) fn wait_s(&mut self, seconds: u64) -> String {
        self.wait_ms(seconds * 1000)
    }

    pub(super) fn time_after_s(&self, seconds: u32) -> MonotonicTime {
        self.now.plus_seconds(seconds)
    }

    /// Records the effects of `output` and returns the trace of the current step.
    fn finish_trace(&mut self, output: &Output<'_>) -> String {
        if let Output::Publish(inbound) = output {
            self.ack_tokens.extend(inbound.ack_token);
        }
        if let Output::Ended { .. } = output {
            self.session = None;
        }
        let mut lines = std::mem::take(&mut self.outbox.lines);
        lines.extend(describe_output(output));
        lines.join("; ")
    }
}

pub(super) fn ack(packet_id: u16, reason: ReasonCode) -> Acknowledgement<'static> {
    Acknowledgement::new(id(packet_id), reason)
}
