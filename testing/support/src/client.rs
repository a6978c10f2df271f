//! A blocking MQTT test client that sends and receives one packet at a time.
//!
//! It sends nothing on its own (no pings, no automatic acks) and panics on anything unexpected.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{
    Acknowledgement, Auth, ConnAck, Connect, Disconnect, FilterRequest, Packet, Publish,
    PublishProperties, Subscribe, SubscribeRequests, SubscriptionOptions, UnsubscribeFilters,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::wait::WAIT_TIMEOUT;

pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Shares a socket without duplicating its descriptor, because some tests open thousands.
struct SharedSocket(Arc<TcpStream>);

impl Read for SharedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(buffer)
    }
}

impl Write for SharedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub struct Client {
    pub stream: Box<dyn Stream>,
    /// The underlying socket, if the client uses plain TCP.
    pub socket: Option<Arc<TcpStream>>,
    pub version: Version,
    /// Bytes that have been read but not yet split into packets.
    input: Vec<u8>,
    /// PUBLISH packets that arrived while `acknowledge` waited for a PUBREL. `receive` returns
    /// these first.
    deferred: VecDeque<ReceivedPacket>,
}

/// An owned packet as received. Decoded packets borrow from it.
#[derive(Debug)]
pub struct ReceivedPacket {
    version: Version,
    pub first_byte: u8,
    pub body: Vec<u8>,
}

impl ReceivedPacket {
    pub fn packet(&self) -> Packet<'_> {
        let frame = Frame {
            first_byte: self.first_byte,
            body: &self.body,
        };
        decode(self.version, frame).unwrap()
    }

    /// Decodes the packet. Panics unless it is a PUBLISH.
    pub fn as_publish(&self) -> Publish<'_> {
        match self.packet() {
            Packet::Publish(publish) => publish,
            other => panic!("expected a PUBLISH, got {other:?}"),
        }
    }

    /// Returns the packet ID of a QoS 1 or 2 PUBLISH.
    pub fn publish_id(&self) -> u16 {
        self.as_publish().packet_id.unwrap().get()
    }

    #[track_caller]
    pub fn as_connack(&self) -> ConnAck<'_> {
        match self.packet() {
            Packet::ConnAck(connack) => connack,
            other => panic!("expected a CONNACK, got {other:?}"),
        }
    }

    #[track_caller]
    pub fn as_disconnect(&self) -> Disconnect<'_> {
        match self.packet() {
            Packet::Disconnect(disconnect) => disconnect,
            other => panic!("expected a DISCONNECT, got {other:?}"),
        }
    }

    #[track_caller]
    pub fn as_auth(&self) -> Auth<'_> {
        match self.packet() {
            Packet::Auth(auth) => auth,
            other => panic!("expected an AUTH, got {other:?}"),
        }
    }
}

pub fn to_packet_id(number: u16) -> PacketId {
    PacketId::new(number).unwrap()
}

/// Builds a PUBLISH without flags or properties. QoS 1 and 2 use packet ID 1.
pub fn message<'a>(topic: &'a str, qos: QoS, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        duplicate: false,
        qos,
        retain: false,
        topic,
        packet_id: (qos != QoS::AtMostOnce).then(|| to_packet_id(1)),
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties::default(),
        payload,
    }
}

pub fn encode_packet(version: Version, packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(version, packet, &mut bytes);
    bytes
}

pub fn encode_subscribe(
    version: Version,
    packet_id: u16,
    filters: &[(&str, SubscriptionOptions)],
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let requests = filters.iter().map(|(filter, options)| FilterRequest {
        filter,
        options: *options,
    });
    SubscribeRequests::write(requests, version, &mut bytes);
    let subscribe = Packet::Subscribe(Subscribe {
        packet_id: to_packet_id(packet_id),
        subscription_id: None,
        user_properties: Default::default(),
        requests: SubscribeRequests::from_encoded(&bytes),
    });
    encode_packet(version, &subscribe)
}

pub fn tcp_connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

pub fn connect_v5(address: SocketAddr, client_id: &str) -> Client {
    Client::connected(address, Version::V5, client_id)
}

impl Client {
    /// Connects over TCP with a clean session, and expects to be accepted.
    #[track_caller]
    pub fn connected(address: SocketAddr, version: Version, client_id: &str) -> Self {
        let mut client = Self::open(address, version);
        client.connect(&Connect::new(version, client_id));
        client
    }

    /// Opens a plain TCP connection without sending CONNECT.
    pub fn open(address: SocketAddr, version: Version) -> Self {
        Self::from_socket(tcp_connect(address), version)
    }

    pub fn from_socket(socket: TcpStream, version: Version) -> Self {
        let socket = Arc::new(socket);
        Self {
            socket: Some(Arc::clone(&socket)),
            ..Self::from_stream(Box::new(SharedSocket(socket)), version)
        }
    }

    pub fn from_stream(stream: Box<dyn Stream>, version: Version) -> Self {
        Self {
            stream,
            socket: None,
            version,
            input: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    /// Sends CONNECT, expects it to be accepted and returns the CONNACK.
    #[track_caller]
    pub fn connect(&mut self, connect: &Connect<'_>) -> ReceivedPacket {
        self.send(&Packet::Connect(connect.clone()));
        self.expect_accepted()
    }

    /// Expects a successful CONNACK and returns it.
    #[track_caller]
    pub fn expect_accepted(&mut self) -> ReceivedPacket {
        let received = self.receive();
        assert_eq!(received.as_connack().reason, ReasonCode::Success);
        received
    }

    pub fn send(&mut self, packet: &Packet<'_>) {
        self.try_send(packet).unwrap();
    }

    pub fn try_send(&mut self, packet: &Packet<'_>) -> io::Result<()> {
        self.try_send_bytes(&encode_packet(self.version, packet))
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.try_send_bytes(bytes).unwrap();
    }

    pub fn try_send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Sends a PUBLISH without waiting for its acknowledgement.
    pub fn send_publish(&mut self, publish: &Publish<'_>) {
        self.send(&Packet::Publish(publish.clone()));
    }

    /// Sends a normal DISCONNECT without waiting for the connection to close.
    pub fn send_disconnect(&mut self) {
        self.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
    }

    /// Sends a SUBSCRIBE without waiting for the SUBACK.
    pub fn send_subscribe(&mut self, packet_id: u16, filters: &[(&str, SubscriptionOptions)]) {
        self.send_bytes(&encode_subscribe(self.version, packet_id, filters));
    }

    /// Subscribes and returns the reason codes of the SUBACK.
    pub fn subscribe(&mut self, filters: &[(&str, SubscriptionOptions)]) -> Vec<ReasonCode> {
        self.send_subscribe(1, filters);
        let received = self.receive();
        match received.packet() {
            Packet::SubAck(suback) => suback.reasons.iter().collect(),
            other => panic!("expected a SUBACK, got {other:?}"),
        }
    }

    /// Sends an UNSUBSCRIBE with packet ID 2 without waiting for the UNSUBACK.
    pub fn send_unsubscribe(&mut self, filters: &[&str]) {
        let mut body = vec![0, 2];
        if self.version.is_v5() {
            // The length of the (empty) properties.
            body.push(0);
        }
        UnsubscribeFilters::write(filters.iter().copied(), &mut body);
        // The fixed header of an UNSUBSCRIBE.
        let mut bytes = vec![0xa2];
        let mut length = body.len();
        while length >= 0x80 {
            bytes.push(length as u8 | 0x80);
            length >>= 7;
        }
        bytes.push(length as u8);
        bytes.extend(body);
        self.send_bytes(&bytes);
    }

    /// Unsubscribes and returns the reason codes of the UNSUBACK (none in MQTT 3).
    pub fn unsubscribe(&mut self, filters: &[&str]) -> Vec<ReasonCode> {
        self.send_unsubscribe(filters);
        self.expect_unsuback()
    }

    pub fn expect_unsuback(&mut self) -> Vec<ReasonCode> {
        let received = self.receive();
        match received.packet() {
            Packet::UnsubAck(unsuback) => {
                assert_eq!(unsuback.packet_id, to_packet_id(2));
                unsuback.reasons.iter().collect()
            }
            other => panic!("expected an UNSUBACK, got {other:?}"),
        }
    }

    /// Subscribes to one filter and expects `qos` to be granted.
    pub fn subscribe_to(&mut self, filter: &str, qos: QoS) {
        let granted = self.subscribe(&[(filter, SubscriptionOptions::from_qos(qos))]);
        assert_eq!((granted.len(), granted[0].byte()), (1, qos as u8));
    }

    /// Publishes and completes the acknowledgement flow of the message's QoS.
    pub fn publish(&mut self, publish: &Publish<'_>) {
        self.send_publish(publish);
        let Some(packet_id) = publish.packet_id else {
            return;
        };
        let received = self.receive();
        match received.packet() {
            Packet::PubAck(ack) => {
                assert_eq!(ack.packet_id, packet_id);
                assert!(!ack.reason.is_error(), "{:?}", ack.reason);
            }
            Packet::PubRec(ack) => {
                assert_eq!(ack.packet_id, packet_id);
                let pubrel = Acknowledgement::new(packet_id, ReasonCode::Success);
                self.send(&Packet::PubRel(pubrel.clone()));
                assert_eq!(self.receive().packet(), Packet::PubComp(pubrel));
            }
            other => panic!("expected an acknowledgement, got {other:?}"),
        }
    }

    /// Publishes and returns the reason code of the PUBACK or PUBREC. Sends no PUBREL.
    pub fn publish_for_reason(&mut self, publish: &Publish<'_>) -> ReasonCode {
        self.send_publish(publish);
        match self.receive().packet() {
            Packet::PubAck(ack) | Packet::PubRec(ack) => ack.reason,
            other => panic!("expected an acknowledgement, got {other:?}"),
        }
    }

    /// Completes the acknowledgement flow for a received message.
    pub fn acknowledge(&mut self, publish: &Publish<'_>) {
        let Some(packet_id) = publish.packet_id else {
            return;
        };
        let acknowledgement = Acknowledgement::new(packet_id, ReasonCode::Success);
        if publish.qos == QoS::AtLeastOnce {
            return self.send(&Packet::PubAck(acknowledgement));
        }
        self.send(&Packet::PubRec(acknowledgement.clone()));
        loop {
            let received = self.read_packet().unwrap();
            match received.packet() {
                Packet::PubRel(pubrel) => {
                    assert_eq!(pubrel, acknowledgement);
                    break;
                }
                // Further messages may arrive before the PUBREL.
                Packet::Publish(_) => self.deferred.push_back(received),
                other => panic!("expected a PUBREL, got {other:?}"),
            }
        }
        self.send(&Packet::PubComp(acknowledgement));
    }

    #[track_caller]
    pub fn receive(&mut self) -> ReceivedPacket {
        self.try_receive()
            .expect("the broker closed the connection")
    }

    /// Returns the next packet, or `None` if the broker has closed the connection.
    pub fn try_receive(&mut self) -> Option<ReceivedPacket> {
        if let Some(deferred) = self.deferred.pop_front() {
            return Some(deferred);
        }
        match self.read_packet() {
            Ok(received) => Some(received),
            Err(error) => match error.kind() {
                // Closing a socket that has unread input resets the connection.
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                    None
                }
                _ => panic!("failed to read a packet: {error}"),
            },
        }
    }

    /// Returns the next packet, or `None` if nothing arrives within `timeout`, which remains the
    /// socket's read timeout. A closed connection is an error.
    pub fn receive_within(&mut self, timeout: Duration) -> io::Result<Option<ReceivedPacket>> {
        if let Some(deferred) = self.deferred.pop_front() {
            return Ok(Some(deferred));
        }
        let socket = self.socket.as_ref().expect("client must use plain TCP");
        // `set_read_timeout` rejects a zero duration.
        socket.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        match self.read_packet() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the next packet, or `None` if the connection is closed or the socket's read timeout
    /// expires first.
    pub fn receive_unless_timed_out(&mut self) -> Option<ReceivedPacket> {
        let socket = self.socket.as_ref().expect("client must use plain TCP");
        let has_input = !self.deferred.is_empty()
            || !self.input.is_empty()
            || socket.peek(&mut [0]).is_ok_and(|bytes| bytes > 0);
        has_input.then(|| self.receive())
    }

    fn read_packet(&mut self) -> io::Result<ReceivedPacket> {
        loop {
            if let Split::Complete { frame, len } = split(&self.input, usize::MAX).unwrap() {
                let received = ReceivedPacket {
                    version: self.version,
                    first_byte: frame.first_byte,
                    body: frame.body.to_vec(),
                };
                self.input.drain(..len);
                return Ok(received);
            }
            let mut bytes = [0; 4096];
            match self.stream.read(&mut bytes)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                len => self.input.extend_from_slice(&bytes[..len]),
            }
        }
    }

    /// Reads until the connection closes. Returns the reason code of the last CONNACK or
    /// DISCONNECT, if there was one.
    pub fn close_reason(&mut self) -> Option<u8> {
        let mut reason = None;
        while let Some(received) = self.try_receive() {
            reason = match received.first_byte {
                0x20 => Some(received.body[1]),
                // An empty DISCONNECT means reason code 0.
                0xe0 => Some(received.body.first().copied().unwrap_or(0)),
                _ => reason,
            };
        }
        reason
    }

    /// Expects a CONNACK that refuses with `reason` (or its MQTT 3 return code), then a close.
    pub fn expect_refusal(&mut self, reason: ReasonCode) {
        let received = self.receive();
        match received.packet() {
            Packet::ConnAck(connack) if self.version.is_v5() => assert_eq!(connack.reason, reason),
            Packet::ConnAck(_) => assert_eq!(received.body[1], reason.to_v3_return_code()),
            other => panic!("expected a CONNACK, got {other:?}"),
        }
        self.expect_closed();
    }

    /// Expects the broker to close the connection. In MQTT 5, a DISCONNECT with `reason` must come
    /// first.
    pub fn expect_disconnect(&mut self, reason: ReasonCode) {
        if self.version.is_v5() {
            assert_eq!(self.receive().as_disconnect().reason, reason);
        }
        self.expect_closed();
    }

    pub fn expect_closed(&mut self) {
        if let Some(received) = self.try_receive() {
            panic!(
                "expected the connection to close, got {:?}",
                received.packet()
            );
        }
    }

    /// Expects the next packet to be a PUBLISH with this topic and payload. Does not acknowledge
    /// it.
    pub fn expect_message(&mut self, topic: &str, payload: &[u8]) -> ReceivedPacket {
        let received = self.receive();
        let publish = received.as_publish();
        assert_eq!(publish.topic, topic);
        assert!(
            publish.payload == payload,
            "got payload {:?}, expected {payload:?}",
            publish.payload
        );
        received
    }

    /// Like `expect_message`, but also acknowledges the message.
    pub fn expect_and_ack(&mut self, topic: &str, payload: &[u8]) -> ReceivedPacket {
        let received = self.expect_message(topic, payload);
        self.acknowledge(&received.as_publish());
        received
    }

    /// Expects any PUBLISH and acknowledges it.
    pub fn receive_and_ack(&mut self) -> ReceivedPacket {
        let received = self.receive();
        self.acknowledge(&received.as_publish());
        received
    }

    /// Expects a packet that consists of exactly this first byte and body.
    #[track_caller]
    pub fn expect_packet(&mut self, first_byte: u8, body: &[u8]) {
        let received = self.receive();
        assert_eq!(received.first_byte, first_byte, "{received:?}");
        assert_eq!(received.body, body);
    }

    /// Expects a packet with this first byte whose body starts with `packet_id`.
    #[track_caller]
    pub fn expect_response(&mut self, first_byte: u8, packet_id: u16) -> ReceivedPacket {
        let received = self.receive();
        assert_eq!(received.first_byte, first_byte, "{received:?}");
        assert_eq!(received.body[..2], packet_id.to_be_bytes());
        received
    }

    #[track_caller]
    pub fn expect_puback(&mut self, packet_id: u16) {
        match self.receive().packet() {
            Packet::PubAck(ack) => assert_eq!(ack.packet_id.get(), packet_id),
            other => panic!("expected a PUBACK, got {other:?}"),
        }
    }

    /// Sends `request` and expects the next packet to start with `first_byte`.
    #[track_caller]
    pub fn expect_reply_type(&mut self, request: &[u8], first_byte: u8) {
        self.send_bytes(request);
        assert_eq!(self.receive().first_byte, first_byte);
    }

    /// Sends `request` and expects the next packet to have exactly this body.
    #[track_caller]
    pub fn expect_reply_body(&mut self, request: &[u8], body: &[u8]) {
        self.send_bytes(request);
        assert_eq!(self.receive().body, body);
    }

    /// Sends DISCONNECT and waits for the broker to close the connection.
    pub fn disconnect(mut self) {
        self.send_disconnect();
        while let Some(received) = self.try_receive() {
            let is_delivery = matches!(received.packet(), Packet::Publish(_) | Packet::PubRel(_));
            assert!(
                is_delivery,
                "expected the connection to close, got {received:?}"
            );
        }
    }

    /// Ends the connection without a DISCONNECT by shutting down the socket's write half. Returns
    /// once the broker has noticed and closed its side.
    pub fn close_without_disconnect(mut self) {
        let socket = self.socket.as_ref().expect("client must use plain TCP");
        socket.shutdown(Shutdown::Write).unwrap();
        while self.try_receive().is_some() {}
    }

    /// Publishes a QoS 0 message, then pings to be sure that the broker has read it.
    pub fn publish_and_ping(&mut self, publish: &Publish<'_>) {
        self.send_publish(publish);
        self.expect_nothing_pending();
    }

    /// Sends CONNECT and returns the CONNACK's reason code (the return code in MQTT 3).
    pub fn try_connect(&mut self, connect: &Connect<'_>) -> u8 {
        self.send(&Packet::Connect(connect.clone()));
        let received = self.receive();
        assert_eq!(
            received.first_byte, 0x20,
            "expected a CONNACK, got {received:?}"
        );
        received.body[1]
    }

    /// Expects the broker to close the connection, with or without a refusing CONNACK. Returns that
    /// CONNACK's code, if there is one.
    pub fn expect_any_refusal(&mut self) -> Option<u8> {
        let received = self.try_receive()?;
        assert_eq!(
            received.first_byte, 0x20,
            "expected a CONNACK, got {received:?}"
        );
        let code = received.body[1];
        assert_ne!(code, 0, "connection was accepted");
        assert!(
            !self.version.is_v5() || code >= 0x80,
            "{code} is not an error code"
        );
        assert_eq!(
            received.body[0], 0,
            "a refusal must not set Session Present"
        );
        self.expect_closed();
        Some(code)
    }

    /// Expects a malformed CONNECT to be refused. MQTT 3 has no return code for this, so there the
    /// broker must close without a CONNACK.
    pub fn expect_refused_as_malformed(&mut self) {
        if self.version.is_v5() {
            self.expect_any_refusal();
        } else {
            self.expect_closed();
        }
    }

    /// Reads raw bytes, bypassing packet decoding.
    pub fn read_exact(&mut self, bytes: &mut [u8]) {
        let is_idle = self.input.is_empty() && self.deferred.is_empty();
        assert!(is_idle, "client has buffered input");
        self.stream.read_exact(bytes).unwrap();
    }

    /// Checks that the connection is alive and has no packet in transit: sends a PINGREQ and
    /// expects the PINGRESP to be the next packet.
    pub fn expect_nothing_pending(&mut self) {
        self.send(&Packet::PingReq);
        assert_eq!(self.receive().packet(), Packet::PingResp);
    }
}
