//! A minimal asynchronous MQTT 5 connection, cheap enough for tests that simulate a fleet of
//! thousands of devices.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{self, Frame, Split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{Connect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::support::client::{encode_subscribe, message};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const SESSION_EXPIRY_S: u32 = 3_600;
const READ_CHUNK_BYTES: usize = 1_024;

pub(super) struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    /// Length of the prefix of `input` that has been decoded.
    consumed: usize,
    /// Encoded packets that have not been written yet.
    output: Vec<u8>,
}

impl Connection {
    pub(super) async fn connect_clean(address: SocketAddr, client_id: &str) -> io::Result<Self> {
        let (connection, _) = Self::open(address, Connect::new(Version::V5, client_id)).await?;
        Ok(connection)
    }

    /// Connects with a persistent session. Also returns the Session Present flag.
    pub(super) async fn connect_persistent(
        address: SocketAddr,
        client_id: &str,
    ) -> io::Result<(Self, bool)> {
        Self::open(address, persistent_connect(client_id)).await
    }

    /// Sends `connect` and waits for a successful CONNACK. Also returns its Session Present flag.
    pub(super) async fn open(
        address: SocketAddr,
        connect: Connect<'_>,
    ) -> io::Result<(Self, bool)> {
        Self::open_from(TcpSocket::new_v4()?, address, connect).await
    }

    /// Like [`Self::open`], with a socket that the caller has configured.
    pub(super) async fn open_from(
        socket: TcpSocket,
        address: SocketAddr,
        connect: Connect<'_>,
    ) -> io::Result<(Self, bool)> {
        let stream = timeout(CONNECT_TIMEOUT, socket.connect(address)).await??;
        stream.set_nodelay(true)?;
        let mut connection = Self {
            stream,
            input: Vec::new(),
            consumed: 0,
            output: Vec::new(),
        };
        connection.queue(&Packet::Connect(connect));
        let session_present = match timeout(CONNECT_TIMEOUT, connection.receive()).await?? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => ack.session_present,
            other => return Err(unexpected_packet_error(&other)),
        };
        Ok((connection, session_present))
    }

    /// Subscribes with QoS 1 and waits for the SUBACK.
    pub(super) async fn subscribe(&mut self, filters: &[String]) -> io::Result<()> {
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        let filters: Vec<_> = filters
            .iter()
            .map(|filter| (filter.as_str(), options))
            .collect();
        self.output
            .extend(encode_subscribe(Version::V5, 1, &filters));
        let is_granted = |reason: ReasonCode| reason == ReasonCode::GrantedQoS1;
        match self.receive().await? {
            Packet::SubAck(ack) if ack.reasons.iter().all(is_granted) => Ok(()),
            other => Err(unexpected_packet_error(&other)),
        }
    }

    /// Queues a QoS 1 PUBLISH.
    pub(super) fn queue_publish(&mut self, packet_id: PacketId, topic: &str, payload: &[u8]) {
        self.queue(&Packet::Publish(Publish {
            packet_id: Some(packet_id),
            ..message(topic, QoS::AtLeastOnce, payload)
        }));
    }

    /// Buffers `packet` without sending it. Queued packets are written together when
    /// [`Self::receive`] runs out of input.
    pub(super) fn queue(&mut self, packet: &Packet<'_>) {
        encode(Version::V5, packet, &mut self.output);
    }

    /// Returns the next packet, writing the queued packets before it waits for more input. This
    /// method is cancel safe.
    pub(super) async fn receive(&mut self) -> io::Result<Packet<'_>> {
        let (first_byte, body_bytes) = loop {
            let split = frame::split(&self.input[self.consumed..], usize::MAX).unwrap();
            if let Split::Complete { frame, len } = split {
                // `len` is the length of the whole packet, including its fixed header.
                self.consumed += len;
                break (frame.first_byte, frame.body.len());
            }
            while !self.output.is_empty() {
                let written = self.stream.write(&self.output).await?;
                self.output.drain(..written);
            }
            self.input.drain(..self.consumed);
            self.consumed = 0;
            self.input.reserve(READ_CHUNK_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let body = &self.input[self.consumed - body_bytes..self.consumed];
        Ok(decode(Version::V5, Frame { first_byte, body }).unwrap())
    }
}

pub(super) fn persistent_connect(client_id: &str) -> Connect<'_> {
    Connect {
        clean_start: false,
        session_expiry_s: Some(SESSION_EXPIRY_S),
        ..Connect::new(Version::V5, client_id)
    }
}

/// Builds an error that names `packet` and, for a refusal or a DISCONNECT, its reason code.
pub(super) fn unexpected_packet_error(packet: &Packet<'_>) -> io::Error {
    let reason = match packet {
        Packet::ConnAck(ack) => Some(ack.reason),
        Packet::PubAck(ack) => Some(ack.reason),
        Packet::SubAck(ack) => ack.reasons.iter().find(|reason| reason.is_error()),
        Packet::Disconnect(disconnect) => Some(disconnect.reason),
        _ => None,
    };
    io::Error::other(match reason {
        Some(reason) => format!("{}: {reason}", packet.name()),
        None => format!("unexpected {}", packet.name()),
    })
}
