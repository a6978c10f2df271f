//! Publishers and subscribers with persistent sessions, for failover tests. When their node fails
//! or stops responding, they reconnect to the next node and resume the session as MQTT 5.0
//! specifies.
//!
//! A test runs two publishers, one at QoS 1 and one at QoS 2. Each payload is a sequence number,
//! which the subscriber records so that the test can look for lost, duplicated or reordered
//! messages.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, ReceivedPacket, message, to_packet_id};

/// How long a client waits for a response before it tries the next node.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
const SESSION_EXPIRY_S: u32 = 3_600;
/// The maximum number of unacknowledged messages per publisher.
const MAX_IN_FLIGHT: usize = 64;
/// The time after which a scenario is considered hung.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(120);
/// The sequence number that marks the end of a publisher's messages.
pub(crate) const END_MARKER: u32 = u32::MAX;

/// Connects one client ID to a list of nodes, moving on to the next node after each failure.
struct Reconnector<'a> {
    client_id: String,
    nodes: &'a [SocketAddr],
    /// The index of the current node, to be taken modulo the length of `nodes`.
    node_index: usize,
    /// Whether a CONNECT has succeeded. Every later CONNACK must report Session Present.
    has_session: bool,
}

/// The sequence numbers received from the QoS 1 publisher (index 0) and the QoS 2 publisher (index
/// 1), in order of arrival.
pub(crate) type ReceivedNumbers = [Vec<u32>; 2];

fn connection_lost() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

impl<'a> Reconnector<'a> {
    fn new(client_id: String, nodes: &'a [SocketAddr]) -> Self {
        Self {
            client_id,
            nodes,
            node_index: 0,
            has_session: false,
        }
    }

    /// Tries the nodes in turn until one accepts the connection.
    fn connect(&mut self) -> Client {
        let start = Instant::now();
        loop {
            assert!(
                start.elapsed() < SCENARIO_TIMEOUT,
                "no node accepts client {}",
                self.client_id
            );
            let node = self.nodes[self.node_index % self.nodes.len()];
            if let Some(connection) = self.try_connect(node) {
                return connection;
            }
            self.node_index += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn try_connect(&mut self, node: SocketAddr) -> Option<Client> {
        let stream = TcpStream::connect_timeout(&node, FAILOVER_TIMEOUT).ok()?;
        stream.set_nodelay(true).unwrap();
        let mut connection = Client::from_socket(stream, Version::V5);
        let connect = Connect {
            clean_start: false,
            session_expiry_s: Some(SESSION_EXPIRY_S),
            ..Connect::new(Version::V5, &self.client_id)
        };
        connection.try_send(&Packet::Connect(connect)).ok()?;
        let response = connection.receive_within(FAILOVER_TIMEOUT).ok()??;
        let Packet::ConnAck(connack) = response.packet() else {
            return None;
        };
        if connack.reason != ReasonCode::Success {
            return None;
        }
        // The first CONNACK may already report a session, if an earlier attempt created it but its
        // response was lost.
        let session_present = connack.session_present;
        assert!(
            session_present || !self.has_session,
            "{}: session was lost",
            self.client_id
        );
        self.has_session = true;
        Some(connection)
    }
}

/// Publishes `count` numbered messages and then `END_MARKER` to `{name}/{qos}`, one every
/// `interval`. After a failover, it retransmits everything that is still unacknowledged.
pub(crate) fn publish_sequence(
    name: &str,
    nodes: &[SocketAddr],
    qos: QoS,
    count: u32,
    interval: Duration,
) {
    let mut reconnector = Reconnector::new(format!("failover-{name}-{}", qos as u8), nodes);
    let topic = format!("{name}/{}", qos as u8);
    let mut in_flight: VecDeque<InFlightMessage> = VecDeque::new();
    let mut next_number = 0;
    let mut last_packet_id = 0_u16;
    let mut next_send_at = Instant::now();
    // The numbers below `count` are ordinary messages, and `count` itself stands for the end
    // marker.
    while next_number <= count || !in_flight.is_empty() {
        let mut connection = reconnector.connect();
        let mut run_connection = || {
            for pending in &in_flight {
                pending.send(&mut connection, &topic, qos, true)?;
            }
            while next_number <= count || !in_flight.is_empty() {
                let now = Instant::now();
                if next_number <= count && in_flight.len() < MAX_IN_FLIGHT && next_send_at <= now {
                    // Cycle through far more packet IDs than can be in flight.
                    last_packet_id = last_packet_id % 1_000 + 1;
                    let number = if next_number == count {
                        END_MARKER
                    } else {
                        next_number
                    };
                    let message = InFlightMessage {
                        packet_id: to_packet_id(last_packet_id),
                        number,
                        is_released: false,
                    };
                    in_flight.push_back(message);
                    next_number += 1;
                    next_send_at = now.max(next_send_at + interval);
                    message.send(&mut connection, &topic, qos, false)?;
                }
                // Wait until the next message is due or, if none may be sent, for an
                // acknowledgement.
                let timeout = if next_number <= count && in_flight.len() < MAX_IN_FLIGHT {
                    next_send_at.saturating_duration_since(Instant::now())
                } else {
                    FAILOVER_TIMEOUT
                };
                if let Some(response) = connection.receive_within(timeout)? {
                    handle_ack(&response, &mut in_flight, &mut connection)?;
                } else if timeout == FAILOVER_TIMEOUT {
                    // The node may have failed without closing the connection.
                    return Err(connection_lost());
                }
            }
            Ok(())
        };
        if run_connection().is_err() {
            reconnector.node_index += 1;
        }
    }
}

/// A published message whose acknowledgement flow has not completed.
#[derive(Clone, Copy)]
struct InFlightMessage {
    packet_id: PacketId,
    number: u32,
    /// Whether PUBREC has arrived, so that PUBREL is retransmitted instead of PUBLISH.
    is_released: bool,
}

impl InFlightMessage {
    fn send(
        self,
        connection: &mut Client,
        topic: &str,
        qos: QoS,
        duplicate: bool,
    ) -> io::Result<()> {
        if self.is_released {
            let pubrel = Acknowledgement::new(self.packet_id, ReasonCode::Success);
            return connection.try_send(&Packet::PubRel(pubrel));
        }
        let payload = self.number.to_be_bytes();
        let mut publish = message(topic, qos, &payload);
        publish.packet_id = Some(self.packet_id);
        publish.duplicate = duplicate;
        connection.try_send(&Packet::Publish(publish))
    }
}

fn handle_ack(
    response: &ReceivedPacket,
    in_flight: &mut VecDeque<InFlightMessage>,
    connection: &mut Client,
) -> io::Result<()> {
    match response.packet() {
        Packet::PubAck(ack) => {
            assert!(!ack.reason.is_error(), "{ack:?}");
            in_flight.retain(|pending| pending.packet_id != ack.packet_id);
        }
        Packet::PubRec(ack) => {
            assert!(!ack.reason.is_error(), "{ack:?}");
            let acknowledged = in_flight
                .iter_mut()
                .find(|pending| pending.packet_id == ack.packet_id);
            acknowledged.unwrap().is_released = true;
            let pubrel = Acknowledgement::new(ack.packet_id, ReasonCode::Success);
            connection.try_send(&Packet::PubRel(pubrel))?;
        }
        Packet::PubComp(ack) => in_flight.retain(|pending| pending.packet_id != ack.packet_id),
        Packet::Disconnect(_) => return Err(connection_lost()),
        other => panic!("publisher received unexpected {other:?}"),
    }
    Ok(())
}

pub(crate) struct Subscriber<'a> {
    reconnector: Reconnector<'a>,
    connection: Client,
    numbers: &'a Mutex<ReceivedNumbers>,
    /// The IDs of received QoS 2 messages that await PUBREL, used to discard duplicates.
    awaiting_rel: BTreeSet<PacketId>,
}

impl<'a> Subscriber<'a> {
    /// Subscribes to `{name}/+`. The subscriber records what it receives in `numbers`.
    pub(crate) fn new(
        name: &str,
        nodes: &'a [SocketAddr],
        numbers: &'a Mutex<ReceivedNumbers>,
    ) -> Self {
        let mut reconnector = Reconnector::new(format!("failover-{name}"), nodes);
        let mut connection = reconnector.connect();
        let options = SubscriptionOptions::from_qos(QoS::ExactlyOnce);
        connection.send_subscribe(1, &[(&format!("{name}/+"), options)]);
        let response = connection.receive_within(SCENARIO_TIMEOUT);
        let response = response.ok().flatten().expect("no response to SUBSCRIBE");
        let packet = response.packet();
        assert!(matches!(packet, Packet::SubAck(_)), "{packet:?}");
        Self {
            reconnector,
            connection,
            numbers,
            awaiting_rel: BTreeSet::new(),
        }
    }

    /// Receives until the end markers of both publishers have arrived.
    pub(crate) fn receive_all(mut self) {
        let start = Instant::now();
        while self.run_connection(start).is_err() {
            self.reconnector.node_index += 1;
            self.connection = self.reconnector.connect();
        }
    }

    /// Receives on the current connection until all expected messages have arrived. An error tells
    /// the caller to move to the next node. `SCENARIO_TIMEOUT` is measured from `start`.
    fn run_connection(&mut self, start: Instant) -> io::Result<()> {
        loop {
            let numbers = self.numbers.lock().unwrap();
            let has_ended = |sequence: &Vec<u32>| sequence.last() == Some(&END_MARKER);
            if numbers.iter().all(has_ended) {
                return Ok(());
            }
            let counts = numbers.each_ref().map(Vec::len);
            drop(numbers);
            assert!(
                start.elapsed() < SCENARIO_TIMEOUT,
                "timed out with {counts:?} received"
            );
            let incoming = match self.connection.receive_within(Duration::from_millis(100))? {
                Some(incoming) => incoming,
                None => {
                    // The connection is idle: check that the node is still alive.
                    self.connection.try_send(&Packet::PingReq)?;
                    self.connection
                        .receive_within(FAILOVER_TIMEOUT)?
                        .ok_or_else(connection_lost)?
                }
            };
            self.handle_packet(&incoming)?;
        }
    }

    fn handle_packet(&mut self, incoming: &ReceivedPacket) -> io::Result<()> {
        match incoming.packet() {
            Packet::Publish(publish) => {
                let number = u32::from_be_bytes(publish.payload.try_into().unwrap());
                let packet_id = publish.packet_id.expect("expected QoS 1 or 2");
                let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
                let is_new = publish.qos != QoS::ExactlyOnce || self.awaiting_rel.insert(packet_id);
                if is_new {
                    let mut numbers = self.numbers.lock().unwrap();
                    // The topic ends with its publisher's QoS, which selects the list.
                    numbers[usize::from(publish.topic.ends_with('2'))].push(number);
                }
                match publish.qos {
                    QoS::ExactlyOnce => self.connection.try_send(&Packet::PubRec(ack)),
                    _ => self.connection.try_send(&Packet::PubAck(ack)),
                }
            }
            Packet::PubRel(pubrel) => {
                self.awaiting_rel.remove(&pubrel.packet_id);
                let ack = Acknowledgement::new(pubrel.packet_id, ReasonCode::Success);
                self.connection.try_send(&Packet::PubComp(ack))
            }
            Packet::PingResp => Ok(()),
            Packet::Disconnect(_) => Err(connection_lost()),
            other => panic!("subscriber received unexpected {other:?}"),
        }
    }
}
