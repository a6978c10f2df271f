//! Property test with a misbehaving client that sends arbitrary packets, including server-only
//! ones, interleaved with broker events. The session must keep its internal invariants and send
//! only packets that the client can decode. Delivery guarantees are checked in `invariants`.

use std::num::{NonZeroU16, NonZeroU32};

use proptest::prelude::*;

use super::harness::{ACCEPTED, ack, negotiate, test_message, will};
use crate::codec::tests::arbitrary::{any_packet, any_version};
use crate::codec::tests::decode_one;
use crate::codec::{PublishHead, encode_within};
use crate::limits::Limits;
use crate::message::{MessageRef, SessionNumber};
use crate::packet::{Connect, Packet};
use crate::reason::ReasonCode::{self, NotAuthorized, QuotaExceeded, Success};
use crate::session::{
    AckToken, Context, DisconnectReason, Input, Outbox, Output, Session, WindowBudget,
};
use crate::time::MonotonicTime;
use crate::version::Version;

/// One randomly generated action of the client, the broker or the clock.
#[derive(Clone, Debug)]
enum Step {
    Packet(Box<Packet<'static>>),
    /// The broker delivers a message to the session. A `subscription_id` of 0 means none.
    Deliver {
        qos: usize,
        expires_ms: Option<u64>,
        subscription_id: u32,
        is_shared: bool,
    },
    /// The broker reports the result of the pending inbound publish selected by `index`.
    PublishResult {
        index: usize,
        reason: ReasonCode,
        /// Applies only if `reason` is an error: the message reached the current subscribers but
        /// could not be stored.
        is_not_stored: bool,
    },
    /// Sets how many more messages the outbox accepts.
    SetCapacity(usize),
    WaitMs(u64),
    ServerDisconnect,
    Close,
    Connect(ConnectOptions),
}

#[derive(Clone, Copy, Debug)]
struct ConnectOptions {
    keep_alive_s: u16,
    session_expiry_s: u32,
    maximum_packet_size: Option<NonZeroU32>,
    has_auth_method: bool,
}

/// Generates a PUBACK, PUBREC, PUBREL or PUBCOMP with a low packet ID, which is likely to be in
/// use.
fn any_ack() -> impl Strategy<Value = Packet<'static>> {
    let reasons = vec![Success, ReasonCode::UnspecifiedError];
    let fields = (0..4, 1..6_u16, prop::sample::select(reasons));
    fields.prop_map(|(kind, id, reason)| match kind {
        0 => Packet::PubAck(ack(id, reason)),
        1 => Packet::PubRec(ack(id, reason)),
        2 => Packet::PubRel(ack(id, Success)),
        _ => Packet::PubComp(ack(id, Success)),
    })
}

prop_compose! {
    fn delivery()(
        qos in 0..3_usize,
        expires_ms in prop::option::weighted(0.2, 1..20_000_u64),
        subscription_id in 0..3_u32,
        is_shared in prop::bool::weighted(0.2),
    ) -> Step {
        Step::Deliver { qos, expires_ms, subscription_id, is_shared }
    }
}

prop_compose! {
    fn publish_result()(
        index in any::<usize>(),
        reason in prop::sample::select(vec![Success, NotAuthorized, QuotaExceeded]),
        is_not_stored in any::<bool>(),
    ) -> Step {
        Step::PublishResult { index, reason, is_not_stored }
    }
}

fn step(version: Version) -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => any_packet(version).prop_map(Box::new).prop_map(Step::Packet),
        8 => any_ack().prop_map(Box::new).prop_map(Step::Packet),
        8 => delivery(),
        3 => publish_result(),
        2 => prop_oneof![Just(0_usize), 1..4_usize, Just(usize::MAX)].prop_map(Step::SetCapacity),
        2 => prop_oneof![0..2_000_u64, 0..70_000_u64].prop_map(Step::WaitMs),
        1 => Just(Step::ServerDisconnect),
        1 => Just(Step::Close),
        8 => connect_options().prop_map(Step::Connect),
    ]
}

prop_compose! {
    fn connect_options()(
        keep_alive_s in prop::sample::select(vec![0_u16, 0, 5]),
        session_expiry_s in prop::sample::select(vec![0_u32, 10, 60]),
        bytes in prop::option::of(11..201_u32),
        has_auth_method in any::<bool>(),
    ) -> ConnectOptions {
        let maximum_packet_size = bytes.and_then(NonZeroU32::new);
        ConnectOptions { keep_alive_s, session_expiry_s, maximum_packet_size, has_auth_method }
    }
}

/// An outbox that decodes every packet, as the client would, and panics on an invalid one.
struct CheckingOutbox {
    version: Version,
    max_bytes: usize,
    /// How many more PUBLISH packets the outbox accepts.
    capacity: usize,
    is_open: bool,
}

impl CheckingOutbox {
    fn check_packet(&self, bytes: &[u8]) {
        assert!(self.is_open, "packet sent after the connection closed");
        assert!(
            bytes.len() <= self.max_bytes,
            "packet exceeds the client's Maximum Packet Size"
        );
        let packet = decode_one(self.version, bytes).unwrap();
        let is_client_only = matches!(
            packet,
            Packet::Connect(_) | Packet::Subscribe(_) | Packet::Unsubscribe(_) | Packet::PingReq
        );
        assert!(!is_client_only, "{packet:?}");
    }
}

impl Outbox for CheckingOutbox {
    fn has_room(&self) -> bool {
        self.capacity > 0
    }

    fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        // Like a real outbox, drop a packet that exceeds the client's size limit.
        if encode_within(self.version, packet, self.max_bytes, &mut bytes).is_ok() {
            self.check_packet(&bytes);
        }
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        assert!(self.capacity > 0);
        self.capacity -= 1;
        let mut bytes = Vec::new();
        head.write(&mut bytes);
        bytes.extend_from_slice(message.payload);
        self.check_packet(&bytes);
    }
}

/// The session under test and its simulated environment.
struct Fixture {
    version: Version,
    limits: Limits,
    now: MonotonicTime,
    session: Option<Session>,
    outbox: CheckingOutbox,
    /// Tokens of inbound publishes that await a result from the broker.
    ack_tokens: Vec<AckToken>,
}

impl Fixture {
    fn new(version: Version) -> Self {
        let limits = Limits {
            max_inflight: NonZeroU16::new(4),
            receive_maximum: NonZeroU16::new(3).unwrap(),
            max_queue_messages: 6,
            topic_alias_maximum: 2,
            session_expiry_v3_s: 60,
            ..Limits::default()
        };
        Self {
            version,
            limits,
            now: MonotonicTime::from_millis(1),
            session: None,
            outbox: CheckingOutbox {
                version,
                max_bytes: usize::MAX,
                capacity: usize::MAX,
                is_open: false,
            },
            ack_tokens: Vec::new(),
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
        let output = session.handle(context, input, &mut self.outbox);
        session.validate();
        assert!(session.queued_messages() <= self.limits.max_queue_messages);
        match output {
            Output::Publish(inbound) => self.ack_tokens.extend(inbound.ack_token),
            Output::Close(_) | Output::Detached { .. } => self.outbox.is_open = false,
            Output::Ended { .. } => {
                self.outbox.is_open = false;
                self.session = None;
            }
            _ => {}
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Packet(packet) => self.handle(Input::Packet(*packet)),
            Step::Deliver {
                qos,
                expires_ms,
                subscription_id,
                is_shared,
            } => {
                let expires = expires_ms.map(|millis| self.now.plus_millis(millis));
                let message = test_message("a/b", qos)
                    .payload_len(7)
                    .expires(expires.unwrap_or(MonotonicTime::NEVER))
                    .subscription_ids(&[subscription_id])
                    .shared(u64::from(is_shared));
                message.with_delivery(|delivery| self.handle(Input::Delivery(delivery)));
            }
            Step::PublishResult {
                index,
                reason,
                is_not_stored,
            } => self.complete_publish(index, reason, is_not_stored),
            Step::SetCapacity(capacity) => {
                self.outbox.capacity = capacity;
                self.handle(Input::Writable);
            }
            Step::WaitMs(millis) => self.wait(millis),
            Step::ServerDisconnect => {
                let reason = ReasonCode::AdministrativeAction;
                self.handle(Input::Disconnect(DisconnectReason::new(reason)));
            }
            Step::Close => self.close(),
            Step::Connect(options) => self.connect(options),
        }
    }

    fn complete_publish(&mut self, index: usize, reason: ReasonCode, is_not_stored: bool) {
        if self.ack_tokens.is_empty() {
            return;
        }
        let token = self.ack_tokens.remove(index % self.ack_tokens.len());
        self.handle(match reason {
            Success => Input::PublishResult(token, Ok(ACCEPTED)),
            reason if is_not_stored => Input::DeliveredNotStored(token, reason),
            reason => Input::PublishResult(token, Err(reason)),
        });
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
        }
    }

    fn connect(&mut self, options: ConnectOptions) {
        self.close();
        let mut connect = Connect::new(self.version, "c");
        connect.clean_start = self.session.is_none() && options.session_expiry_s == 0;
        connect.keep_alive_s = options.keep_alive_s;
        // The will delay is half the session expiry, so that the will falls due first.
        connect.will = Some(will("w", options.session_expiry_s / 2));
        if self.version.is_v5() {
            connect.session_expiry_s = Some(options.session_expiry_s);
            connect.maximum_packet_size = options.maximum_packet_size;
            connect.auth_method = options.has_auth_method.then_some("m");
        }
        let params = negotiate(&connect, &self.limits).unwrap();
        self.outbox.max_bytes = params.negotiated.max_packet_bytes as usize;
        self.outbox.capacity = usize::MAX;
        self.outbox.is_open = true;
        match &mut self.session {
            Some(session) => drop(session.attach(params, self.now)),
            None => {
                self.ack_tokens.clear();
                self.session = Some(Session::open(params, SessionNumber(1), self.now));
            }
        }
        self.handle(Input::Writable);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_faults::scale::cases(128, 2_000)))]

    #[test]
    fn arbitrary_packets_keep_session_valid(
        options in connect_options(),
        (version, steps) in any_version().prop_flat_map(|version| {
            (Just(version), prop::collection::vec(step(version), 1..100))
        }),
    ) {
        let mut fixture = Fixture::new(version);
        fixture.connect(options);
        for step in steps {
            fixture.apply(step);
        }
    }
}
