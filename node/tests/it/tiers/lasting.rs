//! Clients whose sessions outlive their connections: when a node is gone, or takes too long, they
//! go on at the next one, as the protocol says.

use std::collections::{BTreeSet, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::frame::{Frame, Split, split};
use quorate_mqtt::codec::{decode, encode};
use quorate_mqtt::packet::{
    Acknowledgement, Connect, FilterRequest, Packet, Subscribe, SubscribeRequests,
    SubscriptionOptions,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::client::{id, message};

/// How long a client waits to be let in before it tries the next node.
const PATIENCE: Duration = Duration::from_secs(2);
const SESSION_S: u32 = 3_600;
/// Messages of a publisher that are not acknowledged yet.
const WINDOW: usize = 64;
/// Nothing takes that long here.
pub(crate) const GIVES_UP: Duration = Duration::from_secs(120);
/// Comes after the last message.
pub(crate) const END: u32 = u32::MAX;

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
}

struct Gone;

struct Incoming {
    first: u8,
    body: Vec<u8>,
}

/// A client on its way from node to node.
struct Traveller<'a> {
    id: String,
    nodes: &'a [SocketAddr],
    at: usize,
    has_session: bool,
}

/// What has come of the first publisher, which uses QoS 1, and of the second, which uses QoS 2.
pub(crate) type Numbers = [Vec<u32>; 2];

/// What a subscriber got.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// With what the others of its group got.
    pub(crate) numbers: Arc<Mutex<Numbers>>,
    /// The longest time from a CONNACK to the first message.
    pub(crate) resumed: Duration,
    pub(crate) connections: u32,
}

impl Incoming {
    fn packet(&self) -> Packet<'_> {
        let frame = Frame {
            first: self.first,
            body: &self.body,
        };
        decode(Version::V5, frame).unwrap()
    }
}

impl Connection {
    fn send(&mut self, packet: &Packet<'_>) -> Result<(), Gone> {
        let mut bytes = Vec::new();
        encode(Version::V5, packet, &mut bytes);
        self.stream.write_all(&bytes).map_err(|_| Gone)
    }

    /// None if nothing comes for so long.
    fn receive(&mut self, patience: Duration) -> Result<Option<Incoming>, Gone> {
        loop {
            if let Split::Whole { frame, bytes } = split(&self.input, usize::MAX).unwrap() {
                let incoming = Incoming {
                    first: frame.first,
                    body: frame.body.to_vec(),
                };
                self.input.drain(..bytes);
                return Ok(Some(incoming));
            }
            let patience = patience.max(Duration::from_millis(1));
            self.stream.set_read_timeout(Some(patience)).unwrap();
            let mut bytes = [0; 4096];
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(Gone),
                Ok(read) => self.input.extend_from_slice(&bytes[..read]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(_) => return Err(Gone),
            }
        }
    }
}

impl Traveller<'_> {
    /// Tries node after node until one lets it in.
    fn connect(&mut self) -> Connection {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < GIVES_UP, "{} is not let in", self.id);
            let node = self.nodes[self.at % self.nodes.len()];
            if let Some(connection) = self.try_to_connect(node) {
                return connection;
            }
            self.at += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn try_to_connect(&mut self, node: SocketAddr) -> Option<Connection> {
        let stream = TcpStream::connect_timeout(&node, PATIENCE).ok()?;
        stream.set_nodelay(true).unwrap();
        let input = Vec::new();
        let mut connection = Connection { stream, input };
        let connect = Connect {
            clean_start: false,
            session_expiry_s: Some(SESSION_S),
            ..Connect::new(Version::V5, &self.id)
        };
        connection.send(&Packet::Connect(connect)).ok()?;
        let answer = connection.receive(PATIENCE).ok()??;
        let Packet::ConnAck(connack) = answer.packet() else {
            return None;
        };
        if connack.reason != ReasonCode::Success {
            return None;
        }
        // The first attempt may have begun it, and its answer been lost.
        let is_there = connack.session_present;
        assert!(is_there || !self.has_session, "{}: no session", self.id);
        self.has_session = true;
        Some(connection)
    }
}

/// Publishes that many messages, and END; each is sent until it is acknowledged.
pub(crate) fn publish(name: &str, nodes: &[SocketAddr], qos: QoS, count: u32, pace: Duration) {
    let mut traveller = Traveller {
        id: format!("lasting-{name}-{}", qos as u8),
        nodes,
        at: 0,
        has_session: false,
    };
    let topic = format!("{name}/{}", qos as u8);
    let mut open: VecDeque<Open> = VecDeque::new();
    let (mut next, mut last_id) = (0, 0_u16);
    let mut due = Instant::now();
    while next <= count || !open.is_empty() {
        let mut connection = traveller.connect();
        let mut go_on = || {
            for open in &open {
                open.send(&mut connection, &topic, qos, true)?;
            }
            while next <= count || !open.is_empty() {
                let now = Instant::now();
                if next <= count && open.len() < WINDOW && due <= now {
                    last_id = last_id % 1_000 + 1;
                    let number = if next == count { END } else { next };
                    let message = Open {
                        id: id(last_id),
                        number,
                        is_released: false,
                    };
                    open.push_back(message);
                    next += 1;
                    due = now.max(due + pace);
                    message.send(&mut connection, &topic, qos, false)?;
                }
                let patience = match next <= count && open.len() < WINDOW {
                    true => due.saturating_duration_since(Instant::now()),
                    false => PATIENCE,
                };
                if let Some(answer) = connection.receive(patience)? {
                    on_answer(&answer, &mut open, &mut connection)?;
                } else if patience == PATIENCE {
                    // The node may be gone without a word.
                    return Err(Gone);
                }
            }
            Ok(())
        };
        if go_on().is_err() {
            traveller.at += 1;
        }
    }
}

/// A message that its publisher is not done with.
#[derive(Clone, Copy)]
struct Open {
    id: PacketId,
    number: u32,
    is_released: bool,
}

impl Open {
    fn send(
        self,
        connection: &mut Connection,
        topic: &str,
        qos: QoS,
        duplicate: bool,
    ) -> Result<(), Gone> {
        if self.is_released {
            let release = Acknowledgement::new(self.id, ReasonCode::Success);
            return connection.send(&Packet::PubRel(release));
        }
        let payload = self.number.to_be_bytes();
        let mut publish = message(topic, qos, &payload);
        publish.packet_id = Some(self.id);
        publish.duplicate = duplicate;
        connection.send(&Packet::Publish(publish))
    }
}

fn on_answer(
    answer: &Incoming,
    open: &mut VecDeque<Open>,
    connection: &mut Connection,
) -> Result<(), Gone> {
    match answer.packet() {
        Packet::PubAck(ack) => {
            assert!(!ack.reason.is_error(), "{ack:?}");
            open.retain(|open| open.id != ack.packet_id);
        }
        Packet::PubRec(ack) => {
            assert!(!ack.reason.is_error(), "{ack:?}");
            let answered = open.iter_mut().find(|open| open.id == ack.packet_id);
            answered.unwrap().is_released = true;
            let release = Acknowledgement::new(ack.packet_id, ReasonCode::Success);
            connection.send(&Packet::PubRel(release))?;
        }
        Packet::PubComp(ack) => open.retain(|open| open.id != ack.packet_id),
        Packet::Disconnect(_) => return Err(Gone),
        other => panic!("{other:?} for a publisher"),
    }
    Ok(())
}

pub(crate) struct Subscriber<'a> {
    traveller: Traveller<'a>,
    connection: Connection,
    receipts: Receipts,
    /// Whether all has come.
    is_over: fn(&Numbers) -> bool,
    /// Messages of QoS 2 that it has, and that the broker has not released.
    unreleased: BTreeSet<PacketId>,
}

impl<'a> Subscriber<'a> {
    /// It gets the last message last.
    pub(crate) fn new(name: &str, nodes: &'a [SocketAddr]) -> Self {
        let is_over = |numbers: &Numbers| numbers.iter().all(|all| all.last() == Some(&END));
        let filter = format!("{name}/+");
        Self::of(format!("lasting-{name}"), &filter, nodes, is_over)
    }

    pub(crate) fn member(
        name: &str,
        nodes: &'a [SocketAddr],
        numbers: &Arc<Mutex<Numbers>>,
        is_over: fn(&Numbers) -> bool,
    ) -> Self {
        let id = format!("lasting-{name}-{}", nodes[0]);
        let mut member = Self::of(id, &format!("$share/group/{name}/+"), nodes, is_over);
        member.receipts.numbers = Arc::clone(numbers);
        member
    }

    /// The message numbers received so far.
    pub(crate) fn numbers(&self) -> Arc<Mutex<Numbers>> {
        Arc::clone(&self.receipts.numbers)
    }

    fn of(
        id: String,
        filter: &str,
        nodes: &'a [SocketAddr],
        is_over: fn(&Numbers) -> bool,
    ) -> Self {
        let mut traveller = Traveller {
            id,
            nodes,
            at: 0,
            has_session: false,
        };
        let mut connection = traveller.connect();
        let mut bytes = Vec::new();
        let requests = [FilterRequest {
            filter,
            options: SubscriptionOptions::of_qos(QoS::ExactlyOnce),
        }];
        SubscribeRequests::write(requests, Version::V5, &mut bytes);
        let subscribe = Packet::Subscribe(Subscribe {
            packet_id: crate::client::id(1),
            subscription_id: None,
            user_properties: Default::default(),
            requests: SubscribeRequests::of(&bytes),
        });
        let answer = connection
            .send(&subscribe)
            .and_then(|()| connection.receive(GIVES_UP));
        let answer = answer.ok().flatten().expect("an answer");
        assert!(
            matches!(answer.packet(), Packet::SubAck(_)),
            "{:?}",
            answer.packet()
        );
        Self {
            traveller,
            connection,
            receipts: Receipts::default(),
            is_over,
            unreleased: BTreeSet::new(),
        }
    }

    /// Takes everything until both publishers have come to their end. With `hops`, it goes to the
    /// next node after each such time.
    pub(crate) fn receive_all(mut self, hops: Option<Duration>) -> Receipts {
        let start = Instant::now();
        loop {
            self.receipts.connections += 1;
            if self.receive(start, hops).is_ok() {
                return self.receipts;
            }
            self.traveller.at += 1;
            self.connection = self.traveller.connect();
        }
    }

    fn receive(&mut self, start: Instant, hops: Option<Duration>) -> Result<(), Gone> {
        let entered = Instant::now();
        let mut is_resumed = false;
        loop {
            let numbers = self.receipts.numbers.lock().unwrap();
            if (self.is_over)(&numbers) {
                return Ok(());
            }
            let so_far = numbers.each_ref().map(Vec::len);
            drop(numbers);
            assert!(start.elapsed() < GIVES_UP, "only {so_far:?} have come");
            // Wait for a first message, or a slow machine could reconnect forever without progress.
            if is_resumed && hops.is_some_and(|stays| entered.elapsed() > stays) {
                return Err(Gone);
            }
            let incoming = match self.connection.receive(Duration::from_millis(100))? {
                Some(incoming) => incoming,
                None => {
                    // Whoever hears nothing asks whether the node is there.
                    self.connection.send(&Packet::PingReq)?;
                    self.connection.receive(PATIENCE)?.ok_or(Gone)?
                }
            };
            if matches!(incoming.packet(), Packet::Publish(_)) && !is_resumed {
                is_resumed = true;
                self.receipts.resumed = entered.elapsed().max(self.receipts.resumed);
            }
            self.take(&incoming)?;
        }
    }

    fn take(&mut self, incoming: &Incoming) -> Result<(), Gone> {
        match incoming.packet() {
            Packet::Publish(publish) => {
                let number = u32::from_be_bytes(publish.payload.try_into().unwrap());
                let packet_id = publish.packet_id.expect("it must arrive");
                let answer = Acknowledgement::new(packet_id, ReasonCode::Success);
                let is_new = publish.qos != QoS::ExactlyOnce || self.unreleased.insert(packet_id);
                if is_new {
                    let mut numbers = self.receipts.numbers.lock().unwrap();
                    numbers[usize::from(publish.topic.ends_with('2'))].push(number);
                }
                match publish.qos {
                    QoS::ExactlyOnce => self.connection.send(&Packet::PubRec(answer)),
                    _ => self.connection.send(&Packet::PubAck(answer)),
                }
            }
            Packet::PubRel(release) => {
                self.unreleased.remove(&release.packet_id);
                let answer = Acknowledgement::new(release.packet_id, ReasonCode::Success);
                self.connection.send(&Packet::PubComp(answer))
            }
            Packet::PingResp => Ok(()),
            Packet::Disconnect(_) => Err(Gone),
            other => panic!("{other:?} for a subscriber"),
        }
    }
}
