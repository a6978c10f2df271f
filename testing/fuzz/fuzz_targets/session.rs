//! Fuzzes the MQTT session state machine with arbitrary interleavings of client packets, publish
//! results, deliveries, timer ticks and reconnects. The session's invariants must hold after every
//! input, and everything it sends must be a valid packet within the client's limits.
#![no_main]

use std::num::{NonZeroU16, NonZeroU32, NonZeroU64};
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::frame::{MAX_FIXED_HEADER_BYTES, MAX_VARIABLE_INTEGER, Split, split};
use quorate_mqtt::codec::{PublishHead, decode, encode};
use quorate_mqtt::limits::Limits;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::packet::{Connect, LastWill, Packet, PublishProperties};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{
    Accepted, AckToken, ConnectParams, Context, Delivery, DeliverySource, DisconnectReason,
    GroupIdentity, GroupNumber, Input, Outbox, Output, Session, WindowBudget,
};
use quorate_mqtt::time::MonotonicTime;
use quorate_mqtt::version::Version;

const MAX_PACKET_BYTES: usize = MAX_FIXED_HEADER_BYTES + MAX_VARIABLE_INTEGER;
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
const TOPICS: [&str; 4] = ["a", "a/b", "$x", "é"];

/// An `Outbox` that asserts that every outgoing packet decodes.
struct CheckingOutbox {
    version: Version,
    max_bytes: usize,
    /// Number of further messages that the outbox accepts.
    capacity: usize,
}

/// Feeds one session with inputs decoded from the fuzzer's bytes.
struct Driver<'a> {
    remaining: &'a [u8],
    limits: Limits,
    now: MonotonicTime,
    session: Option<Session>,
    outbox: CheckingOutbox,
    /// Tokens of the client's publishes that still await a result from the broker.
    pending_acks: Vec<AckToken>,
}

impl CheckingOutbox {
    fn assert_decodes(&self, bytes: &[u8]) {
        let Ok(Split::Complete {
            frame,
            len: frame_len,
        }) = split(bytes, MAX_PACKET_BYTES)
        else {
            panic!("not a complete frame: {bytes:?}");
        };
        assert_eq!(frame_len, bytes.len());
        let packet = decode(self.version, frame);
        assert!(packet.is_ok(), "{packet:?}");
    }
}

impl Outbox for CheckingOutbox {
    fn has_room(&self) -> bool {
        self.capacity > 0
    }

    fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        encode(self.version, packet, &mut bytes);
        self.assert_decodes(&bytes);
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        assert!(self.capacity > 0);
        self.capacity -= 1;
        let mut bytes = Vec::new();
        head.write(&mut bytes);
        bytes.extend_from_slice(message.payload);
        assert!(bytes.len() <= self.max_bytes);
        self.assert_decodes(&bytes);
    }
}

impl<'a> Driver<'a> {
    fn next_byte(&mut self) -> u8 {
        let byte = self.remaining.split_off_first();
        byte.copied().unwrap_or_default()
    }

    /// Negotiates a CONNECT whose fields come from the next four bytes, and resets the outbox for
    /// the new connection.
    fn next_connect_params(&mut self) -> ConnectParams {
        // `flags` selects the version, keep-alive, will and authentication method. `quota` sets the
        // Receive Maximum and the will delay. `aliases` sets the Topic Alias Maximum and the
        // Maximum Packet Size.
        let [flags, quota, aliases, expiry_s] = [(); 4].map(|()| self.next_byte());
        let version = [Version::V3_1, Version::V3_1_1, Version::V5][usize::from(flags) % 3];
        let mut connect = Connect::new(version, "c");
        connect.clean_start = self.session.is_none();
        connect.keep_alive_s = u16::from(flags & 4);
        if flags & 8 != 0 {
            connect.will = Some(LastWill {
                topic: "will",
                payload: b"",
                qos: QoS::AtLeastOnce,
                retain: false,
                delay_s: u32::from(quota),
                properties: PublishProperties::default(),
            });
        }
        if version.is_v5() {
            connect.session_expiry_s = Some(u32::from(expiry_s));
            connect.receive_maximum = NonZeroU16::new(u16::from(quota % 4));
            connect.topic_alias_maximum = u16::from(aliases % 4);
            connect.maximum_packet_size = NonZeroU32::new(u32::from(aliases / 4));
            connect.auth_method = (flags & 16 != 0).then_some("m");
        }
        let assign_client_id = || ClientId::new("fresh").unwrap();
        let params = ConnectParams::negotiate(&connect, &self.limits, assign_client_id).unwrap();
        self.outbox = CheckingOutbox {
            version,
            max_bytes: params.negotiated.max_packet_bytes as usize,
            capacity: usize::MAX,
        };
        params
    }

    /// Resumes the offline session or opens a new one. Does nothing if the client is connected.
    fn connect(&mut self) {
        if self.session.as_ref().is_some_and(Session::is_attached) {
            return;
        }
        let params = self.next_connect_params();
        match &mut self.session {
            Some(session) => drop(session.attach(params, self.now)),
            None => {
                self.pending_acks.clear();
                let session = Session::open(params, SessionNumber(1), self.now);
                self.session = Some(session);
            }
        }
    }

    /// Feeds `input` to the session and asserts the session's invariants.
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
        match session.handle(context, input, &mut self.outbox) {
            Output::Publish(publish) => self.pending_acks.extend(publish.ack_token),
            Output::Ended { .. } => {
                self.session = None;
                return;
            }
            _ => {}
        }
        session.validate();
    }

    /// Passes the packet at the start of the remaining input to the session, if there is one.
    fn receive_packet(&mut self) {
        let bytes = self.remaining;
        let Ok(Split::Complete {
            frame,
            len: frame_len,
        }) = split(bytes, MAX_PACKET_BYTES)
        else {
            return;
        };
        self.remaining = &bytes[frame_len..];
        if let Ok(packet) = decode(self.outbox.version, frame) {
            self.handle(Input::Packet(packet));
        }
    }

    /// Completes one pending publish with a fuzzer-chosen result.
    fn complete_publish(&mut self) {
        let selector = usize::from(self.next_byte());
        let reason = self.next_byte();
        if self.pending_acks.is_empty() {
            return;
        }
        let token = self
            .pending_acks
            .swap_remove(selector % self.pending_acks.len());
        let has_subscribers = reason & 1 != 0;
        self.handle(match ReasonCode::from_byte(reason) {
            // A retained message that reached its subscribers but could not be stored.
            Some(reason) if reason.is_error() && selector & 1 != 0 => {
                Input::DeliveredNotStored(token, reason)
            }
            Some(reason) if reason.is_error() => Input::PublishResult(token, Err(reason)),
            _ => Input::PublishResult(token, Ok(Accepted { has_subscribers })),
        });
    }

    /// Offers the session a message for its client, built from the next three bytes.
    fn deliver(&mut self) {
        let [flags, size, expiry_s] = [(); 3].map(|()| self.next_byte());
        let expires = match expiry_s {
            0 => MonotonicTime::NEVER,
            seconds => self.now.plus_seconds(u32::from(seconds)),
        };
        let qos = QOS[usize::from(flags & 3) % 3];
        let meta = MessageMeta {
            qos,
            retain: false,
            expires,
            publisher: None,
        };
        let payload = vec![0; usize::from(size) * 8];
        let topic = TOPICS[usize::from(flags >> 2 & 3)];
        let subscription_id = NonZeroU32::new(u32::from(flags >> 4 & 3));
        let group = Arc::new(GroupIdentity::new(
            GroupNumber(NonZeroU64::MIN),
            TopicFilter::new("$share/g/#").unwrap(),
        ));
        let source = if flags & 128 == 0 {
            DeliverySource::Live
        } else {
            DeliverySource::Group(group)
        };
        self.handle(Input::Delivery(Delivery {
            message: &MessageRef::new(meta, topic, &[], &payload),
            qos,
            retain: flags & 64 != 0,
            subscription_ids: subscription_id.as_slice(),
            source: &source,
            is_redelivery: false,
        }));
    }

    /// Performs one action, selected by the next byte.
    fn step(&mut self) {
        match self.next_byte() % 12 {
            0..4 => self.receive_packet(),
            4 => self.complete_publish(),
            5 | 6 => self.deliver(),
            7 => {
                self.outbox.capacity = usize::from(self.next_byte());
                self.handle(Input::Activity);
                self.handle(Input::Writable);
            }
            8 => {
                self.now = self.now.plus_millis(u64::from(self.next_byte()) * 500);
                self.handle(Input::Tick);
            }
            9 => {
                let is_attached = self.session.as_ref().is_some_and(Session::is_attached);
                if is_attached {
                    self.handle(Input::Closed);
                }
            }
            10 => self.connect(),
            _ => {
                let ends_session = self.next_byte() & 1 != 0;
                self.handle(Input::Disconnect(DisconnectReason {
                    ends_session,
                    ..DisconnectReason::new(ReasonCode::AdministrativeAction)
                }));
            }
        }
    }
}

fuzz_target!(|bytes: &[u8]| {
    let mut driver = Driver {
        remaining: bytes,
        limits: Limits {
            receive_maximum: NonZeroU16::new(3).unwrap(),
            max_queue_messages: 4,
            max_queue_bytes: 1_000,
            topic_alias_maximum: 3,
            ..Limits::default()
        },
        now: MonotonicTime::from_millis(0),
        session: None,
        outbox: CheckingOutbox {
            version: Version::V5,
            max_bytes: 0,
            capacity: 0,
        },
        pending_acks: Vec::new(),
    };
    driver.connect();
    while !driver.remaining.is_empty() {
        driver.step();
    }
});
