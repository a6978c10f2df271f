//! A blocking MQTT test client that sends and receives one packet at a time.
//!
//! It sends nothing on its own (no pings, no automatic acks) and panics on anything unexpected.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr, TcpStream};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{
    Acknowledgement, Connect, Disconnect, FilterRequest, Packet, Publish, PublishProperties,
    Subscribe, SubscribeRequests, SubscriptionOptions, UnsubscribeFilters,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::connector::{Stream, connect};

pub(crate) struct Client {
    pub(crate) stream: Box<dyn Stream>,
    /// The underlying socket, if the client uses plain TCP.
    pub(crate) socket: Option<TcpStream>,
    pub(crate) version: Version,
    /// Bytes that have been read but not yet split into packets.
    input: Vec<u8>,
    /// PUBLISH packets that arrived while `acknowledge` waited for a PUBREL. `receive` returns
    /// these first.
    deferred: VecDeque<ReceivedPacket>,
}

/// An owned packet as received. Decoded packets borrow from it.
#[derive(Debug)]
pub(crate) struct ReceivedPacket {
    version: Version,
    pub(crate) first_byte: u8,
    pub(crate) body: Vec<u8>,
}

impl ReceivedPacket {
    pub(crate) fn packet(&self) -> Packet<'_> {
        let frame = Frame {
            first_byte: self.first_byte,
            body: &self.body,
        };
        decode(self.version, frame).unwrap()
    }

    /// Decodes the packet. Panics unless it is a PUBLISH.
    pub(crate) fn as_publish(&self) -> Publish<'_> {
        match self.packet() {
            Packet::Publish(publish) => publish,
            other => panic!("expected a PUBLISH, got {other:?}"),
        }
    }
}

pub(crate) fn to_packet_id(number: u16) -> PacketId {
    PacketId::new(number).unwrap()
}

/// Builds a PUBLISH without flags or properties. QoS 1 and 2 use packet ID 1.
pub(crate) fn message<'a>(topic: &'a str, qos: QoS, payload: &'a [u8]) -> Publish<'a> {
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

impl Client {
    /// Opens a plain TCP connection without sending CONNECT.
    pub(crate) fn open(address: SocketAddr, version: Version) -> Self {
        let socket = connect(address);
        let stream = socket.try_clone().unwrap();
        Self {
            socket: Some(socket),
            ..Self::from_stream(Box::new(stream), version)
        }
    }

    pub(crate) fn from_stream(stream: Box<dyn Stream>, version: Version) -> Self {
        Self {
            stream,
            socket: None,
            version,
            input: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    /// Sends CONNECT, expects it to be accepted and returns the CONNACK.
    pub(crate) fn connect(&mut self, connect: &Connect<'_>) -> ReceivedPacket {
        self.send(&Packet::Connect(connect.clone()));
        let received = self.receive();
        match received.packet() {
            Packet::ConnAck(connack) => assert_eq!(connack.reason, ReasonCode::Success),
            other => panic!("expected a CONNACK, got {other:?}"),
        }
        received
    }

    pub(crate) fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        encode(self.version, packet, &mut bytes);
        self.send_bytes(&bytes);
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
        self.stream.flush().unwrap();
    }

    /// Sends a SUBSCRIBE without waiting for the SUBACK.
    pub(crate) fn send_subscribe(
        &mut self,
        packet_id: u16,
        filters: &[(&str, SubscriptionOptions)],
    ) {
        let mut bytes = Vec::new();
        let requests = filters.iter().map(|(filter, options)| FilterRequest {
            filter,
            options: *options,
        });
        SubscribeRequests::write(requests, self.version, &mut bytes);
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: to_packet_id(packet_id),
            subscription_id: None,
            user_properties: Default::default(),
            requests: SubscribeRequests::from_encoded(&bytes),
        }));
    }

    /// Subscribes and returns the reason codes of the SUBACK.
    pub(crate) fn subscribe(&mut self, filters: &[(&str, SubscriptionOptions)]) -> Vec<ReasonCode> {
        self.send_subscribe(1, filters);
        let received = self.receive();
        match received.packet() {
            Packet::SubAck(suback) => suback.reasons.iter().collect(),
            other => panic!("expected a SUBACK, got {other:?}"),
        }
    }

    /// Sends an UNSUBSCRIBE with packet ID 2 without waiting for the UNSUBACK.
    pub(crate) fn send_unsubscribe(&mut self, filters: &[&str]) {
        let mut body = vec![0, 2];
        if self.version.is_v5() {
            // The length of the (empty) properties.
            body.push(0);
        }
        UnsubscribeFilters::write(filters.iter().copied(), &mut body);
        // The fixed header of an UNSUBSCRIBE.
        let mut bytes = vec![0xa2, u8::try_from(body.len()).unwrap()];
        bytes.extend(body);
        self.send_bytes(&bytes);
    }

    /// Unsubscribes and returns the reason codes of the UNSUBACK (none in MQTT 3).
    pub(crate) fn unsubscribe(&mut self, filters: &[&str]) -> Vec<ReasonCode> {
        self.send_unsubscribe(filters);
        self.expect_unsuback()
    }

    pub(crate) fn expect_unsuback(&mut self) -> Vec<ReasonCode> {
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
    pub(crate) fn subscribe_to(&mut self, filter: &str, qos: QoS) {
        let granted = self.subscribe(&[(filter, SubscriptionOptions::from_qos(qos))]);
        assert_eq!(granted[0].byte(), qos as u8);
    }

    /// Publishes and completes the acknowledgement flow of the message's QoS.
    pub(crate) fn publish(&mut self, publish: &Publish<'_>) {
        self.send(&Packet::Publish(publish.clone()));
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

    /// Completes the acknowledgement flow for a received message.
    pub(crate) fn acknowledge(&mut self, publish: &Publish<'_>) {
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

    pub(crate) fn receive(&mut self) -> ReceivedPacket {
        self.try_receive()
            .unwrap_or_else(|| panic!("the broker closed the connection"))
    }

    /// Returns the next packet, or `None` if the broker has closed the connection.
    pub(crate) fn try_receive(&mut self) -> Option<ReceivedPacket> {
        let deferred = self.deferred.pop_front();
        deferred.or_else(|| self.read_packet())
    }

    /// Returns the next packet, or `None` if the connection is closed or the socket's read timeout
    /// expires first.
    pub(crate) fn receive_unless_timed_out(&mut self) -> Option<ReceivedPacket> {
        let socket = self.socket.as_ref().expect("client must use plain TCP");
        let has_input = !self.deferred.is_empty()
            || !self.input.is_empty()
            || socket.peek(&mut [0]).is_ok_and(|bytes| bytes > 0);
        has_input.then(|| self.receive())
    }

    fn read_packet(&mut self) -> Option<ReceivedPacket> {
        loop {
            if let Split::Complete { frame, bytes } = split(&self.input, usize::MAX).unwrap() {
                let received = ReceivedPacket {
                    version: self.version,
                    first_byte: frame.first_byte,
                    body: frame.body.to_vec(),
                };
                self.input.drain(..bytes);
                return Some(received);
            }
            let mut bytes = [0; 4096];
            match self.stream.read(&mut bytes) {
                Ok(0) => return None,
                Ok(len) => self.input.extend_from_slice(&bytes[..len]),
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
                    ) =>
                {
                    return None;
                }
                Err(error) => panic!("failed to read a packet: {error}"),
            }
        }
    }

    /// Expects a CONNACK that refuses with `reason` (or its MQTT 3 return code), then a close.
    pub(crate) fn expect_refusal(&mut self, reason: ReasonCode) {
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
    pub(crate) fn expect_disconnect(&mut self, reason: ReasonCode) {
        if self.version.is_v5() {
            let received = self.receive();
            match received.packet() {
                Packet::Disconnect(disconnect) => assert_eq!(disconnect.reason, reason),
                other => panic!("expected a DISCONNECT, got {other:?}"),
            }
        }
        self.expect_closed();
    }

    pub(crate) fn expect_closed(&mut self) {
        if let Some(received) = self.try_receive() {
            panic!(
                "expected the connection to close, got {:?}",
                received.packet()
            );
        }
    }

    /// Expects the next packet to be a PUBLISH with this topic and payload. Does not acknowledge
    /// it.
    pub(crate) fn expect_message(&mut self, topic: &str, payload: &[u8]) -> ReceivedPacket {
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
    pub(crate) fn expect_and_ack(&mut self, topic: &str, payload: &[u8]) -> ReceivedPacket {
        let received = self.expect_message(topic, payload);
        self.acknowledge(&received.as_publish());
        received
    }

    /// Sends DISCONNECT and waits for the broker to close the connection.
    pub(crate) fn disconnect(mut self) {
        self.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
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
    pub(crate) fn close_without_disconnect(mut self) {
        let socket = self.socket.as_ref().expect("client must use plain TCP");
        socket.shutdown(Shutdown::Write).unwrap();
        while self.try_receive().is_some() {}
    }

    /// Publishes a QoS 0 message, then pings to be sure that the broker has read it.
    pub(crate) fn publish_and_ping(&mut self, publish: &Publish<'_>) {
        self.send(&Packet::Publish(publish.clone()));
        self.expect_nothing_pending();
    }

    /// Sends CONNECT and returns the CONNACK's reason code (the return code in MQTT 3).
    pub(crate) fn try_connect(&mut self, connect: &Connect<'_>) -> u8 {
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
    pub(crate) fn expect_any_refusal(&mut self) -> Option<u8> {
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
    pub(crate) fn expect_refused_as_malformed(&mut self) {
        match self.version.is_v5() {
            true => drop(self.expect_any_refusal()),
            false => self.expect_closed(),
        }
    }

    /// Reads raw bytes, bypassing packet decoding.
    pub(crate) fn read_exact(&mut self, bytes: &mut [u8]) {
        let is_idle = self.input.is_empty() && self.deferred.is_empty();
        assert!(is_idle, "client has buffered input");
        self.stream.read_exact(bytes).unwrap();
    }

    /// Checks that the connection is alive and has no packet in transit: sends a PINGREQ and
    /// expects the PINGRESP to be the next packet.
    pub(crate) fn expect_nothing_pending(&mut self) {
        self.send(&Packet::PingReq);
        assert_eq!(self.receive().packet(), Packet::PingResp);
    }
}
