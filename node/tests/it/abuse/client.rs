//! A minimal blocking MQTT client for abusive-client tests. It sends exactly the packets or raw
//! bytes that it is given, and never acknowledges anything by itself.
//!
//! Received packets are identified by their first byte: 0x20 is CONNACK, 0x90 SUBACK and 0xe0
//! DISCONNECT.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{
    Connect, FilterRequest, Packet, Publish, PublishProperties, Subscribe, SubscribeRequests,
    SubscriptionOptions,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::version::Version;

use crate::support::wait::WAIT_TIMEOUT;

pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    pub(crate) version: Version,
    read_buffer: Vec<u8>,
    /// The length of the prefix of `read_buffer` that has already been parsed.
    parsed_len: usize,
}

/// A received packet, not yet decoded.
#[derive(Debug)]
pub(crate) struct RawPacket {
    /// The packet type and flags.
    pub(crate) first_byte: u8,
    pub(crate) body: Vec<u8>,
}

impl RawPacket {
    pub(crate) fn packet(&self, version: Version) -> Packet<'_> {
        let frame = Frame {
            first_byte: self.first_byte,
            body: &self.body,
        };
        decode(version, frame).unwrap()
    }
}

pub(crate) fn tcp_connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

pub(crate) fn packet_id(number: u16) -> PacketId {
    PacketId::new(number).unwrap()
}

/// Builds a PUBLISH, with packet ID 1 if `qos` needs one.
pub(crate) fn message<'a>(topic: &'a str, qos: QoS, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        duplicate: false,
        qos,
        retain: false,
        topic,
        packet_id: (qos != QoS::AtMostOnce).then(|| packet_id(1)),
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties::default(),
        payload,
    }
}

pub(crate) fn encode_packet(version: Version, packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(version, packet, &mut bytes);
    bytes
}

impl Client {
    pub(crate) fn from_stream(stream: TcpStream, version: Version) -> Self {
        Self {
            stream,
            version,
            read_buffer: Vec::new(),
            parsed_len: 0,
        }
    }

    /// Opens a TCP connection without sending CONNECT.
    pub(crate) fn open(address: SocketAddr, version: Version) -> Self {
        Self::from_stream(tcp_connect(address), version)
    }

    /// Sends CONNECT and waits for a successful CONNACK.
    #[track_caller]
    pub(crate) fn connect(address: SocketAddr, version: Version, client_id: &str) -> Self {
        let mut client = Self::open(address, version);
        client.send(&Packet::Connect(Connect::new(version, client_id)));
        client.expect_accepted();
        client
    }

    #[track_caller]
    pub(crate) fn expect_accepted(&mut self) {
        // The second byte of a CONNACK body is the reason code; 0 means success.
        let connack = self.expect_packet();
        assert_eq!(
            (connack.first_byte, connack.body[1]),
            (0x20, 0),
            "{connack:?}"
        );
    }

    #[track_caller]
    pub(crate) fn subscribe_to(&mut self, filter: &str, qos: QoS) {
        let mut bytes = Vec::new();
        let options = SubscriptionOptions::from_qos(qos);
        let request = FilterRequest { filter, options };
        SubscribeRequests::write([request], self.version, &mut bytes);
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: packet_id(1),
            subscription_id: None,
            user_properties: Default::default(),
            requests: SubscribeRequests::from_encoded(&bytes),
        }));
        // The last byte of a SUBACK is the granted QoS.
        let suback = self.expect_packet();
        assert_eq!(
            (suback.first_byte, suback.body.last()),
            (0x90, Some(&(qos as u8)))
        );
    }

    #[track_caller]
    pub(crate) fn send(&mut self, packet: &Packet<'_>) {
        let bytes = encode_packet(self.version, packet);
        self.stream.write_all(&bytes).unwrap();
    }

    /// Sends raw bytes. Fails if the node closes the connection before all are written.
    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Returns the next packet, or `None` once the connection is closed.
    #[track_caller]
    pub(crate) fn receive(&mut self) -> Option<RawPacket> {
        loop {
            if let Some(received) = self.parse_buffered() {
                return Some(received);
            }
            self.read_buffer.drain(..self.parsed_len);
            self.parsed_len = 0;
            let filled_len = self.read_buffer.len();
            self.read_buffer.resize(filled_len + 64 * 1024, 0);
            let read_result = self.stream.read(&mut self.read_buffer[filled_len..]);
            let read_len = match read_result {
                Ok(read_len) => read_len,
                // If the node closes a socket that still has unread input, TCP resets the
                // connection. Treat that as an ordinary close.
                Err(error) if is_disconnect(&error) => 0,
                Err(error) => panic!("read failed or timed out: {error}"),
            };
            self.read_buffer.truncate(filled_len + read_len);
            if read_len == 0 {
                return None;
            }
        }
    }

    fn parse_buffered(&mut self) -> Option<RawPacket> {
        match frame::split(&self.read_buffer[self.parsed_len..], usize::MAX).unwrap() {
            Split::Partial { .. } => None,
            Split::Complete {
                frame,
                bytes: packet_len,
            } => {
                let received = RawPacket {
                    first_byte: frame.first_byte,
                    body: frame.body.to_vec(),
                };
                self.parsed_len += packet_len;
                Some(received)
            }
        }
    }

    #[track_caller]
    pub(crate) fn expect_packet(&mut self) -> RawPacket {
        self.receive().expect("connection closed unexpectedly")
    }

    /// Reads until the connection closes. Returns the reason code of the last CONNACK or
    /// DISCONNECT, if there was one.
    #[track_caller]
    pub(crate) fn expect_close(&mut self) -> Option<u8> {
        let mut reason = None;
        while let Some(received) = self.receive() {
            reason = match received.first_byte {
                0x20 => Some(received.body[1]),
                // An empty DISCONNECT means reason code 0.
                0xe0 => Some(received.body.first().copied().unwrap_or(0)),
                _ => reason,
            };
        }
        reason
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}
