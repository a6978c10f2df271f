//! One MQTT connection: framing, keep-alive and the QoS 1 and 2 flows.
//!
//! Requests only append to a buffer. [`Connection::next`] does all I/O, and must be polled for the
//! connection to stay alive.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::lenient::{decode_from_server, salvage_publish};
use quorate_mqtt::codec::{
    DecodeError, SubscriptionIds, UserProperties, encode, encode_within, write_properties,
};
use quorate_mqtt::packet::{
    Acknowledgement, CLUSTER_PROPERTY, ConnAck, Connect, Diagnostics, Disconnect, FilterRequest,
    Packet, Publication, Publish, Subscribe, SubscribeRequests, SubscriptionOptions, Unsubscribe,
    UnsubscribeFilters, VERSION_PROPERTY,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until, timeout};

use crate::endpoint::{Endpoint, Stream};
use crate::error::{Error, invalid, lost, refused, timed_out};

/// The largest packet in either direction. An MQTT 3 server cannot be told, and may send larger ones.
pub const MAX_PACKET_BYTES: usize = 64 << 20;
/// Fits any topic or reason string. Only a PUBLISH has a reason to be larger.
pub const SMALL_PACKET_BYTES: usize = 128 << 10;
/// The most that is kept of an oversized packet. It includes any topic and the packet ID.
const OVERSIZED_HEAD_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 16 << 10;
/// Tokio makes a task yield after 128 operations, but one read can bring millions of packets. This
/// many packets therefore count as an operation too.
const PACKETS_PER_OPERATION: usize = 64;
/// Publishing pauses while this much output is unwritten, or this many requests are unanswered.
const MAX_UNSENT_BYTES: usize = 64 << 10;
const MAX_PENDING: usize = 1_024;
/// Reading pauses while this much of the output is replies. That is a PUBACK for every packet ID, so
/// a server gets there only by sending without reading.
const MAX_UNSENT_REPLY_BYTES: usize = 256 << 10;
/// Replaces `MAX_PENDING` for a bridge to Quorate, which recognises the messages that are repeated
/// after a lost connection.
pub const MAX_BRIDGE_PENDING: usize = 16_384;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the server may leave all requests unanswered. Long enough for a leader election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A received message. Pass it to [`Connection::acknowledge`] once it has been processed.
#[derive(Debug)]
pub struct Message {
    pub topic: String,
    pub payload: Vec<u8>,
    pub qos: QoS,
    pub retain: bool,
    /// As encoded by [`write_properties`].
    pub properties: Vec<u8>,
    pub expiry_s: Option<u32>,
    /// If set, the other fields hold what could be read of an invalid or oversized packet.
    pub damage: Option<Damage>,
    packet_id: Option<PacketId>,
}

#[derive(Debug, Clone, Copy)]
pub enum Damage {
    /// The topic and payload are intact. Invalid properties are left out.
    Metadata(DecodeError),
    /// The topic is invalid, or the payload is not exactly the one that was published.
    Content(DecodeError),
}

/// A packet that has been removed from the input.
struct OwnedFrame {
    first_byte: u8,
    body: Bytes,
    /// Why `body` is only the start of the packet.
    truncation: Option<DecodeError>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Connecting,
    Connected,
    /// The client has queued its DISCONNECT, and sends nothing after it.
    Closing,
    /// The server has sent a DISCONNECT.
    Disconnected,
}

/// What the server announced in its CONNACK.
struct ServerLimits {
    pending: usize,
    packet_bytes: usize,
    qos: QoS,
    retain: bool,
}

pub struct Connection {
    reader: ReadHalf<Box<dyn Stream>>,
    writer: WriteHalf<Box<dyn Stream>>,
    input: BytesMut,
    /// A larger packet is oversized. At least `SMALL_PACKET_BYTES`.
    max_incoming_bytes: usize,
    /// Reading pauses while `large_packet_bytes` exceeds this.
    allowed_bytes: usize,
    /// The head of an oversized packet, and how many of its bytes are still to be discarded.
    oversized: Option<(OwnedFrame, usize)>,
    output: Vec<u8>,
    /// At least the part of `output` that is not requests, which have their own flow control.
    reply_bytes: usize,
    /// Whether `output`, or the TLS stream, holds bytes that have not reached the socket.
    unflushed: bool,
    state: State,
    version: Version,
    is_session_present: bool,
    cluster_id: Option<String>,
    cluster_version: Option<u16>,
    limits: ServerLimits,
    next_id: PacketId,
    /// The topic or filter of each unanswered PUBLISH and SUBSCRIBE.
    pending: HashMap<PacketId, String>,
    accepted: Option<PacketId>,
    /// Applies while `pending` is not empty, and restarts with every response.
    response_deadline: Instant,
    /// When the timers were last checked, if a packet was partly received then. No response can
    /// overtake that packet, so the time since then postpones `response_deadline`.
    blocked_since: Option<Instant>,
    /// Received QoS 2 messages whose PUBREL is outstanding.
    unreleased: HashSet<PacketId>,
    keep_alive: Duration,
    next_ping: Instant,
    /// Whether nothing has been received since the last PINGREQ.
    is_silent: bool,
    received_bytes: u64,
    /// Handled, but not yet charged to the task's budget. At most `PACKETS_PER_OPERATION`.
    uncharged_packets: usize,
}

impl Connection {
    /// Connects and waits for the CONNACK. The fields of `connect` must fit into MQTT strings.
    /// Its Maximum Packet Size also applies with MQTT 3, and defaults to [`MAX_PACKET_BYTES`].
    pub async fn open(endpoint: &Endpoint, connect: Connect<'_>) -> Result<Self, Error> {
        Self::open_in_time(endpoint, None, connect).await
    }

    /// Like [`Self::open`], but connects only to these addresses of the endpoint's host.
    pub async fn open_at(
        endpoint: &Endpoint,
        addresses: &[SocketAddr],
        connect: Connect<'_>,
    ) -> Result<Self, Error> {
        Self::open_in_time(endpoint, Some(addresses), connect).await
    }

    async fn open_in_time(
        endpoint: &Endpoint,
        addresses: Option<&[SocketAddr]>,
        connect: Connect<'_>,
    ) -> Result<Self, Error> {
        // Boxed, because the state of a TLS handshake is large.
        let connecting = Box::pin(Self::connect(endpoint, addresses, connect));
        let opened = timeout(CONNECT_TIMEOUT, connecting).await;
        opened.map_err(|_| timed_out(&format!("a CONNACK from {endpoint}")))?
    }

    async fn connect(
        endpoint: &Endpoint,
        addresses: Option<&[SocketAddr]>,
        mut connect: Connect<'_>,
    ) -> Result<Self, Error> {
        let (reader, writer) = tokio::io::split(endpoint.open(addresses).await?);
        let wanted = connect.maximum_packet_size;
        let wanted = wanted.map_or(MAX_PACKET_BYTES, |bytes| bytes.get() as usize);
        let max_incoming_bytes = wanted.clamp(SMALL_PACKET_BYTES, MAX_PACKET_BYTES);
        let mut connection = Self {
            reader,
            writer,
            input: BytesMut::new(),
            // For the CONNACK.
            max_incoming_bytes: SMALL_PACKET_BYTES,
            allowed_bytes: MAX_PACKET_BYTES,
            oversized: None,
            output: Vec::new(),
            reply_bytes: 0,
            unflushed: false,
            state: State::Connecting,
            version: connect.version,
            is_session_present: false,
            cluster_id: None,
            cluster_version: None,
            limits: ServerLimits {
                pending: MAX_PENDING,
                packet_bytes: MAX_PACKET_BYTES,
                qos: QoS::ExactlyOnce,
                retain: true,
            },
            next_id: PacketId::FIRST,
            pending: HashMap::new(),
            accepted: None,
            response_deadline: Instant::now(),
            blocked_since: None,
            unreleased: HashSet::new(),
            keep_alive: Duration::from_secs(connect.keep_alive_s.max(1).into()),
            next_ping: Instant::now() + CONNECT_TIMEOUT,
            is_silent: false,
            received_bytes: 0,
            uncharged_packets: 0,
        };
        connect.maximum_packet_size = NonZeroU32::new(max_incoming_bytes as u32);
        connection.queue(&Packet::Connect(connect));
        while connection.state == State::Connecting {
            connection.next().await?;
        }
        connection.max_incoming_bytes = max_incoming_bytes;
        Ok(connection)
    }

    pub const fn is_session_present(&self) -> bool {
        self.is_session_present
    }

    /// The highest QoS at which the server accepts messages.
    pub const fn max_qos(&self) -> QoS {
        self.limits.qos
    }

    /// The [`CLUSTER_PROPERTY`] of the CONNACK.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The [`VERSION_PROPERTY`] of the CONNACK.
    pub const fn cluster_version(&self) -> Option<u16> {
        self.cluster_version
    }

    /// The most requests that may be unanswered.
    pub const fn max_pending(&self) -> usize {
        self.limits.pending
    }

    /// The request that the server has last accepted. Each [`next`](Self::next) sets at most one.
    pub const fn take_accepted(&mut self) -> Option<PacketId> {
        self.accepted.take()
    }

    /// Also counts those of a packet that is still incomplete.
    pub const fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Whether a packet has begun to arrive, and [`next`](Self::next) has not handled it yet.
    pub fn is_receiving(&self) -> bool {
        !self.input.is_empty() || self.oversized.is_some()
    }

    /// The memory that the partly received packet needs, or 0 if it is a small one.
    pub fn large_packet_bytes(&self) -> usize {
        let bytes = if self.oversized.is_some() {
            self.oversized_head_bytes()
        } else {
            match split(&self.input, self.max_incoming_bytes) {
                Ok(Split::Partial { total: Some(total) }) => total,
                Err(DecodeError::TooLarge { .. }) => self.oversized_head_bytes(),
                _ => 0,
            }
        };
        if bytes > SMALL_PACKET_BYTES { bytes } else { 0 }
    }

    /// From now on, [`next`](Self::next) returns when [`large_packet_bytes`](Self::large_packet_bytes)
    /// comes to exceed `bytes`, and reads no more until that much is allowed.
    pub const fn allow_large_packet(&mut self, bytes: usize) {
        self.allowed_bytes = bytes;
    }

    /// Whether a packet is larger than has been allowed.
    pub fn awaits_allowance(&self) -> bool {
        self.large_packet_bytes() > self.allowed_bytes
    }

    /// Whether all output is written, and all flows are complete.
    pub fn is_idle(&self) -> bool {
        !self.unflushed && self.pending.is_empty() && self.unreleased.is_empty()
    }

    /// Whether flow control permits another [`publish`](Self::publish).
    pub fn can_publish(&self) -> bool {
        self.pending.len() < self.limits.pending && self.output.len() < MAX_UNSENT_BYTES
    }

    /// The topic must be a valid topic name. Returns the packet ID, unless the QoS is 0.
    pub fn publish(&mut self, message: Publication<'_>) -> Result<Option<PacketId>, Error> {
        if message.qos > self.limits.qos {
            let error = format!("the server's maximum QoS is {}", self.limits.qos as u8);
            return Err(Error::Unsupported(error));
        }
        if message.retain && !self.limits.retain {
            return Err(Error::Unsupported(
                "the server does not retain messages".into(),
            ));
        }
        let packet_id = (message.qos != QoS::AtMostOnce).then_some(self.next_id);
        let publish = Packet::Publish(Publish {
            duplicate: false,
            qos: message.qos,
            retain: message.retain,
            topic: message.topic,
            packet_id,
            topic_alias: None,
            subscription_ids: SubscriptionIds::default(),
            properties: message.properties,
            payload: message.payload,
        });
        self.queue_within_limit(&publish)?;
        if message.qos != QoS::AtMostOnce {
            self.await_response(message.topic);
        }
        Ok(packet_id)
    }

    /// `filter` must be a valid topic filter. [`next`](Self::next) fails if the server refuses it.
    pub fn subscribe(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
    ) -> Result<PacketId, Error> {
        let packet_id = self.next_id;
        let mut bytes = Vec::new();
        SubscribeRequests::write(
            [FilterRequest { filter, options }],
            self.version,
            &mut bytes,
        );
        let subscribe = Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user_properties: UserProperties::default(),
            requests: SubscribeRequests::from_encoded(&bytes),
        });
        self.queue_within_limit(&subscribe)?;
        self.await_response(filter);
        Ok(packet_id)
    }

    pub fn unsubscribe(&mut self, filter: &str) -> Result<(), Error> {
        let mut bytes = Vec::new();
        UnsubscribeFilters::write([filter], &mut bytes);
        let unsubscribe = Packet::Unsubscribe(Unsubscribe {
            packet_id: self.next_id,
            user_properties: UserProperties::default(),
            filters: UnsubscribeFilters::from_encoded(&bytes),
        });
        self.queue_within_limit(&unsubscribe)?;
        self.await_response(filter);
        Ok(())
    }

    /// Sends an extra PINGREQ, which has no timeout.
    pub fn ping(&mut self) {
        self.queue(&Packet::PingReq);
    }

    pub fn acknowledge(&mut self, message: &Message) {
        let Some(id) = message.packet_id else {
            return;
        };
        if message.qos == QoS::ExactlyOnce {
            self.unreleased.insert(id);
            self.queue(&Packet::PubRec(success(id)));
        } else {
            self.queue(&Packet::PubAck(success(id)));
        }
    }

    /// Runs until a message arrives, or returns `None` after any other progress, which may have
    /// changed [`is_idle`](Self::is_idle) and [`can_publish`](Self::can_publish). Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Message>, Error> {
        if self.uncharged_packets == PACKETS_PER_OPERATION {
            consume_budget().await;
            self.uncharged_packets = 0;
        }
        let mut has_read = false;
        loop {
            if let Some(frame) = self.take_frame()? {
                self.uncharged_packets += 1;
                if frame.body.len() > SMALL_PACKET_BYTES {
                    // Otherwise the input would keep the frame's allocation.
                    self.input = BytesMut::from(&self.input[..]);
                }
                return self.handle_frame(&frame);
            }
            let deadline = self.check_timers()?;
            let was_accepted = self.state != State::Connecting;
            let awaits_allowance = self.awaits_allowance();
            if awaits_allowance && has_read {
                return Ok(None);
            }
            self.reply_bytes = self.reply_bytes.min(self.output.len());
            let may_read = !awaits_allowance && self.reply_bytes < MAX_UNSENT_REPLY_BYTES;
            self.input.reserve(READ_BYTES);
            // The spare capacity behind a large packet could hold all of the next one.
            let mut reader = (&mut self.reader).take(SMALL_PACKET_BYTES as u64);
            tokio::select! {
                result = flush(&mut self.writer, &mut self.output), if self.unflushed => {
                    result.map_err(|error| lost(error, was_accepted))?;
                    self.unflushed = false;
                    return Ok(None);
                }
                result = reader.read_buf(&mut self.input), if may_read => match result {
                    Ok(0) => return Err(lost("closed by the server", was_accepted)),
                    Ok(count) => {
                        has_read = true;
                        self.is_silent = false;
                        self.received_bytes += count as u64;
                    }
                    Err(error) => return Err(lost(error, was_accepted)),
                },
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Sends the queued output and pings, but reads nothing. Returns if the connection has failed, which
    /// [`next`](Self::next) then reports. Cancel safe.
    pub async fn keep_alive(&mut self) {
        while flush(&mut self.writer, &mut self.output).await.is_ok() {
            sleep_until(self.next_ping).await;
            self.queue(&Packet::PingReq);
            self.next_ping = Instant::now() + self.keep_alive;
        }
    }

    /// Briefly waits for the open flows, then disconnects normally. Messages that arrive meanwhile
    /// stay unacknowledged, so that a persistent session keeps them.
    pub async fn close(mut self) -> Result<(), Error> {
        let settled = timeout(CLOSE_TIMEOUT, self.settle()).await;
        settled.unwrap_or(Ok(()))?;
        self.queue(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
        self.state = State::Closing;
        // Let the server close first: closing a socket with unread input discards unsent output.
        // This also reveals a DISCONNECT in response to a QoS 0 message.
        let ended = timeout(CLOSE_TIMEOUT, self.drain()).await;
        match ended {
            Ok(error) if self.state == State::Disconnected => Err(error),
            _ => Ok(()),
        }
    }

    async fn settle(&mut self) -> Result<(), Error> {
        while !self.is_idle() {
            self.next().await?;
        }
        Ok(())
    }

    async fn drain(&mut self) -> Error {
        loop {
            if let Err(error) = self.next().await {
                return error;
            }
        }
    }

    fn queue(&mut self, packet: &Packet<'_>) {
        if self.state != State::Closing {
            let start = self.output.len();
            encode(self.version, packet, &mut self.output);
            self.reply_bytes = self.reply_bytes.min(start) + self.output.len() - start;
            self.unflushed = true;
        }
    }

    fn queue_within_limit(&mut self, packet: &Packet<'_>) -> Result<(), Error> {
        let limit = self.limits.packet_bytes;
        encode_within(self.version, packet, limit, &mut self.output)?;
        self.unflushed = true;
        Ok(())
    }

    /// Records that the request just queued has used `next_id`.
    fn await_response(&mut self, topic: &str) {
        if self.pending.is_empty() {
            self.response_deadline = Instant::now() + RESPONSE_TIMEOUT;
        }
        self.pending.insert(self.next_id, topic.to_owned());
        // The IDs can wrap around while the server leaves one request unanswered.
        for _ in 0..self.pending.len() {
            self.next_id = self.next_id.next();
            if !self.pending.contains_key(&self.next_id) {
                break;
            }
        }
    }

    /// Sends a PINGREQ if one is due, and returns when to check again.
    fn check_timers(&mut self) -> Result<Instant, Error> {
        let now = Instant::now();
        if now >= self.next_ping {
            if self.is_silent {
                return Err(timed_out("a PINGRESP"));
            }
            self.queue(&Packet::PingReq);
            self.is_silent = true;
            self.next_ping = now + self.keep_alive;
        }
        if let Some(since) = self.blocked_since {
            let postponed = self.response_deadline + now.duration_since(since);
            // The deadline may have restarted in between.
            self.response_deadline = postponed.min(now + RESPONSE_TIMEOUT);
        }
        self.blocked_since = self.is_receiving().then_some(now);
        // The keep-alive ends a connection that stalls within a packet.
        if self.pending.is_empty() || self.blocked_since.is_some() {
            Ok(self.next_ping)
        } else if now < self.response_deadline {
            Ok(self.next_ping.min(self.response_deadline))
        } else {
            Err(timed_out("an acknowledgement"))
        }
    }

    /// Removes the first complete packet from the input.
    fn take_frame(&mut self) -> Result<Option<OwnedFrame>, Error> {
        if self.oversized.is_some() {
            return Ok(self.skip_oversized());
        }
        let (frame, len) = match split(&self.input, self.max_incoming_bytes) {
            Ok(Split::Complete { frame, len }) => (frame, len),
            Ok(Split::Partial { .. }) => return Ok(None),
            Err(error @ DecodeError::TooLarge { bytes, .. }) if self.state != State::Connecting => {
                let head_bytes = self.oversized_head_bytes();
                if self.input.len() < head_bytes {
                    return Ok(None);
                }
                let head = self.input.split_to(head_bytes).freeze();
                // Only the last byte of the remaining length lacks the high bit.
                let continued = head[1..].iter().take_while(|byte| **byte >= 0x80).count();
                let frame = OwnedFrame {
                    first_byte: head[0],
                    body: head.slice(continued + 2..),
                    truncation: Some(error),
                };
                self.oversized = Some((frame, bytes - head_bytes));
                return Ok(self.skip_oversized());
            }
            Err(error) => return Err(invalid(error)),
        };
        let first_byte = frame.first_byte;
        let body_bytes = frame.body.len();
        self.input.advance(len - body_bytes);
        Ok(Some(OwnedFrame {
            first_byte,
            body: self.input.split_to(body_bytes).freeze(),
            truncation: None,
        }))
    }

    fn oversized_head_bytes(&self) -> usize {
        OVERSIZED_HEAD_BYTES.min(self.max_incoming_bytes)
    }

    /// Discards what has arrived of the oversized packet, and returns its head once that is all.
    fn skip_oversized(&mut self) -> Option<OwnedFrame> {
        let (_, remaining) = self.oversized.as_mut()?;
        let count = self.input.len().min(*remaining);
        self.input.advance(count);
        *remaining -= count;
        if *remaining > 0 {
            return None;
        }
        self.oversized.take().map(|(frame, _)| frame)
    }

    fn handle_frame(&mut self, owned: &OwnedFrame) -> Result<Option<Message>, Error> {
        let frame = Frame {
            first_byte: owned.first_byte,
            body: &owned.body[..],
        };
        let decoded = match owned.truncation {
            Some(error) => Err(error),
            None => decode_from_server(self.version, frame),
        };
        let error = match decoded {
            // This client allows no topic aliases.
            Ok(Packet::Publish(publish)) if publish.topic.is_empty() => DecodeError::NoTopic,
            Ok(packet) => return self.handle(packet),
            Err(error) => error,
        };
        let salvaged = salvage_publish(self.version, frame);
        let Some(publish) = salvaged.filter(|_| self.state != State::Connecting) else {
            return Err(invalid(error));
        };
        if self.answer_retransmission(publish.packet_id) {
            return Ok(None);
        }
        let damage = if publish.is_publishable && owned.truncation.is_none() {
            Damage::Metadata(error)
        } else {
            Damage::Content(error)
        };
        Ok(Some(Message {
            topic: String::from_utf8_lossy(publish.topic).into_owned(),
            payload: publish.payload.to_vec(),
            qos: publish.qos,
            retain: publish.retain,
            properties: publish.properties,
            expiry_s: publish.expiry_s,
            damage: Some(damage),
            packet_id: publish.packet_id,
        }))
    }

    fn handle(&mut self, packet: Packet<'_>) -> Result<Option<Message>, Error> {
        const MESSAGE: &str = "message to";
        match (self.state == State::Connecting, packet) {
            (true, Packet::ConnAck(connack)) => self.accept(&connack)?,
            (false, Packet::Publish(publish)) => return Ok(self.receive(&publish)),
            (false, Packet::PubRec(ack)) if !ack.reason.is_error() => {
                self.queue(&Packet::PubRel(success(ack.packet_id)));
            }
            (false, Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack)) => {
                self.complete(ack.packet_id, MESSAGE, ack.reason, ack.diagnostics)?;
            }
            (false, Packet::PubRel(ack)) => {
                self.unreleased.remove(&ack.packet_id);
                self.queue(&Packet::PubComp(success(ack.packet_id)));
            }
            (false, Packet::SubAck(ack)) => {
                let reason = ack.reasons.iter().next();
                let reason = reason.unwrap_or(ReasonCode::UnspecifiedError);
                self.complete(ack.packet_id, "subscription to", reason, ack.diagnostics)?;
            }
            (false, Packet::UnsubAck(ack)) => _ = self.pending.remove(&ack.packet_id),
            (false, Packet::PingResp) => {}
            (_, Packet::Disconnect(disconnect)) => {
                self.state = State::Disconnected;
                let what = "closed the connection";
                return Err(refused(
                    what,
                    disconnect.reason,
                    disconnect.diagnostics,
                    None,
                ));
            }
            (_, other) => return Err(invalid(format!("unexpected {}", other.name()))),
        }
        Ok(None)
    }

    fn accept(&mut self, connack: &ConnAck<'_>) -> Result<(), Error> {
        if connack.reason.is_error() {
            let what = "refused the connection";
            return Err(refused(what, connack.reason, connack.diagnostics, None));
        }
        for (name, value) in connack.diagnostics.user_properties.iter() {
            match name {
                CLUSTER_PROPERTY => self.cluster_id = Some(value.to_owned()),
                VERSION_PROPERTY => self.cluster_version = value.parse().ok(),
                _ => {}
            }
        }
        let max_pending = if self.cluster_version.is_some() {
            MAX_BRIDGE_PENDING
        } else {
            MAX_PENDING
        };
        let server = &connack.capabilities;
        let pending = server.receive_maximum.map_or(u16::MAX, NonZeroU16::get);
        let packet_bytes = server.maximum_packet_size.map_or(u32::MAX, NonZeroU32::get);
        self.limits = ServerLimits {
            pending: max_pending.min(usize::from(pending)),
            packet_bytes: MAX_PACKET_BYTES.min(packet_bytes as usize),
            qos: server.maximum_qos,
            retain: server.retain_available,
        };
        if let Some(seconds @ 1..) = server.server_keep_alive_s {
            self.keep_alive = Duration::from_secs(seconds.into());
        }
        self.next_ping = Instant::now() + self.keep_alive;
        self.state = State::Connected;
        self.is_session_present = connack.session_present;
        Ok(())
    }

    /// Ends the flow of a request. `noun` precedes its topic in the error for a refusal.
    fn complete(
        &mut self,
        id: PacketId,
        noun: &str,
        reason: ReasonCode,
        diagnostics: Diagnostics<'_>,
    ) -> Result<(), Error> {
        self.response_deadline = Instant::now() + RESPONSE_TIMEOUT;
        match self.pending.remove(&id) {
            Some(topic) if reason.is_error() => {
                let what = format!("refused the {noun} {topic}");
                Err(refused(&what, reason, diagnostics, Some(id)))
            }
            Some(_) => {
                self.accepted = Some(id);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Repeats the PUBREC of a QoS 2 message that has been delivered. Returns false for any other.
    fn answer_retransmission(&mut self, id: Option<PacketId>) -> bool {
        let Some(id) = id.filter(|id| self.unreleased.contains(id)) else {
            return false;
        };
        self.queue(&Packet::PubRec(success(id)));
        true
    }

    fn receive(&mut self, publish: &Publish<'_>) -> Option<Message> {
        if self.answer_retransmission(publish.packet_id) {
            return None;
        }
        let mut properties = Vec::new();
        write_properties(&publish.properties, &mut properties);
        Some(Message {
            topic: publish.topic.to_owned(),
            payload: publish.payload.to_vec(),
            qos: publish.qos,
            retain: publish.retain,
            properties,
            expiry_s: publish.properties.expiry_s,
            damage: None,
            packet_id: publish.packet_id,
        })
    }
}

fn success(id: PacketId) -> Acknowledgement<'static> {
    Acknowledgement::new(id, ReasonCode::Success)
}

/// Cancel safe: `output` keeps what has not been written.
async fn flush(writer: &mut WriteHalf<Box<dyn Stream>>, output: &mut Vec<u8>) -> io::Result<()> {
    while !output.is_empty() {
        let written = writer.write(output.as_slice()).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        output.drain(..written);
    }
    output.shrink_to(2 * MAX_UNSENT_BYTES);
    writer.flush().await
}
