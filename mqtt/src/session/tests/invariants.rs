//! Model-based property test of a session's delivery guarantees.
//!
//! Random client, broker and clock actions are applied to a session. An `Oracle` acts as the
//! session's outbox (the connection's send buffer), and checks every packet for ordering, packet ID
//! use and flow control. Finally a well-behaved client reconnects and must receive every
//! outstanding QoS 1 and 2 message.
//!
//! The `Fixture` plays both the client and the broker, and tells the oracle what they do.

use std::num::{NonZeroU16, NonZeroU32};

use proptest::prelude::*;
use quorate_model::retained::QoS;

use super::harness::{ACCEPTED, ack, negotiate, publish, test_message, will};
use super::oracle::{ExpectedMessage, Oracle, payload_seq};
use crate::limits::Limits;
use crate::message::SessionNumber;
use crate::packet::{Connect, Disconnect, Packet};
use crate::reason::ReasonCode;
use crate::session::{
    AckToken, Context, DeliveryOutcome, DisconnectReason, Input, Output, Redispatch, Session,
    WindowBudget,
};
use crate::time::MonotonicTime;
use crate::version::Version;

/// One randomly generated action of the client, the broker or the clock.
#[derive(Clone, Debug)]
enum Step {
    Publish {
        qos: usize,
        id: u16,
        alias: u16,
    },
    PubAck(u16),
    /// A packet ID, and whether the PUBREC has an error reason code.
    PubRec(u16, bool),
    PubRel(u16),
    PubComp(u16),
    Ping,
    Disconnect {
        session_expiry_s: Option<u32>,
    },
    /// The broker reports the result of the pending inbound publish selected by `index`.
    PublishResult {
        index: usize,
        outcome: PublishOutcome,
    },
    Deliver(MessageSpec),
    /// Sets how many more messages the outbox accepts.
    SetCapacity(usize),
    WaitMs(u64),
    ServerDisconnect,
    /// The connection closes, whether or not the session asked for that.
    Close,
    /// The client connects, taking over from its current connection if it has one.
    Connect(ConnectOptions),
    /// The client sends the next acknowledgement for every in-flight message.
    AckAll,
}

#[derive(Clone, Copy, Debug)]
enum PublishOutcome {
    Accepted,
    Rejected,
    /// A retained message reached the current subscribers, but could not be stored for later ones.
    DeliveredNotStored,
}

#[derive(Clone, Copy, Debug)]
struct MessageSpec {
    topic: &'static str,
    qos: usize,
    is_large: bool,
    expires_ms: Option<u64>,
    /// Whether the message arrives through a shared subscription.
    is_shared: bool,
}

#[derive(Clone, Copy, Debug)]
struct ConnectOptions {
    is_v5: bool,
    receive_maximum: u16,
    topic_alias_maximum: u16,
    /// If false, an MQTT 5 client sets a Maximum Packet Size that excludes large messages.
    accepts_large: bool,
    session_expiry_s: u32,
    keep_alive_s: u16,
    /// How many messages the outbox accepts initially.
    capacity: usize,
}

const LARGE_PAYLOAD_BYTES: usize = 200;
const SMALL_MAX_PACKET_BYTES: usize = 100;

/// The session under test and its simulated environment.
struct Fixture {
    /// `None` before the first connect and after the session has ended.
    session: Option<Session>,
    limits: Limits,
    now: MonotonicTime,
    oracle: Oracle,
    /// Tokens of inbound publishes that await a result from the broker.
    ack_tokens: Vec<AckToken>,
    /// Sessions created so far; gives each a unique number.
    session_count: u64,
    /// Messages generated so far. Each payload starts with this count, as a sequence number.
    message_count: u32,
}

fn step() -> impl Strategy<Value = Step> {
    let id = 1_u16..5;
    let outcome = prop_oneof![
        8 => Just(PublishOutcome::Accepted),
        2 => Just(PublishOutcome::Rejected),
        2 => Just(PublishOutcome::DeliveredNotStored),
    ];
    prop_oneof![
        4 => (0..3_usize, id.clone(), 0..4_u16)
            .prop_map(|(qos, id, alias)| Step::Publish { qos, id, alias }),
        2 => id.clone().prop_map(Step::PubAck),
        2 => (id.clone(), prop::bool::weighted(0.2))
            .prop_map(|(id, is_error)| Step::PubRec(id, is_error)),
        2 => id.clone().prop_map(Step::PubRel),
        2 => id.prop_map(Step::PubComp),
        1 => Just(Step::Ping),
        1 => prop::option::of(0..60_u32)
            .prop_map(|session_expiry_s| Step::Disconnect { session_expiry_s }),
        4 => (any::<usize>(), outcome)
            .prop_map(|(index, outcome)| Step::PublishResult { index, outcome }),
        8 => message_spec().prop_map(Step::Deliver),
        3 => prop_oneof![Just(0_usize), 1..4_usize, Just(usize::MAX)].prop_map(Step::SetCapacity),
        2 => prop_oneof![0..2_000_u64, 0..70_000_u64].prop_map(Step::WaitMs),
        1 => Just(Step::ServerDisconnect),
        2 => Just(Step::Close),
        4 => connect_options().prop_map(Step::Connect),
        4 => Just(Step::AckAll),
    ]
}

prop_compose! {
    fn message_spec()(
        topic in prop::sample::select(vec!["a", "b"]),
        qos in 0..3_usize,
        is_large in prop::bool::weighted(0.2),
        expires_ms in prop::option::weighted(0.2, 1..20_000_u64),
        is_shared in prop::bool::weighted(0.2),
    ) -> MessageSpec {
        MessageSpec { topic, qos, is_large, expires_ms, is_shared }
    }
}

prop_compose! {
    fn connect_options()(
        is_v5 in any::<bool>(),
        receive_maximum in 1..6_u16,
        topic_alias_maximum in 0..3_u16,
        accepts_large in any::<bool>(),
        session_expiry_s in prop::sample::select(vec![0_u32, 10, 60, 60, 60]),
        keep_alive_s in prop::sample::select(vec![0_u16, 0, 5]),
        capacity in prop::sample::select(vec![usize::MAX, usize::MAX, 0, 1]),
    ) -> ConnectOptions {
        ConnectOptions {
            is_v5, receive_maximum, topic_alias_maximum, accepts_large, session_expiry_s,
            keep_alive_s, capacity,
        }
    }
}

impl ConnectOptions {
    fn connect_packet(&self) -> Connect<'static> {
        let version = if self.is_v5 {
            Version::V5
        } else {
            Version::V3_1_1
        };
        let mut connect = Connect::new(version, "c");
        connect.clean_start = !self.is_v5 && self.session_expiry_s == 0;
        connect.keep_alive_s = self.keep_alive_s;
        // `receive_maximum` doubles as a small random will delay, in seconds.
        connect.will = Some(will("w", u32::from(self.receive_maximum)));
        if self.is_v5 {
            connect.session_expiry_s = Some(self.session_expiry_s);
            connect.receive_maximum = NonZeroU16::new(self.receive_maximum);
            connect.topic_alias_maximum = self.topic_alias_maximum;
            let maximum = (!self.accepts_large).then_some(SMALL_MAX_PACKET_BYTES as u32);
            connect.maximum_packet_size = maximum.and_then(NonZeroU32::new);
        }
        connect
    }
}

impl Fixture {
    fn new() -> Self {
        let max_inflight = NonZeroU16::new(4);
        let limits = Limits {
            max_inflight,
            receive_maximum: NonZeroU16::new(3).unwrap(),
            max_queue_messages: 6,
            max_queue_bytes: 1_500,
            topic_alias_maximum: 2,
            session_expiry_v3_s: 60,
            ..Limits::default()
        };
        Self {
            session: None,
            limits,
            now: MonotonicTime::from_millis(1),
            oracle: Oracle::default(),
            ack_tokens: Vec::new(),
            session_count: 0,
            message_count: 0,
        }
    }

    fn handle(&mut self, input: Input<'_>) {
        let Some(session) = &mut self.session else {
            return;
        };
        let context = Context {
            now: self.now,
            limits: &self.limits,
            is_fenced: false,
            window_budget: WindowBudget::UNLIMITED,
        };
        self.oracle.now_ms = self.now.millis();
        let is_delivery = matches!(input, Input::Delivery(_));
        let output = session.handle(context, input, &mut self.oracle);
        session.validate();
        assert!(session.queued_messages() <= self.limits.max_queue_messages);
        assert!(session.queued_bytes() <= self.limits.max_queue_bytes);
        assert_eq!(matches!(output, Output::Delivered { .. }), is_delivery);
        match output {
            Output::Delivered {
                outcome: DeliveryOutcome::Dropped(_),
                ..
            } => drop(self.oracle.expected.remove(&self.message_count)),
            Output::Publish(inbound) => {
                self.oracle.on_inbound_publish(&inbound);
                self.ack_tokens.extend(inbound.ack_token);
            }
            Output::Close(_) => self.oracle.is_open = false,
            Output::Detached { redispatch, .. } => {
                self.oracle.is_open = false;
                self.record_redispatch(&redispatch);
            }
            Output::Ended { redispatch, .. } => {
                self.record_redispatch(&redispatch);
                self.session = None;
            }
            _ => {}
        }
    }

    fn record_redispatch(&mut self, redispatch: &[Redispatch]) {
        for entry in redispatch {
            self.oracle
                .on_redispatch(payload_seq(entry.message.payload()));
        }
    }

    fn send(&mut self, packet: Packet<'_>) {
        self.handle(Input::Packet(packet));
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Publish { qos, id, alias } => self.publish(qos, id, alias),
            Step::PubAck(id) => self.puback(id),
            Step::PubRec(id, is_error) => self.pubrec(id, is_error),
            Step::PubRel(id) => {
                self.oracle.on_pubrel(id);
                self.send(Packet::PubRel(ack(id, ReasonCode::Success)));
            }
            Step::PubComp(id) => self.pubcomp(id),
            Step::Ping => self.send(Packet::PingReq),
            Step::Disconnect { session_expiry_s } => self.send(Packet::Disconnect(Disconnect {
                session_expiry_s,
                ..Disconnect::new(ReasonCode::Success)
            })),
            Step::PublishResult { index, outcome } => self.complete_publish(index, outcome),
            Step::Deliver(spec) => self.deliver(spec),
            Step::SetCapacity(capacity) => {
                self.oracle.capacity = capacity;
                // A client that drains its socket counts as active, which restarts the keep-alive
                // timer.
                self.handle(Input::Activity);
                self.handle(Input::Writable);
            }
            Step::WaitMs(millis) => self.wait(millis),
            Step::ServerDisconnect => {
                let reason = ReasonCode::AdministrativeAction;
                self.handle(Input::Disconnect(DisconnectReason::new(reason)));
            }
            Step::Close => self.close(),
            Step::Connect(options) => self.connect(options),
            Step::AckAll => drop(self.ack_all()),
        }
    }

    fn publish(&mut self, qos: usize, id: u16, alias: u16) {
        let mut packet = publish("t", qos, if qos == 0 { 0 } else { id });
        let is_v5 = |session: &Session| session.negotiated().version.is_v5();
        if self.session.as_ref().is_some_and(is_v5) {
            packet.topic_alias = NonZeroU16::new(alias);
        }
        self.oracle.on_published(packet.qos, id);
        self.send(Packet::Publish(packet));
        let count = self.ack_tokens.len();
        assert!(count <= 64, "{count} publishes are awaiting a result");
    }

    fn puback(&mut self, id: u16) {
        self.oracle.on_puback(id);
        self.send(Packet::PubAck(ack(id, ReasonCode::Success)));
    }

    fn pubrec(&mut self, id: u16, is_error: bool) {
        self.oracle.on_pubrec(id, is_error);
        let reason = if is_error {
            ReasonCode::UnspecifiedError
        } else {
            ReasonCode::Success
        };
        self.send(Packet::PubRec(ack(id, reason)));
    }

    fn pubcomp(&mut self, id: u16) {
        self.oracle.on_pubcomp(id);
        self.send(Packet::PubComp(ack(id, ReasonCode::Success)));
    }

    fn complete_publish(&mut self, index: usize, outcome: PublishOutcome) {
        if self.ack_tokens.is_empty() {
            return;
        }
        let token = self.ack_tokens.remove(index % self.ack_tokens.len());
        let id = token.packet_id.get();
        let qos = token.qos;
        let input = match outcome {
            PublishOutcome::Accepted => {
                self.oracle.on_publish_result(qos, id, true);
                Input::PublishResult(token, Ok(ACCEPTED))
            }
            PublishOutcome::Rejected => {
                self.oracle.on_publish_result(qos, id, false);
                Input::PublishResult(token, Err(ReasonCode::NotAuthorized))
            }
            PublishOutcome::DeliveredNotStored => {
                self.oracle.on_delivered_not_stored(qos, id);
                Input::DeliveredNotStored(token, ReasonCode::QuotaExceeded)
            }
        };
        self.handle(input);
    }

    fn deliver(&mut self, spec: MessageSpec) {
        self.message_count += 1;
        let expires = spec.expires_ms.map(|millis| self.now.plus_millis(millis));
        let expires = expires.unwrap_or(MonotonicTime::NEVER);
        let mut message = test_message(spec.topic, spec.qos)
            .expires(expires)
            .shared(u64::from(spec.is_shared));
        message.payload = self.message_count.to_be_bytes().to_vec();
        if spec.is_large {
            message.payload.resize(LARGE_PAYLOAD_BYTES, 0);
        }
        if spec.qos > 0 && self.session.is_some() {
            let expected = ExpectedMessage {
                expires,
                payload_len: message.payload.len(),
                was_too_large: message.payload.len() > self.oracle.max_packet_bytes,
            };
            // The message must reach the client, unless the session reports that it dropped it.
            self.oracle.expected.insert(self.message_count, expected);
        }
        message.with_delivery(|delivery| self.handle(Input::Delivery(delivery)));
    }

    fn wait(&mut self, millis: u64) {
        self.now = self.now.plus_millis(millis);
        while let Some(session) = &self.session
            && session.next_timeout() <= self.now
        {
            self.handle(Input::Tick);
        }
    }

    fn close(&mut self) {
        if self.session.as_ref().is_some_and(Session::is_attached) {
            self.handle(Input::Closed);
            self.oracle.is_open = false;
        }
    }

    fn connect(&mut self, options: ConnectOptions) {
        // Close the previous connection, if any, as the broker does in a takeover.
        let taken_over = DisconnectReason::new(ReasonCode::SessionTakenOver);
        self.handle(Input::Disconnect(taken_over));
        self.close();
        let mut connect = options.connect_packet();
        let is_new = self.session.is_none() || connect.clean_start;
        connect.clean_start = is_new;
        let params = negotiate(&connect, &self.limits).unwrap();
        if is_new {
            self.oracle = Oracle::default();
            self.ack_tokens.clear();
            self.session_count += 1;
        }
        self.oracle.capacity = options.capacity;
        self.oracle.send_quota = params.negotiated.send_quota();
        self.oracle.max_packet_bytes = params.negotiated.max_packet_bytes as usize;
        self.oracle.topic_alias_maximum = connect.topic_alias_maximum;
        self.oracle.on_connect();
        match &mut self.session {
            Some(session) if !is_new => drop(session.attach(params, self.now)),
            slot => {
                let number = SessionNumber(self.session_count);
                *slot = Some(Session::open(params, number, self.now));
            }
        }
        self.session.as_ref().unwrap().validate();
        self.handle(Input::Writable);
    }

    /// Sends the next acknowledgement for every in-flight message. Returns whether there were any.
    fn ack_all(&mut self) -> bool {
        let inflight = self.oracle.inflight.clone();
        for (id, message) in &inflight {
            match message.qos {
                QoS::ExactlyOnce if message.is_received => self.pubcomp(*id),
                QoS::ExactlyOnce => self.pubrec(*id, false),
                _ => self.puback(*id),
            }
        }
        !inflight.is_empty()
    }

    /// Reconnects as a well-behaved client and asserts that every expected message arrives, unless
    /// it expired or was too large.
    fn drain(&mut self) {
        self.close();
        if self.session.is_none() {
            return;
        }
        self.connect(ConnectOptions {
            is_v5: true,
            receive_maximum: 2,
            topic_alias_maximum: 1,
            accepts_large: true,
            session_expiry_s: 60,
            keep_alive_s: 0,
            capacity: usize::MAX,
        });
        let rounds = (0..1_000).take_while(|_| self.ack_all()).count();
        assert!(
            rounds < 1_000,
            "messages are stuck in flight: {:?}",
            self.oracle.inflight
        );
        let session = self.session.as_ref().unwrap();
        assert_eq!(session.queued_messages(), 0, "queue did not drain");
        assert_eq!(session.inflight_messages(), 0, "still in flight");
        let now = self.now;
        let lost = self.oracle.expected.iter();
        let lost: Vec<_> = lost
            .filter(|(_, expected)| expected.expires > now && !expected.was_too_large)
            .collect();
        assert!(lost.is_empty(), "{lost:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(128, 1_000)))]

    #[test]
    fn random_steps_preserve_delivery_guarantees(
        options in connect_options(),
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let mut fixture = Fixture::new();
        fixture.connect(options);
        for step in &steps {
            fixture.apply(step);
        }
        fixture.drain();
    }
}
