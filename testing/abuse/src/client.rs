//! A minimal MQTT client. Requests are only buffered; [`Client::next_event`] does the I/O, and
//! reads while it writes, so any number of requests can be pipelined.

use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::BytesMut;
use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{self, Split};
use quorate_mqtt::codec::{self, SubscriptionIds, UserProperties};
use quorate_mqtt::packet::{
    Acknowledgement, Connect, Disconnect, FilterRequest, Packet, Publish, PublishProperties,
    Subscribe, SubscribeRequests, SubscriptionOptions, Unsubscribe, UnsubscribeFilters,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// Bounds how long the sessions of an interrupted run stay on the broker.
const SESSION_EXPIRY_S: u32 = 300;
const READ_BYTES: usize = 16 * 1024;

/// A broker's plain TCP listener, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// The local address to connect from; `None` lets the kernel choose.
    pub source: Option<IpAddr>,
    pub user_name: Option<String>,
    pub password: Option<String>,
}

impl Endpoint {
    pub(crate) async fn open(&self) -> io::Result<TcpStream> {
        let socket = if self.address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        if let Some(source) = self.source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        // Closing with a reset leaves no port in TIME_WAIT, so a storm cannot run out of ports.
        socket.set_zero_linger()?;
        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    Clean,
    Persistent,
    /// A persistent session over MQTT 3.1.1, which has no Receive Maximum. The others use MQTT 5.
    PersistentV3,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The payload of a PUBLISH from the broker.
    Message(Vec<u8>),
    /// The response to a request. The packet ID of a CONNACK is 0.
    Response { packet_id: u16, is_refused: bool },
}

pub struct Client {
    stream: TcpStream,
    version: Version,
    input: BytesMut,
    output: BytesMut,
    last_packet_id: u16,
    /// The number of requests that await a response.
    pub(crate) pending: usize,
    /// Whether received messages are acknowledged.
    pub(crate) acknowledges: bool,
}

impl Client {
    /// Connects and waits for the CONNACK. A refusal is an error.
    pub async fn connect(
        endpoint: &Endpoint,
        client_id: &str,
        session: Session,
    ) -> io::Result<Self> {
        let stream = endpoint.open().await?;
        let version = match session {
            Session::Clean | Session::Persistent => Version::V5,
            Session::PersistentV3 => Version::V3_1_1,
        };
        let mut client = Self {
            stream,
            version,
            input: BytesMut::new(),
            output: BytesMut::new(),
            last_packet_id: 0,
            pending: 1,
            acknowledges: true,
        };
        client.send(&Packet::Connect(Connect {
            clean_start: session == Session::Clean,
            session_expiry_s: (session == Session::Persistent).then_some(SESSION_EXPIRY_S),
            keep_alive_s: u16::MAX,
            user_name: endpoint.user_name.as_deref(),
            password: endpoint.password.as_deref().map(str::as_bytes),
            ..Connect::new(version, client_id)
        }));
        match client.settle().await? {
            0 => Ok(client),
            _ => Err(io::Error::other("the broker refused the CONNECT")),
        }
    }

    /// Returns the packet ID, or 0 at QoS 0.
    pub fn publish(&mut self, topic: &str, payload: &[u8], qos: QoS, retain: bool) -> u16 {
        let packet_id = (qos != QoS::AtMostOnce).then(|| self.start_request());
        self.send(&Packet::Publish(Publish {
            duplicate: false,
            qos,
            retain,
            topic,
            packet_id,
            topic_alias: None,
            subscription_ids: SubscriptionIds::default(),
            properties: PublishProperties::default(),
            payload,
        }));
        packet_id.map_or(0, PacketId::get)
    }

    /// Requests all `filters` with one SUBSCRIBE.
    pub fn subscribe(&mut self, filters: &[String], qos: QoS) {
        let options = SubscriptionOptions::from_qos(qos);
        let requests = filters.iter().map(|filter| FilterRequest {
            filter: filter.as_str(),
            options,
        });
        let mut encoded = Vec::new();
        SubscribeRequests::write(requests, self.version, &mut encoded);
        let packet_id = self.start_request();
        self.send(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user_properties: UserProperties::default(),
            requests: SubscribeRequests::from_encoded(&encoded),
        }));
    }

    pub(crate) fn unsubscribe(&mut self, filters: &[String]) {
        let mut encoded = Vec::new();
        UnsubscribeFilters::write(filters.iter().map(String::as_str), &mut encoded);
        let packet_id = self.start_request();
        self.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user_properties: UserProperties::default(),
            filters: UnsubscribeFilters::from_encoded(&encoded),
        }));
    }

    /// Sends the PUBREL for a QoS 2 publish, which the client never does by itself.
    pub(crate) fn release(&mut self, packet_id: u16) {
        if let Some(packet_id) = PacketId::new(packet_id) {
            self.pending += 1;
            self.send(&Packet::PubRel(success(packet_id)));
        }
    }

    /// Sends a PINGREQ without reading anything. Fails once the broker has closed the connection.
    pub(crate) async fn ping_without_reading(&mut self) -> io::Result<()> {
        self.send(&Packet::PingReq);
        self.stream.write_all_buf(&mut self.output).await
    }

    /// Waits for all responses, ignoring messages. Returns the number of refused requests.
    pub async fn settle(&mut self) -> io::Result<usize> {
        let mut refused = 0;
        while self.pending > 0 {
            if let Event::Response { is_refused, .. } = self.next_event().await? {
                refused += usize::from(is_refused);
            }
        }
        Ok(refused)
    }

    /// Sends the buffered requests and returns the next event. Cancelling it loses nothing.
    pub async fn next_event(&mut self) -> io::Result<Event> {
        loop {
            if let Some(event) = self.decode_event()? {
                return Ok(event);
            }
            self.input.reserve(READ_BYTES);
            let has_output = !self.output.is_empty();
            let (mut reader, mut writer) = self.stream.split();
            let transferred = tokio::select! {
                read = reader.read_buf(&mut self.input) => read?,
                written = writer.write_buf(&mut self.output), if has_output => written?,
            };
            if transferred == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Ends an MQTT 5 session, even a persistent one, and waits for the broker to close the
    /// connection.
    pub async fn end_session(mut self) {
        self.send(&Packet::Disconnect(Disconnect {
            session_expiry_s: Some(0),
            ..Disconnect::new(ReasonCode::Success)
        }));
        self.acknowledges = false;
        while self.next_event().await.is_ok() {}
    }

    fn start_request(&mut self) -> PacketId {
        self.pending += 1;
        self.last_packet_id = self.last_packet_id % u16::MAX + 1;
        PacketId::new(self.last_packet_id).unwrap_or(PacketId::FIRST)
    }

    fn send(&mut self, packet: &Packet<'_>) {
        let mut encoded = Vec::new();
        codec::encode(self.version, packet, &mut encoded);
        self.output.extend_from_slice(&encoded);
    }

    fn decode_event(&mut self) -> io::Result<Option<Event>> {
        while let Split::Complete { len, .. } = split(&self.input)? {
            let bytes = self.input.split_to(len);
            if let Split::Complete { frame, .. } = split(&bytes)? {
                let packet = codec::decode(self.version, frame).map_err(io::Error::other)?;
                if let Some(event) = self.handle(packet)? {
                    return Ok(Some(event));
                }
            }
        }
        Ok(None)
    }

    fn handle(&mut self, packet: Packet<'_>) -> io::Result<Option<Event>> {
        let (packet_id, is_refused) = match packet {
            Packet::ConnAck(ack) => (0, ack.reason.is_error()),
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => {
                (ack.packet_id.get(), ack.reason.is_error())
            }
            Packet::SubAck(ack) | Packet::UnsubAck(ack) => {
                let is_refused = ack.reasons.iter().any(ReasonCode::is_error);
                (ack.packet_id.get(), is_refused)
            }
            Packet::Publish(publish) => {
                if let Some(packet_id) = publish.packet_id.filter(|_| self.acknowledges) {
                    self.send(&match publish.qos {
                        QoS::ExactlyOnce => Packet::PubRec(success(packet_id)),
                        QoS::AtMostOnce | QoS::AtLeastOnce => Packet::PubAck(success(packet_id)),
                    });
                }
                return Ok(Some(Event::Message(publish.payload.to_vec())));
            }
            Packet::PubRel(release) => {
                self.send(&Packet::PubComp(success(release.packet_id)));
                return Ok(None);
            }
            Packet::Disconnect(disconnect) => {
                let reason = format!("disconnected by the broker: {:?}", disconnect.reason);
                return Err(io::Error::other(reason));
            }
            _ => return Ok(None),
        };
        self.pending = self.pending.saturating_sub(1);
        Ok(Some(Event::Response {
            packet_id,
            is_refused,
        }))
    }
}

fn success(packet_id: PacketId) -> Acknowledgement<'static> {
    Acknowledgement::new(packet_id, ReasonCode::Success)
}

fn split(bytes: &[u8]) -> io::Result<Split<'_>> {
    frame::split(bytes, usize::MAX).map_err(io::Error::other)
}
