//! Test harness that drives one `Session`, playing both the MQTT client and the broker.
//!
//! Each `Client` method feeds an input to the session and returns a trace, which is empty if
//! nothing happened: the packets sent to the client, then the output for the broker, separated by
//! semicolons. The format is the same for all MQTT versions.
//!
//! | Trace | Meaning |
//! | --- | --- |
//! | `PUBLISH a q1 #2` | Sent on topic `a` (blank if only its alias) with QoS 1 and packet ID 2. |
//! | `inbound a q1 #2` | The client's PUBLISH went to the broker, and awaits its result. |
//! | `close (REASON)` | The session asks the broker to close the connection. |
//! | `detached`, `ended` | The connection has closed, and the session remains or is gone. |
//! | `will w` | The will on topic `w` is published. |
//! | `deferred` | The message stays in the message log until `resume delivery`. |

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::topic::filter::TopicFilter;

use super::recorder::{RecordingOutbox, describe_output, describe_will};
use crate::codec::tests::packets::{self, id, qos0_publish, qos0_will};
use crate::limits::Limits;
use crate::message::{MessageMeta, MessageRef, SessionNumber};
use crate::packet::{
    Acknowledgement, Connect, Disconnect, LastWill, Packet, Publish, SubscriptionOptions,
};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;
use crate::session::delivery::OutboundMessage;
use crate::session::{
    Accepted, AckToken, ConnectParams, ConnectRefusal, Context, Delivery, DeliverySource,
    DisconnectReason, GroupIdentity, GroupNumber, Input, Output, Session, WindowBudget,
};
use crate::time::MonotonicTime;
use crate::version::Version;

/// The QoS levels, indexed by their number.
pub(super) const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

pub(super) const ACCEPTED: Accepted = Accepted {
    has_subscribers: true,
};

/// The CONNECT packet and broker limits with which a test session is opened.
#[derive(Debug)]
pub(super) struct ClientBuilder {
    pub(super) connect: Connect<'static>,
    pub(super) limits: Limits,
}

/// A session under test, with its simulated clock and outbox.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) config: ClientBuilder,
    /// `None` once the session has ended.
    pub(super) session: Option<Session>,
    pub(super) outbox: RecordingOutbox,
    pub(super) now: MonotonicTime,
    /// The tokens of the client's publishes that await a result, oldest first.
    ack_tokens: Vec<AckToken>,
    pub(super) window_budget: WindowBudget,
}

/// A message to deliver to the client, with builder methods for its options.
#[derive(Clone, Debug)]
pub(in crate::session) struct TestMessage {
    topic: &'static str,
    pub(super) payload: Vec<u8>,
    meta: MessageMeta,
    subscription_ids: Vec<NonZeroU32>,
    pub(super) source: DeliverySource,
    pub(super) is_redelivery: bool,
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

pub(super) fn open_with_connect(modify: impl FnOnce(&mut Connect<'static>)) -> Client {
    v5().with_connect(modify).open()
}

pub(super) fn open_with_limits(modify: impl FnOnce(&mut Limits)) -> Client {
    v5().with_limits(modify).open()
}

/// Assigns the client ID `fresh` to a client that has none.
pub(super) fn negotiate(
    connect: &Connect<'_>,
    limits: &Limits,
) -> Result<ConnectParams, ConnectRefusal> {
    ConnectParams::negotiate(connect, limits, || ClientId::new("fresh").unwrap())
}

/// Asserts that the session sent a DISCONNECT with `reason` and closed the connection.
#[track_caller]
pub(super) fn assert_disconnected(trace: String, reason: ReasonCode) {
    assert_eq!(trace, format!("DISCONNECT ({reason}); close ({reason})"));
}

pub(in crate::session) fn test_message(topic: &'static str, qos: usize) -> TestMessage {
    TestMessage {
        topic,
        payload: Vec::new(),
        meta: MessageMeta {
            qos: QOS[qos],
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        },
        subscription_ids: Vec::new(),
        source: DeliverySource::Live,
        is_redelivery: false,
    }
}

pub(super) fn will(topic: &'static str, delay_s: u32) -> LastWill<'static> {
    LastWill {
        qos: QoS::AtLeastOnce,
        delay_s,
        ..qos0_will(topic, b"gone")
    }
}

/// Builds a PUBLISH with an empty payload. An `id` of 0 means no packet ID.
pub(super) fn publish(topic: &'static str, qos: usize, id: u16) -> Publish<'static> {
    Publish {
        qos: QOS[qos],
        packet_id: PacketId::new(id),
        ..qos0_publish(topic, b"")
    }
}

impl TestMessage {
    pub(super) fn payload_len(mut self, len: usize) -> Self {
        self.payload = vec![b'x'; len];
        self
    }

    pub(super) fn retained(mut self) -> Self {
        self.meta.retain = true;
        self
    }

    pub(super) fn expires(mut self, deadline: MonotonicTime) -> Self {
        self.meta.expires = deadline;
        self
    }

    pub(super) fn subscription_ids(mut self, ids: &[u32]) -> Self {
        self.subscription_ids = ids.iter().filter_map(|id| NonZeroU32::new(*id)).collect();
        self
    }

    /// Marks the message as matched by the shared subscription `group`, unless that is 0.
    pub(super) fn shared(mut self, group: u64) -> Self {
        if let Some(number) = NonZeroU64::new(group) {
            let filter = TopicFilter::new(format!("$share/{number}/#").as_str()).unwrap();
            let group = GroupIdentity::new(GroupNumber(number), filter);
            self.source = DeliverySource::Group(Arc::new(group));
        }
        self
    }

    pub(super) fn with_delivery<T>(&self, deliver: impl FnOnce(Delivery<'_>) -> T) -> T {
        let message = MessageRef::new(self.meta, self.topic, &[], &self.payload);
        deliver(Delivery {
            message: &message,
            qos: self.meta.qos,
            retain: self.meta.retain,
            subscription_ids: &self.subscription_ids,
            source: &self.source,
            is_redelivery: self.is_redelivery,
        })
    }

    pub(in crate::session) fn to_outbound(&self) -> OutboundMessage {
        self.with_delivery(|delivery| OutboundMessage::new(&delivery, true))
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
        negotiate(&self.connect, &self.limits).unwrap()
    }

    pub(super) fn open(self) -> Client {
        let now = MonotonicTime::from_millis(1_000_000);
        let session = Session::open(self.connect_params(), SessionNumber(7), now);
        session.validate();
        Client {
            config: self,
            session: Some(session),
            outbox: RecordingOutbox::new(),
            now,
            ack_tokens: Vec::new(),
            window_budget: WindowBudget::UNLIMITED,
        }
    }
}

impl Client {
    pub(super) fn session(&self) -> &Session {
        self.session.as_ref().expect("the session has ended")
    }

    pub(super) fn session_mut(&mut self) -> &mut Session {
        self.session.as_mut().expect("the session has ended")
    }

    /// Feeds `input` to the session and checks the session's invariants.
    pub(super) fn output_for<'a>(&mut self, input: Input<'a>) -> Output<'a> {
        let session = self.session.as_mut().expect("the session has ended");
        let context = Context {
            now: self.now,
            limits: &self.config.limits,
            is_fenced: false,
            window_budget: self.window_budget,
        };
        let output = session.handle(context, input, &mut self.outbox);
        session.validate();
        match &output {
            Output::Publish(inbound) => self.ack_tokens.extend(inbound.ack_token),
            Output::Ended { .. } => self.session = None,
            _ => {}
        }
        output
    }

    pub(super) fn handle(&mut self, input: Input<'_>) -> String {
        let output = self.output_for(input);
        let mut lines = std::mem::take(&mut self.outbox.lines);
        lines.extend(describe_output(&output));
        lines.join("; ")
    }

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

    /// Sends a PUBLISH on topic `a` that declares `payload` to be UTF-8.
    pub(super) fn publish_as_utf8(
        &mut self,
        payload: &'static [u8],
        qos: usize,
        id: u16,
    ) -> String {
        let mut packet = publish("a", qos, id);
        packet.properties.payload_is_utf8 = Some(true);
        packet.payload = payload;
        self.send(Packet::Publish(packet))
    }

    pub(super) fn subscribe(&mut self, filters: &[&str]) -> String {
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        let requests: Vec<_> = filters.iter().map(|filter| (*filter, options)).collect();
        let subscribe = packets::subscribe(Version::V5, &requests);
        self.send(Packet::Subscribe(subscribe))
    }

    pub(super) fn unsubscribe(&mut self, filters: &[&str]) -> String {
        self.send(Packet::Unsubscribe(packets::unsubscribe(filters)))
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

    pub(super) fn accept_publish(&mut self, id: u16) -> String {
        self.complete_publish(id, Ok(ACCEPTED))
    }

    pub(super) fn reject_publish(&mut self, id: u16, reason: ReasonCode) -> String {
        self.complete_publish(id, Err(reason))
    }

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
        let index = self.ack_tokens.iter().position(has_id);
        self.ack_tokens.remove(index.expect("no such publish"))
    }

    /// Gives the session a message to send to the client.
    pub(super) fn deliver_message(&mut self, message: &TestMessage) -> String {
        message.with_delivery(|delivery| self.handle(Input::Delivery(delivery)))
    }

    pub(super) fn deliver(&mut self, topic: &'static str, qos: usize) -> String {
        self.deliver_message(&test_message(topic, qos))
    }

    /// Delivers one message with the given QoS on each topic.
    pub(super) fn deliver_all(&mut self, topics: &[&'static str], qos: usize) -> String {
        let lines = topics.iter().map(|topic| self.deliver(topic, qos));
        let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
        lines.join("; ")
    }

    /// Lets the outbox accept this many more messages, and notifies the session that it is
    /// writable.
    pub(super) fn set_outbox_capacity(&mut self, messages: usize) -> String {
        self.outbox.capacity = messages;
        self.handle(Input::Writable)
    }

    pub(super) fn unblock(&mut self) -> String {
        self.set_outbox_capacity(usize::MAX)
    }

    /// Ends a detached session, as a connection with Clean Start does.
    pub(super) fn discard(&mut self) -> String {
        let output = self.session.take().unwrap().discard(self.now);
        describe_output(&output).unwrap()
    }

    pub(super) fn server_disconnect(&mut self, reason: &DisconnectReason<'_>) -> String {
        self.handle(Input::Disconnect(*reason))
    }

    /// Reports that the network connection has closed.
    pub(super) fn close(&mut self) -> String {
        self.handle(Input::Closed)
    }

    /// Closes the connection, if any, and resumes the session on a new one. Reuses the last
    /// CONNECT, with Clean Start cleared.
    pub(super) fn reconnect(&mut self) -> String {
        self.reconnect_with(|_| ())
    }

    pub(super) fn reconnect_with(&mut self, modify: impl FnOnce(&mut Connect<'static>)) -> String {
        if self.session().is_attached() {
            self.close();
        }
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

    /// Asserts that nothing happens until exactly `seconds` have passed, and then `expected` does.
    #[track_caller]
    pub(super) fn assert_after_s(&mut self, seconds: u64, expected: &str) {
        assert_eq!(self.wait_ms(seconds * 1000 - 1), "");
        assert_eq!(self.wait_ms(1), expected);
    }

    pub(super) fn wait_s(&mut self, seconds: u64) -> String {
        self.wait_ms(seconds * 1000)
    }

    pub(super) fn time_after_s(&self, seconds: u32) -> MonotonicTime {
        self.now.plus_seconds(seconds)
    }
}

pub(super) fn ack(packet_id: u16, reason: ReasonCode) -> Acknowledgement<'static> {
    Acknowledgement::new(id(packet_id), reason)
}
