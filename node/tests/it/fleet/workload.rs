//! The MQTT clients of a fleet test, which puts thousands of devices on a real cluster: subscribing
//! devices with persistent sessions, publishers, and probes that check whether new clients are
//! still served.
//!
//! The retry loops here never give up. The test that spawns these tasks limits them with timeouts.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_mqtt::packet::{Acknowledgement, Packet};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::connection::{Connection, unexpected_packet_error};
use super::ledger::Ledger;

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often a publisher sends the messages that have become due.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum unacknowledged messages per publisher; below the broker's default Receive Maximum.
const PUBLISH_WINDOW: usize = 1_000;
const PAYLOAD_BYTES: usize = 64;
/// Keeps a SUBSCRIBE with 16 KiB filters below the default Maximum Packet Size.
const FILTERS_PER_PACKET: usize = 50;
/// The number of devices that may create their sessions at once. The limit keeps the setup of a
/// test from overloading the cluster.
pub(super) const CONCURRENT_SUBSCRIBES: usize = 100;

/// The shape of a fleet. Topics are numbered, and each matches one filter of one session.
#[derive(Clone, Copy)]
pub(super) struct Fleet {
    /// The number of devices; each has one session.
    pub(super) sessions: usize,
    pub(super) filters_per_session: usize,
    /// The length to which topic names are padded.
    pub(super) topic_bytes: usize,
    pub(super) filters: FilterKind,
}

#[derive(Clone, Copy)]
pub(super) enum FilterKind {
    Exact,
    Wildcard,
    /// Each filter is a shared subscription with a single member.
    Shared,
}

impl Fleet {
    pub(super) fn topic_count(self) -> usize {
        self.sessions * self.filters_per_session
    }

    fn device_topics(self, device: usize) -> Range<usize> {
        device * self.filters_per_session..(device + 1) * self.filters_per_session
    }

    fn topic_name(self, topic: usize) -> String {
        let mut name = format!("fleet/{topic}/");
        name.push_str(&"x".repeat(self.topic_bytes - name.len()));
        name
    }

    fn filter(self, topic: usize) -> String {
        match (self.filters, topic % 2) {
            (FilterKind::Exact, _) => self.topic_name(topic),
            (FilterKind::Wildcard, 0) => format!("fleet/{topic}/#"),
            (FilterKind::Wildcard, _) => format!("+/{topic}/+"),
            (FilterKind::Shared, _) => format!("$share/group/{}", self.topic_name(topic)),
        }
    }
}

pub(super) struct PlannedMessage {
    /// The message's ID in the [`Ledger`]. It is sent at the start of the payload.
    pub(super) id: usize,
    pub(super) topic: usize,
    pub(super) due: Instant,
}

/// State shared between the client tasks and the test thread.
pub(super) struct State {
    /// The address of the node that devices connect to, as a load balancer would choose it.
    pub(super) target: SocketAddr,
    /// Devices that are subscribed and connected to `target`.
    pub(super) connected: usize,
    /// When a device last connected to `target`.
    pub(super) last_connect: Instant,
    /// Refused and lost connections, by cause.
    pub(super) errors: BTreeMap<String, usize>,
    /// Records which messages have been acknowledged to their publisher and which delivered.
    pub(super) ledger: Ledger,
}

pub(super) struct Workload {
    pub(super) fleet: Fleet,
    state: Mutex<State>,
    subscribe_permits: Semaphore,
}

impl Workload {
    pub(super) fn new(fleet: Fleet, target: SocketAddr) -> Self {
        Self {
            fleet,
            state: Mutex::new(State {
                target,
                connected: 0,
                last_connect: Instant::now(),
                errors: BTreeMap::new(),
                ledger: Ledger::new(fleet.topic_count()),
            }),
            subscribe_permits: Semaphore::new(CONCURRENT_SUBSCRIBES),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Makes devices connect to `target` from now on, and resets `connected`. The caller must close
    /// the existing connections. If `target` is unchanged, it must do so first, or each one that
    /// closes later would be subtracted from the new count.
    pub(super) fn redirect(&self, target: SocketAddr) {
        let mut state = self.state();
        state.target = target;
        state.connected = 0;
    }

    fn record_error(&self, error: &io::Error) {
        *self.state().errors.entry(error.to_string()).or_default() += 1;
    }

    /// Waits for `delay`, then keeps a device connected. The device reconnects at once, and pauses
    /// only after a failed attempt. `resume` means that the session already exists, so the device
    /// does not subscribe.
    pub(super) async fn run_device(
        self: Arc<Self>,
        device: usize,
        mut resume: bool,
        delay: Duration,
    ) {
        sleep(delay).await;
        loop {
            let address = self.state().target;
            match self.connect_device(address, device, resume).await {
                Ok(connection) => {
                    resume = true;
                    self.record_connect(address);
                    let Err(error) = self.consume(connection, device).await;
                    self.record_disconnect(address);
                    self.record_error(&error);
                }
                Err(error) => {
                    self.record_error(&error);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    fn record_connect(&self, address: SocketAddr) {
        let mut state = self.state();
        // `redirect` resets the count, so connections to an earlier target are ignored.
        if state.target == address {
            state.connected += 1;
            state.last_connect = Instant::now();
        }
    }

    fn record_disconnect(&self, address: SocketAddr) {
        let mut state = self.state();
        if state.target == address {
            state.connected -= 1;
        }
    }

    async fn connect_device(
        &self,
        address: SocketAddr,
        device: usize,
        resume: bool,
    ) -> io::Result<Connection> {
        let id = format!("device-{device}");
        if resume {
            let (connection, session_present) =
                Connection::connect_persistent(address, &id).await?;
            assert!(session_present, "{id} lost its session");
            return Ok(connection);
        }
        let _permit = self.subscribe_permits.acquire().await.unwrap();
        let (mut connection, _) = Connection::connect_persistent(address, &id).await?;
        let topics = self.fleet.device_topics(device);
        let filters: Vec<String> = topics.map(|topic| self.fleet.filter(topic)).collect();
        for chunk in filters.chunks(FILTERS_PER_PACKET) {
            connection.subscribe(chunk).await?;
        }
        Ok(connection)
    }

    /// Acknowledges and records the messages for `device` until the connection fails.
    async fn consume(&self, mut connection: Connection, device: usize) -> io::Result<Infallible> {
        let topics = self.fleet.device_topics(device);
        loop {
            let publish = match connection.receive().await? {
                Packet::Publish(publish) => publish,
                other => return Err(unexpected_packet_error(&other)),
            };
            let id = usize::from_le_bytes(*publish.payload.first_chunk().unwrap());
            let packet_id = publish.packet_id.expect("delivery must use QoS 1");
            let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
            connection.queue(&Packet::PubAck(ack));

            let mut state = self.state();
            let topic = state.ledger.topic(id);
            assert!(
                topics.contains(&topic),
                "device {device} is not subscribed to topic {topic}"
            );
            state.ledger.record_delivery(id);
        }
    }

    /// Publishes each message of `plan`, which must be sorted by `due`. The publishers' node is
    /// never killed, so a refused message or a lost connection fails the test.
    pub(super) async fn run_publisher(
        self: Arc<Self>,
        address: SocketAddr,
        client_id: String,
        mut plan: VecDeque<PlannedMessage>,
    ) {
        let mut connection = self.connect_with_retry(address, &client_id).await;
        // The ledger ID of each unacknowledged message, by packet ID.
        let mut inflight: HashMap<PacketId, usize> = HashMap::new();
        let mut packet_id = PacketId::FIRST;
        let mut payload = [0_u8; PAYLOAD_BYTES];
        let mut ticks = interval(PUBLISH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !plan.is_empty() || !inflight.is_empty() {
            tokio::select! {
                _ = ticks.tick() => {}
                packet = connection.receive() => {
                    let acked_packet_id = match packet {
                        Ok(Packet::PubAck(ack)) if !ack.reason.is_error() => ack.packet_id,
                        other => panic!("{client_id} expected a PUBACK, got {other:?}"),
                    };
                    let id = inflight.remove(&acked_packet_id).expect("unknown packet ID");
                    self.state().ledger.record_ack(id);
                    continue;
                }
            }
            let now = Instant::now();
            let due_count = plan.partition_point(|message| message.due <= now);
            let count = due_count.min(PUBLISH_WINDOW - inflight.len());
            for message in plan.drain(..count) {
                payload[..size_of::<usize>()].copy_from_slice(&message.id.to_le_bytes());
                let topic = self.fleet.topic_name(message.topic);
                connection.queue_publish(packet_id, &topic, &payload);
                inflight.insert(packet_id, message.id);
                packet_id = packet_id.next();
            }
        }
    }

    /// Sends one message from a new client on the node `from` to a new client on the node `to`.
    /// `name` is the topic and the prefix of both client IDs, so it must be unique.
    pub(super) async fn run_probe(self: Arc<Self>, name: String, from: SocketAddr, to: SocketAddr) {
        let mut subscriber = self.connect_with_retry(to, &format!("{name}-sub")).await;
        let mut publisher = self.connect_with_retry(from, &format!("{name}-pub")).await;
        let filters = std::slice::from_ref(&name);
        subscriber
            .subscribe(filters)
            .await
            .expect("probe failed to subscribe");
        publisher.queue_publish(PacketId::FIRST, &name, b"probe");
        match publisher.receive().await {
            Ok(Packet::PubAck(ack)) => assert_eq!(ack.reason, ReasonCode::Success),
            other => panic!("{name} expected a PUBACK, got {other:?}"),
        }
        match subscriber.receive().await {
            Ok(Packet::Publish(publish)) => assert_eq!(publish.payload, b"probe"),
            other => panic!("{name} expected a PUBLISH, got {other:?}"),
        }
    }

    async fn connect_with_retry(&self, address: SocketAddr, id: &str) -> Connection {
        loop {
            match Connection::connect_clean(address, id).await {
                Ok(connection) => return connection,
                Err(error) => self.record_error(&error),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
